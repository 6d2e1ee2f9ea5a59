import { create } from '@bufbuild/protobuf'
import { type Timestamp, timestampFromMs, timestampMs } from '@bufbuild/protobuf/wkt'
import { expect, test, vi } from 'vitest'
import { ApiError } from '../../api/error'
import {
  type Execution,
  ExecutionSchema,
  ExecutionState,
  ExecutionTrigger,
  StepState,
} from '../../api/generated/tidemill/v1/execution_pb'
import { oldestFirst } from './oldest-first'
import type { Query } from './query'
import { runAgain } from './run-again.svelte'

const executions = vi.hoisted(() => ({
  listExecutions: vi.fn(),
  startExecution: vi.fn(),
  redriveExecution: vi.fn(),
  getExecution: vi.fn(),
  listSteps: vi.fn(),
}))
const getFlowVersion = vi.hoisted(() => vi.fn())
const can = vi.hoisted(() => vi.fn((_permission: string) => true))
vi.mock('../../api/client', () => ({
  executions,
  flows: { getFlowVersion, getFlow: () => ({ flow: { activeVersion: 3, latestVersion: 3 } }) },
}))
vi.mock('../../api/session.svelte', () => ({ session: { can } }))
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

/** A caller has failed at its calling step, unless it says otherwise. */
type Caller = Partial<Pick<Execution, 'state' | 'trigger'>> & {
  step?: StepState | 'missing'
  error?: ApiError
  hasCopy?: boolean
}

/** Handles one failed execution with these callers, the nearest first. Returns the number of executions that then run. */
async function runCalled(callers: Caller[], version: number): Promise<number> {
  const link = (index: number) => (index < callers.length ? { parentExecutionId: `exe_${index}`, parentStep: 7 } : {})
  const indexOf = (id: string) => Number(/exe_(\d)/.exec(id)?.[1])
  const called = create(ExecutionSchema, { id: 'exe_called', flowVersion: 1, ...link(0) })
  let runs = 0
  executions.listExecutions.mockImplementation(({ requestId }) => ({
    executions: requestId ? [] : [called],
    nextToken: '',
  }))
  executions.getExecution.mockImplementation(({ executionId: id }) => {
    const { state = ExecutionState.FAILED, trigger, error, hasCopy } = callers[indexOf(id)]
    if (error) throw error
    const replacedBy = hasCopy ? 'exe_copy' : ''
    return { execution: create(ExecutionSchema, { id, state, trigger, replacedBy, ...link(indexOf(id) + 1) }) }
  })
  executions.listSteps.mockImplementation(({ executionId, number }) => {
    const { step = StepState.DEAD } = callers[indexOf(executionId)]
    if (step === 'missing' || number !== 7) throw new ApiError('invalid', '')
    return { steps: [{ state: step }] }
  })
  executions.redriveExecution.mockImplementation(async () => {
    if (!can('executions.control')) throw new ApiError('not_allowed', '')
    return { redriven: ++runs }
  })
  executions.startExecution.mockImplementation(async () => ({ created: ++runs > 0 }))
  await runAgain.start('cause', { request: {} } as Query, version)
  return runs
}

test.each<[string, Caller]>([
  ['is a trial', { trigger: ExecutionTrigger.TRIAL, step: StepState.SUCCEEDED }],
  ['has skipped the call', { state: ExecutionState.SUCCEEDED, step: StepState.SKIPPED }],
  ['was cancelled or has timed out', { state: ExecutionState.CANCELLED, step: StepState.CANCELLED }],
  ['was cancelled or has timed out', { state: ExecutionState.TIMED_OUT, step: 'missing' }],
  ['has followed an error edge', { state: ExecutionState.SUCCEEDED, step: StepState.FAILED }],
  ['was started anew', { hasCopy: true }],
])('called execution is left out and counted if a caller %s', async (reason, caller) => {
  expect(await runCalled([caller], 0)).toBe(0)
  expect(runAgain.words).toBe(`0 executions run again, 1 left out because a caller ${reason}`)
  expect(await runCalled([{}, caller], 3)).toBe(0)
  expect(runAgain.words).toBe(`0 executions started anew, 1 left out because a caller ${reason}`)
})

test.each<[string, Caller]>([
  ['has failed', {}],
  ['was cancelled after the step had succeeded', { state: ExecutionState.CANCELLED, step: StepState.SUCCEEDED }],
  ['lacks the step', { step: 'missing' }],
  ['is gone', { error: new ApiError('not_found', '') }],
])('called execution runs again if its caller %s', async (_, caller) => {
  expect([await runCalled([caller], 0), runAgain.words]).toEqual([1, '1 execution run again'])
})

test('nothing runs if a caller cannot be examined', async () => {
  const error = new ApiError('corrupt', '')
  expect([await runCalled([{ error }], 0), runAgain.error]).toEqual([0, error])
})

test('copy of a caller is found without the permission to redrive', async () => {
  await can.withImplementation(
    (permission) => permission !== 'executions.control',
    async () => {
      expect([await runCalled([{ hasCopy: true }], 3), runAgain.error]).toEqual([0, undefined])
      expect(await runCalled([{}], 3)).toBe(1)
    },
  )
})
