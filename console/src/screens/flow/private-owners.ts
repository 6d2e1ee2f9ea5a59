import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { sharedId } from '../../lib/environment'

/** Returns the owners of a private flow, for a new flow that must be as private. Returns none if the tenant owns the flow. */
export function privateOwners(flow: Flow): Flow['owners'] {
  if (flow.owners.some(({ type }) => type === 'tenant')) return []
  // A name alone is not enough for a user from single sign-on.
  return flow.owners.map((owner) => ({ ...owner, confirmation: sharedId(flow) }))
}
