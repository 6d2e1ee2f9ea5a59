import { Code, ConnectError } from '@connectrpc/connect'
import { expect, test, vi } from 'vitest'
import { ErrorInfoSchema } from '../api/generated/google/rpc/error_details_pb'

vi.stubGlobal('location', new URL('http://console.test/console/'))
const { Action } = await import('./data.svelte')
vi.useFakeTimers()

const OF_NODE = [{ desc: ErrorInfoSchema, value: { reason: 'TM0201' } }]
const failing = (code: Code, details = OF_NODE) =>
  vi.fn().mockRejectedValue(new ConnectError('failed', code, undefined, details))

test('refusal of a proxy is an unknown outcome', async () => {
  const change = new Action(failing(Code.Unavailable, []))
  void change.run()
  await vi.runAllTimersAsync()
  expect(change.error?.kind).toBe('unknown')
})

test('change is not repeated when its component goes during the pause', async () => {
  const send = failing(Code.Unavailable)
  const change = new Action(send)
  void change.run()
  await vi.advanceTimersByTimeAsync(1)
  change.stop()
  await vi.runAllTimersAsync()
  expect(send).toHaveBeenCalledOnce()
  expect(change).toMatchObject({ running: false, error: { kind: 'unavailable' } })
})

test('change is not repeated for another subject', async () => {
  let shown = 'exe_1'
  const send = failing(Code.Unavailable)
  const change = new Action(send, { of: () => shown })
  void change.run()
  await vi.advanceTimersByTimeAsync(1)
  shown = 'exe_2'
  await vi.runAllTimersAsync()
  expect(send).toHaveBeenCalledOnce()
  await change.again()
  expect(change.error?.message).toContain('exe_1')
  send.mockResolvedValue('done')
  expect(await change.run()).toBe('done')
})

const NOT_LOOKED_UP = [Code.Unavailable, Code.Unauthenticated, Code.PermissionDenied, Code.NotFound]

test.each(NOT_LOOKED_UP)('outcome stays unknown after a later error %i', async (code) => {
  const change = new Action(failing(code).mockRejectedValueOnce(new ConnectError('lost', Code.Unknown)))
  for (const [send, isUnknown] of [
    [change.run, true],
    [change.again, true],
    [change.run, false],
  ] as const) {
    void send()
    await vi.runAllTimersAsync()
    expect(change.error?.kind === 'unknown').toBe(isUnknown)
  }
})
