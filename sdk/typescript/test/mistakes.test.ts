import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { Client, Fatal, Worker, type Handler, type Task } from 'tidemill'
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

test('a step without a function is not tried again, and a number counts the tries', async () => {
  let calls = 0
  const { error } = await runFunction((_, task) => task.retry().step('a', ++calls as never), null)
  assert.deepEqual([error?.code, calls], ['INVALID_STEP', 1])
  await runFunction((_, task) => task.retry(2).step('a', () => Promise.reject(++calls)), null)
  assert.equal(calls, 3)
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

test('log and error hide the secrets of the connection', async () => {
  const key = 's3cret/"to ken!'
  const handler: Handler = (_, task) => {
    task.log(`${JSON.stringify(key)} ${encodeURIComponent(key)} ${new URLSearchParams({ key })} short`)
    throw new Fatal(key, 'x'.repeat(4090) + key, { [key]: [key, 12345678] })
  }
  const credentials = { password: key, secrets: [key, 'short', '12345678'] }
  const { error, log } = await runFunction(handler, null, { credentials })
  assert.deepEqual([log, error?.details], ['"***" *** key=*** short\n', { '***': ['***', 12345678] }])
  assert.doesNotMatch(JSON.stringify(error), /s3c/)
})

test('a secret is hidden whichever of its bytes a URL encodes', async () => {
  const password = 'Xk9/q+Zr=7@Lü!2w'
  const url = Object.assign(new URL(`https://a.test/%20?k=${password}`), { username: 'a', password })
  const credentials = { password, secrets: [password] }
  const { log } = await runFunction((_, task) => task.log(`ä ${url}`), null, { credentials })
  assert.equal(log, 'ä https://a:***@a.test/%20?k=***\n')
})

test('a key that steps may share is reported', async () => {
  const handler: Handler = async (isShared, task) => {
    const key = task.idempotencyKey
    await task.step('pay', (step) => (isShared ? key : step.idempotencyKey))
    await task.sleep('pause', { seconds: 1 })
    await task.step('pay', (step) => (isShared ? key : step.idempotencyKey))
    await task.step('pay', () => task.idempotencyKey)
  }
  assert.match((await runFunction(handler, true)).log, /outside of steps/)
  assert.equal((await runFunction(handler, false)).log, '')
})

test('a failed step that will run again is reported', async () => {
  const { log } = await runFunction(async (_, task) => {
    const shipped = task.retry({ attempts: 2 }).step('ship', () => Promise.reject(new Error('no')))
    await shipped.catch(() => task.sleep('pause', { seconds: 1 }))
  }, null)
  assert.equal(log.match(/"ship" has failed, and runs again/g)?.length, 1)
})

test('a step after the return is reported', async (t) => {
  const warn = t.mock.method(console, 'warn', () => {})
  let ended: Task | undefined
  await runFunction((_, task) => void (ended = task), null)
  void ended?.step('pay', () => 1)
  assert.match(String(warn.mock.calls[0]?.arguments), /`pay` after the function has returned/)
})

test('parallel branches must not share a name, but calls in a fixed order may', async () => {
  const ship = (task: Task, n: number) => task.step('ship', () => n)
  const branch = async (task: Task, n: number, ready?: Promise<unknown>) => {
    await task.step(`pack ${n}`, () => ready)
    return ship(task, n)
  }
  const racing: Handler[] = [
    (_, task) => Promise.allSettled([1, 2].map((n) => branch(task, n))),
    // One branch ends before the other one continues.
    (_, task) => branch(task, 2, branch(task, 1)),
    (_, task) => Promise.all([1, 2].map(async (n) => (await nextTurn(), task.step('ship', () => nextTurn(n))))),
  ]
  for (const handler of racing) {
    const { error, checkpoints } = await runFunction(handler, null)
    assert.match(error?.message ?? '', /"ship".*distinct names/)
    assert.ok(!('ship#2' in checkpoints))
  }

  const { messages } = await runFunction(async (_, task) => {
    const results = [await branch(task, 0), await branch(task, 1)]
    for (const n of [2, 4]) results.push(...(await Promise.all([ship(task, n), ship(task, n + 1)])))
    const count = async (name: string) => {
      for (const n of [1, 2, 3]) await task.step(name, () => nextTurn(n))
    }
    await Promise.all([count('left'), count('right')])
    await task.sleep('pause', { ms: 1 })
    return { results }
  }, null)
  assert.deepEqual(messages[0]?.data, { results: [0, 1, 2, 3, 4, 5] })
})
