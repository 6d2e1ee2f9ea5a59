import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { rootCertificates } from 'node:tls'
import { Code, ConnectError } from '@connectrpc/connect'
import { Client, ClientError } from 'tidemill'
import { ErrorInfoSchema, RetryInfoSchema } from '#generated/google/rpc/error_details_pb.js'
import { ClusterService } from '#generated/tidemill/v1/cluster_pb.js'
import { ExecutionService, ExecutionState } from '#generated/tidemill/v1/execution_pb.js'
import { serve, until } from './node.js'

const { startExecution, waitExecution } = ExecutionService.method
/** Nothing listens there. */
const NOWHERE = '127.0.0.1:1'

function folder(t: TestContext): string {
  const path = mkdtempSync(join(tmpdir(), 'tidemill-'))
  t.after(() => rmSync(path, { recursive: true }))
  return path
}

test('a start keeps its request id over a dead node, a broken connection and an overload', async (t) => {
  const ids: string[] = []
  const node = await serve(t, (router) =>
    router.rpc(startExecution, ({ requestId }) => {
      if (ids.push(requestId) === 1) node.cut()
      const details = [{ desc: RetryInfoSchema, value: { retryDelay: { nanos: 1e6 } } }]
      if (ids.length === 2) throw new ConnectError('busy', Code.ResourceExhausted, undefined, details)
      return { executionId: 'exe_1' }
    }),
  )
  assert.equal((await new Client(`${NOWHERE},${node.endpoint}`).start('orders')).id, 'exe_1')
  assert.match(ids[0]!, /^req_[0-9a-f]{32}$/)
  assert.deepEqual(ids, [ids[0], ids[0], ids[0]])
})

test('a member on a loopback address is used only if the cluster was reached at its own address', async (t) => {
  const local = await serve(t, (router) => router.rpc(startExecution, () => ({ executionId: 'exe_local' })))
  let [reported, isAsked, isBusy] = ['', false, false]
  const seed = await serve(t, (router) => {
    router.rpc(ClusterService.method.getStatus, () => {
      isAsked = true
      return { members: [{ grpc: local.endpoint }, { grpc: reported }] }
    })
    router.rpc(startExecution, () => {
      if (!isBusy) return { executionId: 'exe_seed' }
      isBusy = false
      throw new ConnectError('busy', Code.Unavailable)
    })
  })
  const byName = (endpoint: string) => endpoint.replace('127.0.0.1', 'localhost')
  for (const [dialled, member, expected] of [
    // As through a tunnel: no member has the address that the client has dialled.
    [seed.endpoint, byName(local.endpoint), 'exe_seed'],
    [seed.endpoint, seed.endpoint, 'exe_local'],
    [seed.endpoint, byName(seed.endpoint), 'exe_local'],
    [byName(seed.endpoint), seed.endpoint, 'exe_local'],
  ] as const) {
    reported = member
    isAsked = false
    const client = new Client(dialled)
    await client.start('orders')
    await until(() => isAsked)
    // The answer with the members was sent before the answer to this call.
    await client.start('orders')
    isBusy = true
    assert.equal((await client.start('orders')).id, expected, `${dialled} reports ${member}`)
  }
})

test('a part of a result is no result', async (t) => {
  const answer = { ended: true, execution: { state: ExecutionState.SUCCEEDED }, outputTruncated: true }
  const node = await serve(t, (router) => router.rpc(waitExecution, () => answer))
  await assert.rejects(new Client(node.endpoint).execution('exe_1').result(), { code: 'OUTPUT_TOO_LARGE' })
})

test('a start is unknown if an attempt got no answer, and unreachable if none was sent', async (t) => {
  let calls = 0
  let code = Code.PermissionDenied
  const node = await serve(t, (router) =>
    router.rpc(startExecution, () => {
      if (++calls === 1) node.cut()
      throw new ConnectError('no', code)
    }),
  )
  const client = new Client(node.endpoint)
  await assert.rejects(client.start('orders', {}, { requestId: 'mine' }), { kind: 'unknown', requestId: 'mine' })
  await assert.rejects(client.start('orders'), { kind: 'not_allowed' })
  for (code of [Code.NotFound, Code.Unimplemented, Code.ResourceExhausted]) {
    calls = 0
    await assert.rejects(client.start('orders'), { kind: 'unknown' })
  }
  await assert.rejects(new Client({ endpoints: NOWHERE, timeoutMs: 100 }).start('orders'), { kind: 'unreachable' })
})

test('UNAVAILABLE is a refusal only if a node says it', async (t) => {
  const details = [{ desc: ErrorInfoSchema, value: { reason: 'TM0201', domain: 'tidemill' } }]
  let calls = 0
  const node = await serve(t, (router) =>
    router.rpc(startExecution, () => {
      if (++calls % 2 === 0) throw new ConnectError('no', Code.PermissionDenied)
      throw new ConnectError('down', Code.Unavailable, undefined, calls === 1 ? details : [])
    }),
  )
  const client = new Client(node.endpoint)
  await assert.rejects(client.start('orders'), { kind: 'not_allowed' })
  await assert.rejects(client.start('orders'), { kind: 'unknown' })
})

test('the file of a token is read again when the server rejects the token', async (t) => {
  const tokenFile = join(folder(t), 'token')
  const seen: unknown[] = []
  const node = await serve(t, (router) =>
    router.rpc(startExecution, (_, { requestHeader }) => {
      seen.push(requestHeader.get('authorization'))
      if (seen.at(-1) !== 'Bearer new') throw new ConnectError('who?', Code.Unauthenticated)
      return {}
    }),
  )
  writeFileSync(tokenFile, 'old\n')
  const client = new Client({ endpoints: node.endpoint, tokenFile })
  await assert.rejects(client.start('orders'), { kind: 'not_signed_in' })
  writeFileSync(tokenFile, 'new\n')
  await client.start('orders')
  assert.deepEqual(seen, ['Bearer old', 'Bearer old', 'Bearer old', 'Bearer new'])
})

test('a token goes to no other machine without TLS, and into no error', () => {
  for (const endpoints of ['10.0.0.1:7450', 'http://127.0.0.1.example.com:7450']) {
    assert.throws(() => new Client({ endpoints, token: 'secret' }), /needs https/)
  }
  assert.throws(
    () => new Client({ token: 'se cret' }),
    (error: Error) => !error.message.includes('cret'),
  )
  for (const endpoint of ['host', 'ftp://host:1', 'host:65536', 'host:1/path']) {
    assert.throws(() => new Client(endpoint), /cannot be used/)
  }
})

test('a client trusts only its authority, and follows its file', async (t) => {
  const [key, cert] = ['key.pem', 'cert.pem'].map((name) => join(folder(t), name)) as [string, string]
  const options =
    '-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -addext subjectAltName=IP:127.0.0.1'
  execFileSync('openssl', ['req', ...options.split(' '), '-keyout', key, '-out', cert], { stdio: 'pipe' })
  const tls = { key: readFileSync(key), cert: readFileSync(cert, 'utf8') }
  const node = await serve(t, (router) => router.rpc(startExecution, () => ({ created: true })), tls)
  assert((await new Client({ endpoints: node.endpoint, ca: tls.cert }).start('orders')).created)
  const file = (process.env.TIDEMILL_CA = join(folder(t), 'ca.pem'))
  for (const [before, after] of [
    [rootCertificates[0]!, tls.cert],
    [tls.cert, ''],
  ] as const) {
    writeFileSync(file, before)
    const running = new Client(node.endpoint)
    writeFileSync(file, after)
    assert((await running.start('orders')).created)
  }
  delete process.env.TIDEMILL_CA
  const stranger = new Client({ endpoints: `https://${node.endpoint}`, timeoutMs: 1 })
  await assert.rejects(
    stranger.start('orders'),
    (error) => error instanceof ClientError && error.kind === 'unreachable',
  )
})

test('a flow gets the environment of its client, unless it is an id or names `default`', async (t) => {
  const node = await serve(t, (router) => router.rpc(startExecution, ({ flow }) => ({ executionId: flow })))
  const client = new Client({ endpoints: node.endpoint, environment: 'staging' })
  const id = `flw_${'0'.repeat(26)}`
  const sent = await Promise.all(['a', 'a@staging', 'a@default', 'a@b', id].map((flow) => client.start(flow)))
  assert.deepEqual(
    sent.map(({ id }) => id),
    ['a@staging', 'a@staging', 'a@default', 'a@b@staging', id],
  )
  assert.throws(() => new Client({ endpoints: node.endpoint, environment: '' }), /environment: lowercase/)
})
