// Reads the errors of `subflow` steps.

import { isObject } from '../graph/graph'
import { wholeId } from '../id'
import type { StepError } from './step'

/** A call of a step with `each` that has failed. */
export interface FailedItem {
  /** The positions in the list, from 0, such as `Item 3` or `Items 4 to 5`. */
  items: string
  /** Missing if no execution has started. */
  execution?: string
  /** Such as `push: HTTP_500`. */
  cause: string
  message: string
}

/** Returns the failed items that an error lists. */
export function failedItems(error: StepError | undefined): FailedItem[] {
  if (!error?.code.startsWith('SUBFLOW_ITEMS_')) return []
  let details: unknown
  try {
    details = JSON.parse(error.details)
  } catch {
    // People who may not read data get no details.
    return []
  }
  const failures: unknown[] = isObject(details) && Array.isArray(details.failures) ? details.failures : []
  // Older releases have stored only `item`, which is the number of the call.
  return failures.filter(isObject).map(({ item, firstItem, lastItem, execution, code, message, cause }) => ({
    items: firstItem === lastItem ? `Item ${firstItem ?? item}` : `Items ${firstItem} to ${lastItem}`,
    execution: wholeId(String(execution)),
    cause: isObject(cause) && cause.node && cause.code ? `${cause.node}: ${cause.code}` : String(code),
    message: String(message ?? ''),
  }))
}
