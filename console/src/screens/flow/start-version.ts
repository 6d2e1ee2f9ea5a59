// Starts a version from the page of a flow.

import { flows } from '../../api/client'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { DEFAULT, reference } from '../../lib/environment'
import { choicesOf } from '../environments/deployments'

/**
 * Starts a version in the environment of `flow`. If it is active in another one, this is a promotion, as on the page
 * Environments. A plain start would lend the person's private flows to a graph that somebody else has started there.
 */
export async function startVersion(flow: Flow, version: number, requestId: string, withoutWorkers = false) {
  const from = choicesOf(flow, flow.environment || DEFAULT).find((choice) => choice.version === version)?.from
  const request = { flow: reference(flow), version, requestId, withoutWorkers }
  if (from) await flows.deployFlow({ ...request, from })
  else await flows.startFlow(request)
}

/** Returns the version that runs or ran last, or 0. A leader with an older release tells only the active version. */
export const lastStarted = (flow: Flow) => flow.lastActiveVersion || flow.activeVersion
