// Tells whether a flow document lets anybody start the flow.

import { isObject } from '../../lib/graph/graph'
import { scheduleOf } from '../../lib/schedule/spec'
import { webhookOf } from '../../lib/trigger'

/** Returns whether the flow has a webhook that needs no token and no signature, as in `FlowDocument::webhook` of the server. */
export function hasOpenWebhook(document: unknown): boolean {
  const webhook = webhookOf(document)
  if (!isObject(document) || scheduleOf(document) || webhook === false) return false
  const { authentication, signature } = membersOf(webhook)
  // The server asks for a token if an imported flow was protected in OIH.
  const { requireWebhookAuth, hmacAuthSecret } = membersOf(membersOf(document.flowSettings).webhooks)
  return authentication !== 'token' && !signature && !requireWebhookAuth && !hmacAuthSecret
}

function membersOf(value: unknown): Record<string, unknown> {
  return isObject(value) ? value : {}
}
