import { create } from '@bufbuild/protobuf'
import { type Timestamp, timestampFromMs, timestampMs } from '@bufbuild/protobuf/wkt'
import { expect, test, vi } from 'vitest'
import { ExecutionSchema, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
import { oldestFirst } from './oldest-first'
import type { Query } from './query'
import { runAgain } from './run-again.svelte'

const executions = vi.hoisted(() => ({ listExecutions: vi.fn(), startExecution: vi.fn(), redriveExecution: vi.fn() }))
const getFlowVersion = vi.hoisted(() => vi.fn())
vi.mock('../../api/client', () => ({
  executions,
  flows: { getFlowVersion, getFlow: () => ({ flow: { activeVersion: 3, latestVersion: 3 } }) },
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

test('items with the same time are sent in the order of their list', async () => {
  const item = (number: number) => create(ExecutionSchema, { requestId: `call/exe_1/0/5/7/${number}` })
  executions.listExecutions.mockReturnValue({ executions: [9, 11, 2, 10].map(item), nextToken: '' })
  const { value } = await oldestFirst({} as Query['request']).next()
  expect(value).toEqual([2, 9, 10, 11].map(item))
})

test.each([
  { version: 0, withTurns: 1, atOnce: 1 },
  { version: 3, withTurns: 3, atOnce: 1 },
  { version: 0, withTurns: 3, atOnce: 3 },
  { version: 3, withTurns: 1, atOnce: 3 },
])(
  'all pages are sent oldest first, and singly only with `concurrency`: %o',
  async ({ version, withTurns, atOnce }) => {
    // Ten executions share a millisecond, and a page has three. All of them fail again.
    const all = [10, 11, 12, 13, 14, 15, 16, 25, 31, 38, 47, 52, 66, 67, 71, 80, 95]
    const failed = [...all]
    type Request = { requestId?: string; from?: Timestamp; to?: Timestamp; page: { token: string } }
    executions.listExecutions.mockImplementation(({ requestId, from, to, page }: Request) => {
      if (requestId) return { executions: [] }
      const end = Math.min(to ? timestampMs(to) * 10 : Infinity, Number(page.token || Infinity))
      const found = failed
        .filter((one) => one >= (from ? timestampMs(from) * 10 : 0) && one < end)
        .slice(-3)
        .reverse()
      const rest = found.at(2)
      return {
        executions: found.map((one) =>
          create(ExecutionSchema, {
            id: `exe_${String(one).padStart(3, '0')}`,
            startedAt: timestampFromMs(Math.floor(one / 10)),
            flowVersion: 1,
          }),
        ),
        nextToken: String(rest ?? ''),
        examinedTo: rest && timestampFromMs(Math.floor(rest / 10) + 1),
      }
    })
    getFlowVersion.mockImplementation((request: { version: number }) => ({
      version: { document: request.version === withTurns ? '{"concurrency":{"max":1}}' : '{}' },
    }))
    const sent: number[] = []
    let [open, most] = [0, 0]
    const send = async ({ executionId, requestId }: { executionId?: string; requestId: string }) => {
      sent.push(Number(/exe_(\d+)/.exec(executionId ?? requestId)?.[1]))
      failed.push(100 + sent.length * 10)
      most = Math.max(most, ++open)
      await Promise.resolve()
      open -= 1
      return { created: true }
    }
    executions.startExecution.mockImplementation(send)
    executions.redriveExecution.mockImplementation(send)
    await runAgain.start('cause', { request: {} } as Query, version)
    expect([runAgain.error, sent, most]).toEqual([undefined, all, atOnce])
  },
)
