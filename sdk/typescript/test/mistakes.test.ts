import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Client, Worker, type Handler, type Task } from 'tidemill'
import { runFunction } from 'tidemill/testing'

test('the messages of a step survive a sleep', async () => {
  const alike = { $tidemill: { sent: null }, result: 1 }
  const { messages, log } = await runFunction(async (_, task) => {
    task.send(1)
    const result = await task.step('send', () => task.send(2, { targets: [], attachments: { a: Uint8Array.of(255) } }))
    await task.step('state', () => task.setState(1))
    const other = await task.step('alike', () => alike)
    await task.sleep('pause', { seconds: 1 })
    return [result, other]
  }, null)
  const data = messages.map((message) => message.data)
  assert.deepEqual([data, messages[1]?.targets, messages[1]?.attachments.a?.[0]], [[1, 2, [null, alike]], [], 255])
  assert.match(log, /`setState`/)
})

test('messages that are too large to save fail only a replay', async () => {
  const handler: Handler = async (_, task) => {
    for (let n = 0; n < 9; n++) await task.step('send', () => task.send('x'.repeat(600_000)))
  }
  const { messages, checkpoints } = await runFunction(handler, null)
  assert.equal(messages.length, 9)
  assert.match((await runFunction(handler, null, { checkpoints })).error?.message ?? '', /send#2.*too large/)
})

test('a message after the return is reported', async (t) => {
  const warn = t.mock.method(console, 'warn', () => {})
  let ended: Task | undefined
  await runFunction((_, task) => void (ended = task), null)
  ended?.send(1)
  assert.match(String(warn.mock.calls[0]?.arguments), /is lost/)
})

test('a misspelt option is rejected, and another unknown one is reported once', async (t) => {
  const warn = t.mock.method(console, 'warn', () => {})
  for (const Kind of [Client, Worker]) assert.throws(() => new Kind({ env: 'staging' } as never), /`environment`/)
  const shared = { endpoints: '127.0.0.1:1', timeoutMs: 1, concurrency: 1, database: 'shop' }
  const [client] = [new Client(shared), new Worker(shared)] as const
  assert.equal(warn.mock.callCount(), 1)
  await assert.rejects(client.start('a', {}, { requestID: 'a' } as never), /`requestId`/)
  await assert.rejects(client.start('a', {}, 'a' as never), /must be an object/)
  await assert.rejects(client.signal('a', 'b', { request_id: 'a' } as never), /`requestId`/)
  const { error } = await runFunction((_, task) => task.send(1, { target: 'a' } as never), null)
  assert.match(error?.message ?? '', /`targets`/)
  const passOn: Handler = (_, task) => {
    task.send(1, task.messages[0])
    Array.of(2).forEach(task.send.bind(task) as (data: unknown) => void)
  }
  assert.deepEqual([(await runFunction(passOn, null)).error, warn.mock.callCount()], [null, 1])
})
