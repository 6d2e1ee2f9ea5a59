// The webhook of a flow document.

import { isObject } from './graph/graph'

/** Returns `trigger.webhook` as it is written: `false` if the webhook is closed, `undefined` if it has the defaults. */
export function webhookOf(document: unknown): unknown {
  return isObject(document) && isObject(document.trigger) ? document.trigger.webhook : undefined
}
