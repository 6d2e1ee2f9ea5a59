// Describes executions in words, for the list and the details.

import {
  type Execution,
  ExecutionState,
  ExecutionTrigger,
  type FailureCause,
} from '../../api/generated/tidemill/v1/execution_pb'
import { counted, duration } from '../../lib/run/time-words'
import { ms, now } from '../../lib/time'
import { executionState } from '../../ui/state'

/** The trigger of an execution, as one word. */
export const TRIGGERS: Record<ExecutionTrigger, string> = {
  [ExecutionTrigger.UNSPECIFIED]: '',
  [ExecutionTrigger.REQUEST]: 'Program',
  [ExecutionTrigger.MANUAL]: 'Hand',
  [ExecutionTrigger.WEBHOOK]: 'Webhook',
  [ExecutionTrigger.SCHEDULE]: 'Schedule',
  [ExecutionTrigger.BACKFILL]: 'Backfill',
  [ExecutionTrigger.SUBFLOW]: 'Sub-flow',
  [ExecutionTrigger.TRIAL]: 'Trial',
}

/** Returns how long an execution took, or how long it has run until now. */
export function lengthWords({ startedAt, endedAt }: Execution): string {
  return duration(Math.max(0, (ms(endedAt) ?? now()) - (ms(startedAt) ?? 0)))
}

/** Returns why an execution did not succeed, or an empty text: `push: INVALID_CONTACT`. */
export function causeWords(failed: Pick<Execution, 'failedNode' | 'errorCode' | 'state'>): string {
  const code = codeWords(failed)
  return code === '' ? failed.failedNode : `${failed.failedNode}: ${code}`
}

/** Returns the code of an error, or what stands for it if the time was up. */
export function codeWords({ errorCode, state }: Pick<Execution, 'errorCode' | 'state'>): string {
  return state === ExecutionState.TIMED_OUT ? 'out of time' : errorCode
}

/** Returns for what a running execution waits, or an empty text. */
export function waitWords({ waitsForTurn, stepsWaiting }: Execution): string {
  if (waitsForTurn) return 'waits for its turn'
  return stepsWaiting === 0 ? '' : `waits for ${stepsWaiting === 1 ? 'an answer' : counted(stepsWaiting, 'answer')}`
}

/** Returns what is wrong with an execution, or how far it is: `failed, 1 of 23 steps is dead`. */
export function verdict(execution: Execution): string {
  const { state, steps, stepsLive, stepsDead, reason, failedNode } = execution
  const dead = `${stepsDead.toLocaleString('en-US')} of ${counted(steps, 'step')} ${stepsDead === 1 ? 'is' : 'are'} dead`
  switch (executionState(state)) {
    case 'running':
      if (stepsDead === 0 && waitWords(execution)) return waitWords(execution)
      return `running, ${stepsDead > 0 ? dead : `${steps - stepsLive} of ${counted(steps, 'step')} done`}`
    case 'succeeded':
      return 'succeeded'
    case 'failed':
      return stepsDead > 0 ? `failed, ${dead}` : 'failed'
    case 'timed_out':
      return failedNode ? `ran out of time at ${failedNode}` : 'ran out of time'
    case 'cancelled':
      return reason ? `cancelled: ${reason}` : 'cancelled'
    default:
      return ''
  }
}

/** Failed executions with one cause, as the address has it. */
export interface Cause {
  flow: string
  node: string
  /** Empty if the executions ran out of time. */
  code: string
}

/** Returns a cause for the address: `orders-to-crm/push/INVALID_CONTACT`. */
export function causeText({ flowName, failedNode, errorCode }: FailureCause): string {
  return [flowName, failedNode, errorCode].map(encodeURIComponent).join('/')
}

/** Reads a cause of the address. `undefined` if there is none. */
export function causeOf(text: string): Cause | undefined {
  const parts = text.split('/')
  if (parts.length !== 3) return undefined
  try {
    const [flow, node, code] = parts.map(decodeURIComponent)
    return { flow, node, code }
  } catch {
    // Somebody has changed the address by hand.
    return undefined
  }
}
