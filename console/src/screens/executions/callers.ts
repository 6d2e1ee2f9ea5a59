// Finds out whether the callers of a failed execution still want its work. The command line has the same rule, in
// crates/tidemill/src/commands/execution/redrive/callers.rs: change both together.

import { executions } from '../../api/client'
import { apiError } from '../../api/error'
import {
  type Execution,
  ExecutionState,
  ExecutionTrigger,
  StepState,
} from '../../api/generated/tidemill/v1/execution_pb'
import { session } from '../../api/session.svelte'
import { flowOf, laterCopy } from './control'

/** The reason why a called execution is left out, as the words that follow "a caller". */
export type Unwanted = 'is a trial' | 'has skipped the call' | 'was cancelled or has timed out' | 'was started anew'

/** No execution has a step with this number. */
const NO_STEP = 2 ** 32 - 1

/**
 * Examines the caller of an execution, then the caller of that one, and so on. `replaced` remembers whether a failed caller
 * was started anew, by its id, because the server reads all steps of the caller for each answer.
 *
 * A caller that is removed or private counts as one that wants the work. Otherwise, a short `retention` of the caller would
 * keep all of its failed items from running again.
 */
export async function unwanted(called: Execution, replaced: Map<string, boolean>): Promise<Unwanted | undefined> {
  if (called.parentExecutionId === '') return undefined
  try {
    const { execution: caller } = await executions.getExecution({ executionId: called.parentExecutionId })
    if (!caller) return undefined
    const reason = reasonOf(caller, await stepState(caller.id, called.parentStep))
    if (reason) return reason
    if (caller.state === ExecutionState.FAILED) {
      if (!replaced.has(caller.id)) replaced.set(caller.id, await isReplaced(caller))
      if (replaced.get(caller.id)) return 'was started anew'
    }
    return await unwanted(caller, replaced)
  } catch (reason) {
    if (apiError(reason).kind === 'not_found') return undefined
    throw reason
  }
}

/** Judges a caller by itself and by the state of its calling step. */
function reasonOf({ trigger, state }: Execution, step: StepState | undefined): Unwanted | undefined {
  if (trigger === ExecutionTrigger.TRIAL) return 'is a trial'
  if (step === StepState.SKIPPED) return 'has skipped the call'
  // With `wait: false` or `maxFailures`, the step has left its failed calls to a later redrive.
  if (step === StepState.SUCCEEDED) return undefined
  const isStopped = state === ExecutionState.CANCELLED || state === ExecutionState.TIMED_OUT
  return isStopped ? 'was cancelled or has timed out' : undefined
}

async function stepState(executionId: string, number: number): Promise<StepState | undefined> {
  try {
    return (await executions.listSteps({ executionId, number })).steps[0]?.state
  } catch (reason) {
    // After a restore, the caller may not have this step. That must not end the whole search.
    if (apiError(reason).kind === 'invalid') return undefined
    throw reason
  }
}

/**
 * Only the server knows all copies of an execution, and it reveals them only when it rejects a redrive. So this asks for
 * the redrive of a step that cannot exist. The server always rejects that, and it checks for copies first.
 */
async function isReplaced(caller: Execution): Promise<boolean> {
  // A person may start executions anew without the permission to redrive. A search still finds most copies.
  if (!session.can('executions.control', caller.environment)) {
    return (await laterCopy(caller, await flowOf(caller))) !== undefined
  }
  try {
    await executions.redriveExecution({ executionId: caller.id, steps: [NO_STEP] })
  } catch (reason) {
    const { code } = apiError(reason)
    if (code === 'TM0126') return true
    // These two codes mean that the caller runs again, and that the step is not dead.
    if (code !== 'TM0105' && code !== 'TM0106') throw reason
  }
  return false
}
