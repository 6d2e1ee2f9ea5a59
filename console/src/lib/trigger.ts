// The webhook of a flow document.

import { isObject } from './graph/graph'

/** Returns `trigger.webhook`: `false` if the webhook is closed, `undefined` if it has the defaults. */
export function webhookOf(document: unknown): unknown {
  const { webhook, tool } =
    isObject(document) && isObject(document.trigger) ? document.trigger : ({} as Record<string, unknown>)
  // A tool has a webhook only if its document names one, as in `FlowDocument::webhook` of the server.
  return webhook ?? (tool === true ? false : undefined)
}
