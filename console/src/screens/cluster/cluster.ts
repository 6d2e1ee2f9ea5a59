// Shows the cluster. The server decides what is wrong with it.

import type {
  ClusterProblem,
  GetStatusResponse,
  Member,
  PartitionStatus,
} from '../../api/generated/tidemill/v1/cluster_pb'

/** Returns a problem as one line for people. */
export function line({ node, text, remedy }: ClusterProblem): string {
  const where = node === 0n ? '' : `node ${node}: `
  return remedy ? `${where}${text}: ${remedy}` : `${where}${text}`
}

/** Returns the health of the cluster in one sentence. */
export function health({ members, problems }: Pick<GetStatusResponse, 'members' | 'problems'>): string {
  const answering = members.filter(({ reachable }) => reachable).length
  const nodes = members.length === 1 ? 'the only node answers' : `${answering} of ${members.length} nodes answer`
  const isWell = problems.length === 0 && answering === members.length
  return `${isWell ? 'All is well' : 'Something needs you'}: ${nodes}.`
}

/** Returns how many partitions a node leads. */
export function ledBy(member: Member, partitions: PartitionStatus[]): number {
  return partitions.filter(({ leader }) => leader === member.id).length
}

/** Returns the nodes of a partition, such as `1, 2, 3→4`. A node that only gets or loses a replica is `+4` or `-3`. */
export function nodesOf({ nodes, joining, leaving }: PartitionStatus): string {
  return [
    ...nodes.filter((node) => !joining.includes(node)).sort((a, b) => Number(a - b)),
    ...joining.map((to, at) => (at < leaving.length ? `${leaving[at]}→${to}` : `+${to}`)),
    ...leaving.slice(joining.length).map((from) => `-${from}`),
  ].join(', ')
}

/** Describes the replica of the answering node. The text is empty for a complete replica that runs. */
export function onNode({ fault, absent, joining, leaving }: PartitionStatus, node: bigint): string {
  if (fault) return fault
  if (joining.includes(node)) return 'A replica is moving here'
  if (absent) return 'No replica'
  return leaving.includes(node) ? 'The replica is moving away' : ''
}
