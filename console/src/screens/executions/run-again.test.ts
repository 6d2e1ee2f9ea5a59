import { create } from '@bufbuild/protobuf'
import { timestampFromMs } from '@bufbuild/protobuf/wkt'
import { expect, test, vi } from 'vitest'
import { ExecutionSchema, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
import type { Query } from './query'
import { runAgain } from './run-again.svelte'

const executions = vi.hoisted(() => ({ listExecutions: vi.fn(), startExecution: vi.fn() }))
vi.mock('../../api/client', () => ({
  executions,
  flows: { getFlow: () => ({ flow: { activeVersion: 3, latestVersion: 3 } }) },
}))
vi.mock('../../api/session.svelte', () => ({ session: { can: () => true } }))
vi.mock('../../lib/announce.svelte', () => ({ announce: vi.fn() }))
vi.mock('../../lib/ask.svelte', () => ({}))
vi.mock('../flow/play', () => ({ firstMessage: () => ({}) }))

test('later version gets only the messages that have still failed', async () => {
  const one = (id: string, flowVersion: number, state: ExecutionState, requestId = id) =>
    create(ExecutionSchema, { id, flowVersion, state, requestId, startedAt: timestampFromMs(flowVersion) })
  const all = [
    one('exe_d', 2, ExecutionState.FAILED, 'anew-exe_b-2'),
    one('exe_c', 2, ExecutionState.SUCCEEDED, 'anew-exe_a-2'),
    one('exe_b', 1, ExecutionState.FAILED),
    one('exe_a', 1, ExecutionState.FAILED),
  ]
  executions.listExecutions.mockImplementation(({ requestId }: { requestId?: string }) => ({
    executions: all.filter((one) => (requestId ? one.requestId === requestId : one.state === ExecutionState.FAILED)),
    nextToken: '',
  }))
  executions.startExecution.mockResolvedValue({ created: true })
  await runAgain.start('cause', { request: {} } as Query, 3)
  expect(executions.startExecution.mock.calls).toEqual([[expect.objectContaining({ requestId: 'anew-exe_b-3' })]])
  expect(runAgain.words).toBe('1 execution started anew, 2 left out because the message was already started anew')
})
