// Alerts, as the settings of a flow show them.

import type { Alert } from '../../api/generated/tidemill/v1/alert_pb'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { isObject } from '../../lib/graph/graph'
import { privateOwners } from './private-owners'

/**
 * Returns a free key for the label by which a new alert watches a single flow. Its value is the alert's name. A label of the
 * draft would not do: somebody may have copied it from a private flow, which the alert would then watch too.
 */
export function freeAlertLabel(labels: unknown): string {
  let key = 'alert'
  for (let number = 2; isObject(labels) && key in labels; number += 1) key = `alert-${number}`
  return key
}

/** Returns whether an alert watches a flow with this name and these labels. */
export function watches({ flows, start }: Pick<Alert, 'flows' | 'start'>, flow: string, labels: unknown): boolean {
  return start !== flow && Object.entries(flows).every(([key, value]) => isObject(labels) && labels[key] === value)
}

/**
 * Returns the flow that passes notices on: by mail, or without recipients to the incoming webhook of a chat. Notices name
 * the watched flow and its nodes, so the new flow is as private as that one.
 */
export function notifier(watched: Flow, name: string, connection: string, to?: string[]) {
  const node = to
    ? { componentId: 'mail', function: 'send', fields: { to, subject: '{% subject %}', text: '{% text %}' } }
    : { componentId: 'http', function: 'request', fields: { method: 'POST', body: { text: '{% text %}' } } }
  // A second copy of a notice is better than none.
  const tell = {
    id: 'tell',
    ...node,
    connection,
    retry: { maxAttempts: 20, maxDelay: '30m' },
    fields: { ...node.fields, idempotent: true },
  }
  const content = {
    name,
    description: 'Passes on the notices of an alert',
    trigger: { webhook: false },
    graph: { nodes: [tell] },
  }
  return { content, owners: privateOwners(watched) }
}
