import { create } from '@bufbuild/protobuf'
import { expect, test, vi } from 'vitest'
import { ApiError } from '../../api/error'
import { ExecutionSchema, StepSchema, StepState } from '../../api/generated/tidemill/v1/execution_pb'
import { anewId, startAnew, twiceWarning } from './control'

const { ask, listSteps, startExecution } = vi.hoisted(() => ({
  ask: vi.fn(),
  listSteps: vi.fn(),
  startExecution: vi.fn(),
}))
vi.mock('../../api/client', () => ({ executions: { listSteps, startExecution } }))
vi.mock('../../api/session.svelte', () => ({}))
vi.mock('../../lib/ask.svelte', () => ({ ask, askHere: () => ask }))
vi.mock('../flow/play', () => ({ firstMessage: () => ({}), shownData: () => '' }))

test('starting anew warns of a cancelled step that a worker has had', async () => {
  const steps = [
    create(StepSchema, { node: 'hold', state: StepState.CANCELLED, attempt: 1 }),
    create(StepSchema, { node: 'pay', state: StepState.CANCELLED, attempt: 1, worker: 'bank' }),
  ]
  listSteps.mockImplementation(({ states }: { states: StepState[] }) => {
    return { steps: steps.filter(({ state }) => states.includes(state)), nextToken: '' }
  })
  await startAnew('request', create(ExecutionSchema), 1)
  expect(ask).toHaveBeenCalledWith(expect.objectContaining({ warning: twiceWarning('pay') }))
})

test('message that another version has completed starts after a second question, and keeps its link', async () => {
  listSteps.mockReturnValue({ steps: [], nextToken: '' })
  ask.mockReset().mockResolvedValue(true)
  startExecution
    .mockRejectedValueOnce(Object.assign(new ApiError('rejected', ''), { code: 'TM0126' }))
    .mockResolvedValueOnce({ created: true, executionId: 'exe_c' })
  expect(await startAnew('sure', create(ExecutionSchema, { id: 'exe_a' }), 3)).toBe('exe_c')
  expect(ask).toHaveBeenCalledTimes(2)
  expect(startExecution).toHaveBeenLastCalledWith(expect.objectContaining({ requestId: 'anew-exe_a-3-sure' }))
  expect(anewId({ id: 'exe_c', requestId: 'anew-exe_a-3-sure' }, 4)).toBe('anew-exe_a-4')
})
