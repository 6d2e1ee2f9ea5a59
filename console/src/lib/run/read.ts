// Reads the steps of an execution from the API.

import {
  type Attempt as ApiAttempt,
  type Step,
  type StepError as ApiError,
  StepState as ApiState,
} from '../../api/generated/tidemill/v1/execution_pb'
import { ms } from '../time'
import type { Attempt, RunStep, StepError, StepState } from './step'

const STATES: Record<ApiState, StepState> = {
  [ApiState.UNSPECIFIED]: 'pending',
  [ApiState.PENDING]: 'pending',
  [ApiState.RUNNING]: 'running',
  [ApiState.RETRY_WAIT]: 'retry_wait',
  [ApiState.SUCCEEDED]: 'succeeded',
  [ApiState.FAILED]: 'failed',
  [ApiState.DEAD]: 'dead',
  [ApiState.SKIPPED]: 'skipped',
  [ApiState.CANCELLED]: 'cancelled',
}

/** Returns a step of the API in the form that the console keeps. */
export function runStep(step: Step): RunStep {
  const state = STATES[step.state]
  const created = ms(step.createdAt) ?? 0
  const ended = ms(step.endedAt)
  const error = stepError(step.error)
  return {
    number: step.number,
    node: step.node,
    state,
    attempt: step.attempt,
    attempts: step.attempts.length > 0 ? step.attempts.map(attempt) : builtInAttempts(step, state, ended, error),
    worker: step.worker,
    created,
    ended,
    due: ms(step.dueAt),
    error,
    from: step.fromSteps,
    outputs: step.outputs,
    progress: step.progress,
    checkpoints: step.checkpoints,
    calls: step.calls,
    wait: step.wait && {
      roles: step.wait.roles,
      signal: step.wait.signal || undefined,
      until: ms(step.wait.until),
      answeredBy: step.wait.answeredBy,
      answeredAt: ms(step.wait.answeredAt),
    },
  }
}

/** Built-in components have no list of attempts. The step knows the last one. */
function builtInAttempts(step: Step, state: StepState, ended: number | undefined, error?: StepError): Attempt[] {
  const started = ms(step.startedAt)
  if (started === undefined) return []
  // A step that waits for its next attempt does not say when the last one has ended. Built-in ones take no time.
  const end = ended ?? (state === 'retry_wait' || state === 'pending' ? started : undefined)
  return [{ number: Math.max(step.attempt, 1), worker: step.worker, started, ended: end, error }]
}

function attempt({ number, worker, startedAt, endedAt, error }: ApiAttempt): Attempt {
  const facts = { number, worker, started: ms(startedAt) ?? 0, ended: ms(endedAt) }
  // `sleep` in `crates/core/src/partition/checkpoints.rs` writes this text.
  if (error?.code === 'REBOUND') return { ...facts, pause: { sleep: /^sleeps: (.*)/.exec(error.message)?.[1] } }
  return { ...facts, error: stepError(error) }
}

function stepError(error: ApiError | undefined): StepError | undefined {
  if (error === undefined) return undefined
  return {
    code: error.code,
    message: error.message,
    details: new TextDecoder().decode(error.details),
    fatal: error.fatal,
  }
}
