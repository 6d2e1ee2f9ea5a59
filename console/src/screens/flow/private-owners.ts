import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'

/** Returns the owners of a private flow, for a new flow that must be as private. Returns none if the tenant owns the flow. */
export function privateOwners({ owners }: Pick<Flow, 'owners'>): Flow['owners'] {
  return owners.some(({ type }) => type === 'tenant') ? [] : owners
}
