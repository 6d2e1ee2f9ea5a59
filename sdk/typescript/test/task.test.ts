import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { inspect } from 'node:util'
import { Fatal, Retryable, type Handler } from 'tidemill'
import { runFunction } from 'tidemill/testing'

const errorOf = async (handler: Handler) => (await runFunction(handler, null)).error

function raise(thrown: unknown): never {
  throw thrown
}

test('a result that is not JSON fails for good with its path', async () => {
  const circle: Record<string, unknown> = {}
  circle.self = circle
  const deep = Array.from({ length: 501 }).reduce((inner) => [inner], 0)
  const results: [unknown, string][] = [
    [{ items: [1, { at: new Date() }] }, 'result.items[1].at is an instance of Date'],
    [{ 'a b': NaN }, 'result["a b"] is NaN'],
    [[undefined], 'result[0] is undefined'],
    [1n, 'result is a bigint'],
    [{ toJSON() {} }, 'result.toJSON is a function'],
    [circle, 'result.self is a reference to its own parent'],
    [deep, 'more than 500 levels deep'],
  ]
  for (const [result, text] of results) {
    const error = await errorOf(() => result)
    assert.deepEqual([error?.code, error?.fatal, error?.message.includes(text)], ['NOT_JSON', true, true], text)
  }
  const shared = { n: 1 }
  assert.deepEqual((await runFunction(() => ({ a: shared, b: shared, c: undefined }), null)).data, {
    a: shared,
    b: shared,
  })
})

test('a result has copies of its messages, their targets and a state', async () => {
  const handler: Handler = (_, task) => {
    const data = { n: 1 }
    task.send(data, { metadata: task.fields })
    data.n++
    task.send(data, { targets: ['a'] })
    task.send(null, { targets: [] })
    task.setState([task.state])
  }
  const { messages, state } = await runFunction(handler, null, { fields: { f: 1 }, state: 7 })
  const sent = messages.map(({ data, targets, metadata }) => [data, targets, metadata])
  assert.deepEqual(sent, [
    [{ n: 1 }, undefined, { f: 1 }],
    [{ n: 2 }, ['a'], {}],
    [null, [], {}],
  ])
  assert.deepEqual(state, [7])
  assert.deepEqual((await runFunction(() => {}, null)).messages, [])
})

test('anything that a function throws becomes an error within the limits', async () => {
  const own = { code: 'BUSY', message: 'later', fatal: false, details: { n: 1 } }
  assert.deepEqual(await errorOf(() => raise(new Retryable('BUSY', 'later', { n: 1 }))), own)
  assert.equal((await errorOf(() => raise(Object.create(null))))?.code, 'HANDLER_ERROR')
  assert.equal((await errorOf(() => raise(new Fatal('A', '😀'.repeat(2000)))))?.message, '😀'.repeat(1024))
  assert.match((await errorOf(() => raise(new Fatal('A', 'b', new Map()))))!.message, /details is an instance of Map/)
  const attachments = { file: new Uint8Array(33 << 20) }
  assert.equal((await errorOf((_, task) => task.send(1, { attachments })))?.code, 'RESULT_TOO_LARGE')
  const headers = Object.fromEntries(Array.from({ length: 400_000 }, (_, at) => [`h${at}`, '']))
  assert.equal((await errorOf((_, task) => task.send(1, { headers })))?.code, 'RESULT_TOO_LARGE')
  const { log } = await runFunction((_, task) => [1, 2, 3].forEach(() => task.log('x'.repeat(100_000))), null)
  assert.equal(log.trimEnd().length, 256 * 1024)
})

test('a printed task shows no credentials', async () => {
  const handler: Handler = (_, task) => [task.credentials?.password, `${inspect(task)}${JSON.stringify(task)}`]
  const { data } = await runFunction(handler, null, { credentials: { password: 'secret' } })
  assert.deepEqual(
    (data as string[]).map((text) => text.includes('secret')),
    [true, false],
  )
})

test('a step returns the same in its first run and in a replay, and its error is not recorded', async () => {
  let runs = 0
  const seen: unknown[] = []
  const { checkpoints } = await runFunction(async (_, task) => {
    const nothing: null = await task.step('a', () => void runs++)
    seen.push([nothing, await task.step('a', () => ({ gone: undefined }))])
    await task.step('a#2', () => 3)
    await task.step('fails', () => raise(runs++)).catch(() => {})
    await task.sleep('a', { seconds: 1, ms: 1 })
  }, null)
  assert.deepEqual(
    [runs, seen],
    [
      3,
      [
        [null, {}],
        [null, {}],
      ],
    ],
  )
  assert.deepEqual(checkpoints, { a: null, 'a#2': {}, 'a#2#2': 3, 'a#3': null })
})

test('a sleep waits for running steps, lets none begin, and cannot be caught', async () => {
  const events: string[] = []
  const { sleeps } = await runFunction(async (_, task) => {
    const step = (name: string) => task.step(name, () => nextTurn().then(() => events.push(`${name} ${task.attempt}`)))
    try {
      await Promise.all([step('early'), task.sleep('one', { hours: 1 }), task.sleep('two', { days: 1 }), step('late')])
    } finally {
      events.push(`finally ${task.attempt}`)
    }
  }, null)
  assert.deepEqual(events, ['early 1', 'late 3', 'finally 3'])
  assert.deepEqual(sleeps, [
    { name: 'one', ms: 3_600_000 },
    { name: 'two', ms: 86_400_000 },
  ])
})

test('a step that still runs is saved although its function has failed', async () => {
  const { error, checkpoints } = await runFunction((_, task) => {
    return Promise.all([task.step('slow', () => nextTurn(1)), task.step('fails', () => raise(new Error('no')))])
  }, null)
  assert.deepEqual([error?.message, checkpoints], ['no', { slow: 1 }])
})

test('a step may fail while the function still awaits another one', async () => {
  const { error, checkpoints } = await runFunction(async (_, task) => {
    const charge = task.step('charge', () => nextTurn().then(() => nextTurn(1)))
    const mail = task.step('mail', () => raise(new Error('no')))
    await charge
    await mail
  }, null)
  assert.deepEqual([error?.message, checkpoints], ['no', { charge: 1 }])
})

test('a function that returns without taking the error of a step fails with it', async () => {
  const handler: Handler = async (isTaken, task) => {
    const mail = task.step('mail', () => raise(new Error('no')))
    await task.step('charge', () => nextTurn(1))
    try {
      if (isTaken) await mail
    } catch {
      return 'caught'
    }
  }
  assert.equal((await runFunction(handler, false)).error?.message, 'no')
  assert.equal((await runFunction(handler, true)).data, 'caught')
  assert.match((await errorOf((_, task) => void task.step('', () => 1)))?.message ?? '', /name "" is invalid/)
})

test('a retried step sleeps longer each time, keeps its key, and passes on its last error', async () => {
  const keys: string[] = []
  const { error, sleeps, log } = await runFunction((_, task) => {
    const { step } = task.retry({ attempts: 4, factor: 3, maxDelay: { seconds: 5 } })
    return step('ship', ({ idempotencyKey }) => raise(new Error(`failure ${keys.push(idempotencyKey)}`)))
  }, null)
  assert.deepEqual(
    sleeps,
    [1000, 3000, 5000].map((ms, i) => ({ name: `ship (retry ${i + 1})`, ms })),
  )
  assert.deepEqual([error?.message, new Set(keys).size], ['failure 4', 1])
  assert.match(log, /try 3 of the step "ship" has failed: failure 3/)
  const fatal = await runFunction((_, task) => task.retry().step('a', () => raise(new Fatal('NO', 'no'))), null)
  assert.deepEqual([fatal.error?.code, fatal.sleeps], ['NO', []])
})

test('a wrong use of steps fails for good', async () => {
  const never = () => assert.fail('the step has run')
  const uses: [Handler, string][] = [
    [(_, task) => task.step('', never), 'CHECKPOINT_REJECTED'],
    [(_, task) => task.step('a\n', never), 'CHECKPOINT_REJECTED'],
    [(_, task) => task.step('Ann😀'.slice(0, 4), never), 'CHECKPOINT_REJECTED'],
    [(_, task) => task.step('a (retry 1)', never), 'CHECKPOINT_REJECTED'],
    [(_, task) => task.retry().step('x'.repeat(250), never), 'CHECKPOINT_REJECTED'],
    [(_, task) => task.step('a', () => 'x'.repeat(4 << 20)), 'CHECKPOINT_REJECTED'],
    [(_, task) => Promise.all(Array.from({ length: 1001 }, () => task.step('a', () => 1))), 'CHECKPOINT_REJECTED'],
    [(_, task) => task.step('a', () => new Date()).catch(() => 'caught'), 'NOT_JSON'],
    [(_, task) => task.step('a', () => nextTurn().then(() => task.sleep('b', { ms: 1 }))), 'CHECKPOINT_NESTED'],
    [(_, task) => task.sleep('a', { days: 31 }), 'INVALID_PAUSE'],
    // @ts-expect-error A duration has a unit.
    [(_, task) => task.sleep('a', 1000), 'INVALID_PAUSE'],
    [(_, task) => task.retry({ attempts: 0 }), 'INVALID_RETRY'],
  ]
  for (const [handler, code] of uses) {
    const error = await errorOf(handler)
    assert.deepEqual([error?.code, error?.fatal], [code, true], String(handler))
  }
})

test('inside a step, the task has the key of the step', async () => {
  const { data } = await runFunction(async (_, task) => {
    return [await task.step('a', () => nextTurn().then(() => task.idempotencyKey)), task.idempotencyKey]
  }, null)
  assert.deepEqual(data, ['test:ca978112ca1bbdca', 'test'])
})

test('a function that returns before its steps can run fails', async () => {
  const uses: Handler[] = [(_, task) => void task.step('a', () => 1), (_, task) => void task.sleep('a', { days: 1 })]
  for (const handler of uses) assert.match((await errorOf(handler))?.message ?? '', /"a".*await/, String(handler))
})

test('a step that fails after the return fails the task, unless the function gave it up after an error', async () => {
  const late = () => nextTurn().then(() => raise(new Error('late')))
  const early = () => raise(new Error('early'))
  for (const attempts of [1, 2]) {
    const forgets: Handler = async (hasCaught, task) => {
      if (hasCaught) await task.step('optional', early).catch(() => {})
      task
        .retry({ attempts })
        .step('ship', late)
        .catch(() => {})
      await task.step('other', () => 1)
    }
    for (const hasCaught of [false, true]) {
      const { error, log } = await runFunction(forgets, hasCaught)
      assert.match(error?.message ?? '', /"ship".*await/)
      assert.match(log, /late/)
    }
    const givesUp: Handler = (_, task) =>
      Promise.all([task.retry({ attempts }).step('ship', late), task.step('other', early)]).catch(() => 'caught')
    assert.equal((await runFunction(givesUp, null)).data, 'caught')
  }
})

test('parallel retries share the longest pause, and each try counts', async () => {
  const tries: number[] = []
  const { sleeps } = await runFunction(async (_, task) => {
    const fail = (n: number) => raise(new Error(`try ${tries.push(n)}`))
    const step = (n: number) => task.retry({ attempts: 2, delay: { seconds: n } }).step(`${n}`, () => fail(n))
    await Promise.allSettled([1, 3, 2].map(step))
  }, null)
  assert.deepEqual([tries.join(''), sleeps], ['132132', [{ name: '1 (retry 1)', ms: 3000 }]])
})
