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

/** The reason why a called execution is left out, as the words that follow "a caller". */
export type Unwanted =
  | 'is a trial'
  | 'has skipped the call'
  | 'has followed an error edge'
  | 'was cancelled or has timed out'
  | 'was started anew'

/**
 * Examines the caller of an execution, then the caller of that one, and so on.
 *
 * A caller that is removed or private counts as one that wants the work. Otherwise, a short `retention` of the caller would
 * keep all of its failed items from running again.
 */
export async function unwanted(called: Execution): Promise<Unwanted | undefined> {
  if (called.parentExecutionId === '') return undefined
  try {
    const { execution: caller } = await executions.getExecution({ executionId: called.parentExecutionId })
    if (!caller) return undefined
    const reason = reasonOf(caller, await stepState(caller.id, called.parentStep))
    return reason ?? (await unwanted(caller))
  } catch (reason) {
    if (apiError(reason).kind === 'not_found') return undefined
    throw reason
  }
}

/** Judges a caller by itself and by the state of its calling step. */
function reasonOf({ trigger, state, replacedBy }: Execution, step: StepState | undefined): Unwanted | undefined {
  if (trigger === ExecutionTrigger.TRIAL) return 'is a trial'
  if (step === StepState.SKIPPED) return 'has skipped the call'
  if (step === StepState.FAILED) return 'has followed an error edge'
  if (replacedBy !== '') return 'was started anew'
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
