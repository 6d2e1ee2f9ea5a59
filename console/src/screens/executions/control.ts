// Runs an execution again, starts it anew, or cancels it. Each function asks first where harm is possible, and returns
// `undefined` if the person refuses.

import { executions, flows } from '../../api/client'
import { ApiError, apiError } from '../../api/error'
import { type Execution, ExecutionState, type Step, StepState } from '../../api/generated/tidemill/v1/execution_pb'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { session } from '../../api/session.svelte'
import { ask, askHere } from '../../lib/ask.svelte'
import { clock, ms } from '../../lib/time'
import { firstMessage, shownData } from '../flow/play'

/** Copies of an execution are looked for among this number of the newest versions. */
const VERSIONS_MAX = 5

/** The codes of steps that have failed after their work, as in `crates/types/src/error.rs`. */
const FAILED_AFTER_WORK = [
  'CONDITION_FAILED',
  'ROUTING_LIMIT',
  'FAN_OUT_LIMIT',
  'EXECUTION_STEPS_LIMIT',
  'BACKLOG_LIMIT',
  'JOIN_TOO_LARGE',
  'INVALID_COMPLETION',
  'PYTHON_RESULT',
  'PYTHON_SETTINGS',
  'JAVASCRIPT_RESULT',
  'JAVASCRIPT_SETTINGS',
  'CHECKPOINT_REJECTED',
  'WAIT_ANSWER_USED',
]

/** Returns whether an error means that the step may have done its work. */
export function mayHaveActed(code: string): boolean {
  return /OUTCOME_UNKNOWN$|^SUBFLOW_(CANCELLED|TIMED_OUT|LOST)$/.test(code) || FAILED_AFTER_WORK.includes(code)
}

/** Limits a search to one step, or leaves out the steps with a code that the person has confirmed. */
type Search = { only?: number; confirmed?: string }

/** Returns a dead step that may have done its work. */
export function unknownStep(executionId: string, search: Search): Promise<Step | undefined> {
  return uncertainStep(executionId, [StepState.DEAD], search)
}

/** Returns a step in one of these states that may have done its work. */
async function uncertainStep(
  executionId: string,
  states: StepState[],
  { only, confirmed }: Search = {},
): Promise<Step | undefined> {
  let token = ''
  do {
    const page = { size: 1000, token }
    const answer = await executions.listSteps({ executionId, number: only, states, page })
    const found = answer.steps.find(({ error, state, worker, calls }) => {
      // A cancellation or a timeout does not take back a request that is on its way.
      const code = error?.code ?? ''
      return (
        (code !== confirmed && mayHaveActed(code)) ||
        (state === StepState.CANCELLED && (worker !== '' || calls !== undefined))
      )
    })
    if (found) return found
    token = answer.nextToken
  } while (token !== '')
  return undefined
}

/** Returns the warning for a node that has failed with this code, and may have done its work. */
export function twiceWarning(node: string, code = ''): string {
  if (code === 'WAIT_ANSWER_USED')
    return `${node} has taken its answer or signal, which does not come again. Copy it first.`
  if (FAILED_AFTER_WORK.includes(code)) return `${node} has failed after its work, so that may happen twice.`
  return `Nobody knows whether ${node} has taken effect. Look into the other system first, or it may happen twice.`
}

/** Returns the flow of an execution, or `undefined` if it is deleted or the person may not read it. */
export async function flowOf({ flowId }: Execution): Promise<Flow | undefined> {
  if (!session.can('flows.read')) return undefined
  try {
    return (await flows.getFlow({ flow: flowId })).flow
  } catch (reason) {
    if (apiError(reason).kind === 'not_found') return undefined
    throw reason
  }
}

/** Returns a later execution that was started anew with the message of this one, unless it was cancelled. */
export async function laterCopy(execution: Execution, flow: Flow | undefined): Promise<Execution | undefined> {
  if (!flow || !session.can('executions.data', execution.environment)) return undefined
  const newest = Array.from({ length: VERSIONS_MAX }, (_, index) => flow.latestVersion - index)
  const versions = new Set([flow.activeVersion, ...newest.filter((version) => version >= execution.flowVersion)])
  for (const version of versions) {
    if (version <= 0) continue
    const request = { flow: execution.flowId, requestId: anewId(execution, version) }
    const copy = (await executions.listExecutions(request)).executions.find(({ startedAt, state }) => {
      return (ms(startedAt) ?? 0) > (ms(execution.startedAt) ?? 0) && state !== ExecutionState.CANCELLED
    })
    if (copy) return copy
  }
  return undefined
}

/** Returns a warning if an execution would continue without the changes that somebody has made since. */
function oldVersionWarning(version: number, active: number): string {
  if (version === 0) return 'It continues with the draft as it was then. To try your changes, press Play.'
  if (active === 0 || active === version) return ''
  return `It continues on version ${version}, without the changes of version ${active}. To use them, start it anew.`
}

/** Runs one dead step again, or all of them. */
export async function redrive(requestId: string, execution: Execution, only?: number) {
  const ask = askHere()
  const executionId = execution.id
  const [unknown, flow] = await Promise.all([unknownStep(executionId, { only }), flowOf(execution)])
  const copy = await laterCopy(execution, flow)
  // The server would reject it, so there is nothing to ask.
  if (copy) throw new ApiError('rejected', `Its message was started anew as ${copy.id}. Continue with that execution.`)
  const warning = [
    unknown && twiceWarning(unknown.node, unknown.error?.code),
    oldVersionWarning(execution.flowVersion, flow?.activeVersion ?? 0),
  ]
    .filter(Boolean)
    .join(' ')
  if (unknown) {
    const { steps } = await executions.listSteps({ executionId, number: unknown.number, withMessages: true }).catch(
      // The person may not see data.
      () => ({ steps: [] }),
    )
    const sent = steps[0]?.request ?? steps[0]?.input[0]
    const question = { title: `Run ${unknown.node} again?`, warning, verb: 'Run it again' }
    if (!(await ask({ ...question, data: sent && shownData(sent) }))) return undefined
  } else if (warning && !(await ask({ title: 'Run it again all the same?', warning, verb: 'Run it again' }))) {
    return undefined
  }
  return executions.redriveExecution({ executionId, steps: only === undefined ? [] : [only], requestId })
}

/** Starts the active version with the first message of an execution, and returns the id of the new one. */
export async function startAnew(requestId: string, execution: Execution, version: number): Promise<string | undefined> {
  const ask = askHere()
  const states = [StepState.DEAD, StepState.FAILED, StepState.SKIPPED, StepState.CANCELLED]
  const [message, unknown] = await Promise.all([firstMessage(execution.id), uncertainStep(execution.id, states)])
  if (!message) throw new ApiError('rejected', 'The first message of this execution is gone.')
  const agreed = await ask({
    title: `Run version ${version} for real?`,
    text: `All steps run, also those that had succeeded. It begins with the message of ${clock(ms(execution.startedAt) ?? 0)}:`,
    warning: unknown && twiceWarning(unknown.node, unknown.error?.code),
    data: shownData(message),
    verb: 'Start anew',
  })
  if (!agreed) return undefined
  const start = (id: string) =>
    executions.startExecution({ flow: execution.flowId, message, requestId: id, byHand: true })
  const id = anewId(execution, version)
  const first = await start(id).catch(unlessStartedAnew)
  if (first?.created) return first.executionId
  const again = await ask({
    title: 'Start it once more?',
    warning: `${first ? 'This' : 'Another'} version was already started anew with this message.`,
    verb: 'Start once more',
    refusal: first && 'Show that execution',
  })
  // The longer id confirms the start, and still tells the server which execution it replaces.
  return (again ? await start(`${id}-${requestId}`) : first)?.executionId
}

/** Throws an error again, unless the server has rejected a request because its message was started anew. */
export function unlessStartedAnew(reason: unknown): undefined {
  if (apiError(reason).code !== 'TM0126') throw reason
  return undefined
}

/**
 * Returns the request id that starts an execution anew. An execution and its copies share it, so that a version gets their
 * message only once, from any person and any button. The server finds the copies by it: see copies.rs in the core.
 */
export function anewId({ id, requestId }: Pick<Execution, 'id' | 'requestId'>, version: number): string {
  return `anew-${/^anew-(exe_\w+)-\d/.exec(requestId)?.[1] ?? id}-${version}`
}

export async function cancel(requestId: string, executionId: string) {
  const text = 'Its remaining steps never run, and nobody can continue it.'
  const question = { title: 'Cancel this execution?', text, verb: 'Cancel it', refusal: 'Let it run' }
  return (await ask(question)) ? executions.cancelExecution({ executionId, reason: 'by hand', requestId }) : undefined
}
