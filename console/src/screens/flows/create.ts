// Creates a flow from a text and opens it.

import { flows } from '../../api/client'
import { environments } from '../../api/environments.svelte'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { qualified } from '../../lib/environment'
import { route } from '../../lib/route.svelte'

/** Creates a flow with this name. An empty name keeps that of the document. */
export async function create(
  requestId: string,
  document: string,
  name: string,
  environment = environments.chosen,
  owners: Flow['owners'] = [],
): Promise<Flow | undefined> {
  // The parser of YAML is large, and the list of flows does not need it.
  const named = name ? (await import('../../lib/document/edit')).setValue(document, ['name'], name) : document
  const { flow } = await flows.applyFlow({ document: named, requestId, createOnly: true, owners })
  if (flow) route.go(`flows/${encodeURIComponent(qualified(flow.name, environment))}`)
  return flow
}
