import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { ClusterProblemSchema, PartitionStatusSchema } from '../../api/generated/tidemill/v1/cluster_pb'
import { line, nodesOf, onNode } from './cluster'

test('problem names its node and what to do next', () => {
  const problem = { node: 2n, text: 'its certificate has ended', remedy: 'run `tidemill cert renew`' }
  expect(line(create(ClusterProblemSchema, problem))).toBe(
    'node 2: its certificate has ended: run `tidemill cert renew`',
  )
  const ofAll = { text: 'partition 1 has no leader' }
  expect(line(create(ClusterProblemSchema, ofAll))).toBe('partition 1 has no leader')
})

test('partition shows its nodes and its moves', () => {
  const moving = create(PartitionStatusSchema, { nodes: [10n, 4n, 2n], joining: [4n], leaving: [3n, 5n] })
  expect(nodesOf(moving)).toBe('2, 10, 3→4, -5')
  expect(nodesOf({ ...moving, leaving: [] })).toBe('2, 10, +4')
  expect(onNode(moving, 2n)).toBe('')
  expect(onNode(moving, 3n)).toBe('The replica is moving away')
  expect(onNode(moving, 4n)).toBe('A replica is moving here')
  expect(onNode({ ...moving, absent: true }, 1n)).toBe('No replica')
})
