import { create } from '@bufbuild/protobuf'
import { expect, test, vi } from 'vitest'
import { MessageSchema } from '../../api/generated/tidemill/v1/common_pb'
import { FlowSchema } from '../../api/generated/tidemill/v1/flow_pb'
import type { Draft } from './draft.svelte'
import { play } from './play'

const { listSteps, startTrial } = vi.hoisted(() => ({ listSteps: vi.fn(), startTrial: vi.fn() }))
vi.mock('../../api/client', () => ({ executions: { listSteps, startTrial } }))
vi.mock('../../api/session.svelte', () => ({}))
vi.mock('../../lib/ask.svelte', () => ({ askHere: () => () => true }))

const message = create(MessageSchema, { headers: { 'x-tidemill-install': 'true', accept: 'text/csv' } })

test.each([
  ['the shown execution', { like: 'exe_check' }],
  ['a dialog or a panel', { message }],
])('trial runs the code when its message comes from the check of a push, through %s', async (_, wish) => {
  listSteps.mockReturnValue({ steps: [{ input: [message] }] })
  startTrial.mockReset().mockResolvedValue({ executionId: 'exe_trial' })
  const document = JSON.stringify({ graph: { nodes: [{ id: 'python', componentId: 'code' }] } })
  await play(create(FlowSchema, { name: 'signup', document }), undefined, 'request', { draft: true, ...wish })
  expect(startTrial.mock.calls[0][0].message.headers).toEqual({ accept: 'text/csv' })
})

test('trial does not run a draft that has arrived after the click', async () => {
  const flow = create(FlowSchema, { name: 'signup', document: '{"graph":{"nodes":[]}}' })
  const draft = { flow, receivedRevision: 0n, flush: async () => true }
  listSteps.mockImplementation(() => {
    draft.receivedRevision = 2n
    return { steps: [{ input: [message] }] }
  })
  startTrial.mockReset().mockResolvedValue({ executionId: 'exe_trial' })
  const played = play(flow, draft as unknown as Draft, 'request', { draft: true, like: 'exe_check' })
  await expect(played).rejects.toThrow('Somebody else has changed the draft.')
  expect(startTrial).not.toHaveBeenCalled()
})
