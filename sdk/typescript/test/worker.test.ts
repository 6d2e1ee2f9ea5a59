import assert from 'node:assert/strict'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'
import { test, type TestContext } from 'node:test'
import { Code, ConnectError } from '@connectrpc/connect'
import { Worker, type Handler, type WorkerOptions } from 'tidemill'
import { ClusterService } from '#generated/tidemill/v1/cluster_pb.js'
import { CompletionStatus } from '#generated/tidemill/v1/worker_pb.js'
import { serveWorkers, until, type Stream } from './node.js'

/** Returns a function that stops the worker. */
function run(t: TestContext, options: WorkerOptions, handler: Handler) {
  const controller = new AbortController()
  const worker = new Worker({ warn: () => {}, drainTimeoutMs: 0, ...options }).function('c', 'f', handler)
  const report = worker.run({ signal: controller.signal })
  const stop = () => (controller.abort(), report)
  t.after(stop)
  return stop
}

function gate() {
  let open = () => {}
  const opened = new Promise<void>((resolve) => (open = resolve))
  return { open, opened }
}

test('a completion is sent again after RETRY and on a new stream, until it is answered', async (t) => {
  const node = await serveWorkers(t)
  let runs = 0
  const stop = run(t, { endpoints: node.endpoint }, () => ++runs)
  const first = await node.stream(0)
  first.push('a')
  await until(() => first.completions.length === 1)
  first.answer('a', CompletionStatus.RETRY)
  await until(() => first.completions.length >= 2)
  first.push('a')
  await until(() => first.completions.length >= 3)
  node.cut()
  const second = await node.stream(1)
  await until(() => second.completions.length > 0)
  second.answer('a')
  const { instance, session, firstSession, holds } = second.hello
  assert.deepEqual([instance, session, firstSession, holds], [first.hello.instance, 2n, 1n, ['a']])
  const { accepted, unanswered } = await stop()
  assert.deepEqual([runs, accepted, unanswered], [1, 1, 0])
})

test('a worker answers pings, and renews leases with their progress', async (t) => {
  const node = await serveWorkers(t)
  run(t, { endpoints: node.endpoint }, (_, task) => (task.progress('é'.repeat(600)), gate().opened))
  const stream = await node.stream(0)
  stream.send({ ping: true })
  await until(() => stream.requests.some(({ pong }) => pong))
  stream.push('a', 300)
  await until(() => stream.renewals.length >= 3)
  assert.deepEqual([stream.renewals[0]?.progress, stream.renewals[2]?.progress], ['é'.repeat(512), ''])
})

test('a worker leaves a draining node for a member that it has discovered, and keeps its task', async (t) => {
  const other = await serveWorkers(t)
  let isAsked = false
  const members = [{ grpc: 'no address' }, { grpc: other.endpoint }]
  const getStatus = () => ((isAsked = true), { members })
  const seed = await serveWorkers(t, {}, (router) => void router.service(ClusterService, { getStatus }))
  members.push({ grpc: seed.endpoint })
  const { open, opened } = gate()
  const stop = run(t, { endpoints: seed.endpoint, concurrency: 4 }, () => opened)
  const first = await seed.stream(0)
  first.push('a')
  await until(() => isAsked && first.credits === 4)
  // The answer with the members was sent before this ping.
  first.send({ ping: true })
  await until(() => first.requests.some(({ pong }) => pong))
  first.send({ draining: true })
  const second = await other.stream(0)
  assert.deepEqual(second.hello.holds, ['a'])
  await until(() => second.credits === 3 && second.renewals.length > 0)
  open()
  await until(() => second.credits === 4 && second.completions.length > 0)
  second.answer('a')
  assert.equal((await stop()).accepted, 1)
})

test('a task whose lease the server has refused is not completed', async (t) => {
  const node = await serveWorkers(t)
  const stop = run(t, { endpoints: node.endpoint }, async (_, task) => {
    // Nobody awaits this step, and its rejection must not end the process.
    void task.step('idle', ({ signal }) => once(signal, 'abort'))
    await once(task.signal, 'abort')
    return 'stopped early'
  })
  const stream = await node.stream(0)
  stream.push('a')
  await until(() => stream.credits === 16)
  stream.send({ ping: true })
  await until(() => stream.requests.some(({ pong }) => pong))
  stream.send({ lostLeases: ['a'], ping: true })
  await until(() => stream.requests.filter(({ pong }) => pong).length === 2)
  assert.equal((await stop()).lost, 1)
  assert.deepEqual(stream.completions, [])
})

test('without a connection, only the task that has heard of its expired lease is given up', async (t) => {
  const [first, second] = [await serveWorkers(t), await serveWorkers(t)]
  const { open, opened } = gate()
  const begun: string[] = []
  // The second node accepts a stream only after the lease has expired.
  const proxy = delayed(t, second.endpoint, opened)
  const stop = run(t, { endpoints: [first.endpoint, proxy] }, async (_, task) => {
    begun.push(task.id)
    if (task.id === 'listens') await once(task.signal, 'abort').then(open)
    await opened
  })
  const stream = await first.stream(0)
  stream.push('deaf', 200)
  stream.push('listens', 200)
  await until(() => begun.length === 2)
  first.close()
  const next = await second.stream(0)
  await until(() => next.completions.length > 0)
  next.answer('deaf')
  await stop()
  assert.deepEqual([next.hello.holds, next.hello.firstSession], [['deaf'], next.hello.session])
  assert.deepEqual(
    next.completions.map(({ taskId }) => taskId),
    ['deaf'],
  )
})

/**
 * Returns an address that refuses connections until `opened`, and then passes them on. If it accepted and dropped them,
 * the worker would use up numbers of sessions for hellos that no node sees.
 */
function delayed(t: TestContext, endpoint: string, opened: Promise<void>): string {
  // The node holds this port on 127.0.0.1, so no other test gets it meanwhile.
  const port = Number(endpoint.split(':')[1])
  const server = createServer((socket) => pipeline(socket, connect(port, '127.0.0.1'), socket, () => {}))
  t.after(() => void server.close())
  void opened.then(() => server.listen(port, '127.0.0.2'))
  return `127.0.0.2:${port}`
}

test('a worker takes no tasks while too many completions have no answer', async (t) => {
  const node = await serveWorkers(t)
  run(t, { endpoints: node.endpoint, concurrency: 1 }, () => 'x')
  const stream = await node.stream(0)
  const ids = ['a', 'b', 'c', 'd']
  for (const id of ids) {
    await until(() => stream.credits === 1)
    stream.push(id)
    await until(() => stream.completions.at(-1)?.taskId === id)
  }
  assert.equal(stream.credits, 0)
  for (const id of ids) stream.answer(id)
  await until(() => stream.credits === 1)
})

test('a stopping worker gives up a function that outlasts the drain time', async (t) => {
  const node = await serveWorkers(t)
  let signal: AbortSignal | undefined
  const stop = run(t, { endpoints: node.endpoint }, (_, task) => ((signal = task.signal), gate().opened))
  const stream = await node.stream(0)
  stream.push('a')
  await until(() => signal)
  assert.deepEqual([(await stop()).abandoned, signal?.aborted, stream.completions], [1, true, []])
})

/** Returns a function that moves the worker's clock past its wait for the last answers. */
function clock(t: TestContext): () => void {
  const now = performance.now.bind(performance)
  let skipped = 0
  t.mock.method(performance, 'now', () => now() + skipped)
  return () => (skipped += 11_000)
}

/** Returns when the worker has repeated its last completion, so its timer has run since the call. */
async function repeated(stream: Stream): Promise<void> {
  const count = stream.completions.length
  stream.answer(stream.completions.at(-1)!.taskId, CompletionStatus.RETRY)
  await until(() => stream.completions.length > count)
}

test('a stopping worker warns of results that the server has not confirmed', async (t) => {
  const [node, skipWait] = [await serveWorkers(t), clock(t)]
  const warnings: string[] = []
  const stop = run(t, { endpoints: node.endpoint, warn: (text) => warnings.push(text) }, () => 'x')
  const stream = await node.stream(0)
  stream.push('a')
  await until(() => stream.completions.length > 0)
  const report = stop()
  await repeated(stream)
  skipWait()
  assert.equal((await report).unanswered, 1)
  assert.equal(warnings.filter((text) => /not confirmed.* may run again: a$/.test(text)).length, 1)
})

test('a stopping worker waits for the answer to a task that has arrived after the stop', async (t) => {
  const [node, skipWait] = [await serveWorkers(t), clock(t)]
  const [begun, released] = [gate(), gate()]
  const stop = run(t, { endpoints: node.endpoint, drainTimeoutMs: 600_000 }, (_, task) => {
    return task.id === 'late' ? (begun.open(), released.opened) : 'x'
  })
  const stream = await node.stream(0)
  stream.push('a')
  await until(() => stream.completions.length > 0)
  const report = stop()
  await repeated(stream)
  stream.push('late')
  await begun.opened
  skipWait()
  await repeated(stream)
  stream.answer('a')
  released.open()
  await until(() => stream.completions.at(-1)?.taskId === 'late')
  await Promise.race([repeated(stream), report])
  stream.answer('late')
  const { accepted, unanswered } = await report
  assert.deepEqual([accepted, unanswered], [2, 0])
})

test('a checkpoint is sent until it is stored, and a rejected one fails the task past its catch', async (t) => {
  const codes = [Code.Unavailable, Code.Unknown, Code.ResourceExhausted, undefined, Code.InvalidArgument]
  const names: unknown[] = []
  const node = await serveWorkers(t, {
    saveCheckpoint({ checkpoint }) {
      const code = codes[names.push(checkpoint?.name) - 1]
      if (code) throw new ConnectError('too many', code)
      return {}
    },
  })
  const stop = run(t, { endpoints: node.endpoint }, async (_, task) => {
    await task.step('a', () => 1)
    return task.step('b', () => 2).catch(() => 'caught')
  })
  const stream = await node.stream(0)
  stream.push('a')
  const { outcome } = await until(() => stream.completions[0])
  stream.answer('a')
  await stop()
  assert.deepEqual(names, ['a', 'a', 'a', 'a', 'b'])
  assert(outcome.case === 'error')
  assert.deepEqual(
    [outcome.value.code, outcome.value.message, outcome.value.fatal],
    ['CHECKPOINT_REJECTED', 'too many', true],
  )
})

test('no further step runs after a checkpoint has found the lease lost', async (t) => {
  const node = await serveWorkers(t, { saveCheckpoint: () => ({ leaseLost: true }) })
  const ran: string[] = []
  const stop = run(t, { endpoints: node.endpoint }, async (_, task) => {
    for (const name of ['a', 'b']) await task.step(name, () => ran.push(name)).catch(() => {})
  })
  const stream = await node.stream(0)
  stream.push('a')
  await until(() => stream.renewals.length > 0)
  assert.deepEqual([(await stop()).lost, ran, stream.completions], [1, ['a'], []])
})

test('settings outside their limits are refused by name', async () => {
  const invalid = [{ concurrency: 0 }, { concurrency: 10_001 }, { leaseMs: 999 }, { name: '' }, { environment: 'A' }]
  for (const options of invalid) assert.throws(() => new Worker(options), new RegExp(Object.keys(options)[0]!))
  await assert.rejects(new Worker().run(), /no function/)
})
