import { create } from '@bufbuild/protobuf'
import { expect, test, vi } from 'vitest'
import { ExecutionSchema, StepSchema, StepState } from '../../api/generated/tidemill/v1/execution_pb'
import { startAnew, twiceWarning } from './control'

const { ask, listSteps } = vi.hoisted(() => ({ ask: vi.fn(), listSteps: vi.fn() }))
vi.mock('../../api/client', () => ({ executions: { listSteps } }))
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
