import { create } from '@bufbuild/protobuf'
import { Code, ConnectError, createRouterTransport } from '@connectrpc/connect'
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { ErrorInfoSchema } from '../../api/generated/google/rpc/error_details_pb'
import { type Flow, FlowSchema, FlowService, Severity } from '../../api/generated/tidemill/v1/flow_pb'
import type { Draft } from './draft.svelte'

// Loading the client takes long on a busy machine.
vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

const ORDERS = `name: orders   # unique
graph:
  nodes:
    - {id: a, componentId: log, function: write}
  edges: []
`

/** The flow as the server stores it. */
let stored: Flow
/** Why the server rejects a draft. */
let rejection: ConnectError | undefined
let kept: Map<string, string>

async function open(): Promise<Draft> {
  const { Draft } = await import('./draft.svelte')
  const draft = new Draft()
  draft.receive(stored)
  return draft
}

/** Somebody else changes the draft. */
function changeElsewhere(change: (text: string) => string): void {
  const revision = stored.draftRevision + 1n
  stored = create(FlowSchema, { ...stored, source: change(stored.source), draftRevision: revision })
}

beforeEach(async () => {
  vi.useFakeTimers()
  kept = new Map()
  const storage = {
    getItem: (key: string) => kept.get(key) ?? null,
    setItem: (key: string, value: string) => kept.set(key, value),
    removeItem: (key: string) => kept.delete(key),
  }
  vi.stubGlobal('location', new URL('http://console.test/console/'))
  vi.stubGlobal('window', globalThis)
  vi.stubGlobal('localStorage', storage)
  rejection = undefined
  stored = create(FlowSchema, { id: 'flw_1', name: 'orders', draftRevision: 4n, source: ORDERS })
  const { useTransport } = await import('../../api/client')
  useTransport(
    createRouterTransport((router) =>
      router.service(FlowService, {
        getFlow: () => ({ flow: stored }),
        validateFlow: ({ document }) => {
          const problem = {
            pointer: '/name',
            code: 'missing',
            message: 'a flow needs a name',
            severity: Severity.ERROR,
          }
          return { problems: document.includes('name:') ? [] : [problem] }
        },
        applyFlow: ({ document, expectedRevision }) => {
          if (rejection) throw rejection
          if (!document.includes('name:')) throw new ConnectError('a flow needs a name', Code.InvalidArgument)
          if (expectedRevision !== stored.draftRevision) {
            const info = { desc: ErrorInfoSchema, value: { reason: 'TM0112', domain: 'tidemill' } }
            throw new ConnectError('another revision', Code.FailedPrecondition, undefined, [info])
          }
          changeElsewhere(() => document)
          return { flow: stored, changed: true }
        },
      }),
    ),
  )
})

afterEach(() => {
  vi.useRealTimers()
  vi.unstubAllGlobals()
})

it('draft is saved after a second of quiet', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('log', 'mail'))
  await vi.advanceTimersByTimeAsync(900)
  expect(stored.source).toBe(ORDERS)
  expect([...kept.keys()]).toEqual(['tidemill-draft  flw_1'])
  await vi.advanceTimersByTimeAsync(500)
  expect(stored.source).toContain('componentId: mail')
  expect([draft.saving, kept.size]).toEqual(['saved', 0])
})

it('draft with problems stays in the browser until they are mended', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('name:', 'nmae:'))
  await vi.advanceTimersByTimeAsync(5000)
  expect([draft.saving, draft.problems.length, stored.source]).toEqual(['invalid', 1, ORDERS])
  const next = await open()
  expect(next.text).toContain('nmae:')
  next.undo()
  next.change(ORDERS.replace('unique', 'by team sales'))
  await vi.advanceTimersByTimeAsync(5000)
  expect([next.saving, stored.source]).toEqual(['saved', next.text])
})

it('draft is saved later if the server does not answer', async () => {
  const draft = await open()
  rejection = new ConnectError('no leader', Code.Unavailable)
  draft.change(ORDERS.replace('log', 'mail'))
  await vi.advanceTimersByTimeAsync(20_000)
  expect(draft.saving).toBe('lost')
  rejection = undefined
  await vi.advanceTimersByTimeAsync(10_000)
  expect([draft.saving, stored.source]).toEqual(['saved', draft.text])
})

it('saved draft stays in its environment', async () => {
  const deployments = [
    { environment: 'default', id: 'flw_1', version: 1 },
    { environment: 'staging', id: 'flw_2', version: 2 },
  ]
  stored = create(FlowSchema, { name: 'orders', id: 'flw_1', draftRevision: 4n, source: ORDERS, deployments })
  const { Draft } = await import('./draft.svelte')
  const draft = new Draft()
  draft.receive({ ...stored, id: 'flw_2', name: 'orders@staging', environment: 'staging' })
  draft.change(ORDERS.replace('log', 'mail'))
  expect([...kept.keys()]).toEqual([expect.stringMatching(/flw_1$/)])
  await vi.advanceTimersByTimeAsync(5000)
  expect(draft.flow).toMatchObject({ id: 'flw_2', name: 'orders@staging', activeVersion: 2, draftRevision: 5n })
})

it('change of somebody else appears if nothing here is unsaved', async () => {
  const draft = await open()
  changeElsewhere((text) => text.replace('log', 'mail'))
  draft.receive(stored)
  expect(draft.text).toContain('componentId: mail')
})

it('two people keep both of their changes', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('id: a', 'id: b'))
  changeElsewhere((text) => text.replace('log', 'mail'))
  await vi.advanceTimersByTimeAsync(5000)
  expect([draft.saving, draft.text.includes('id: b')]).toEqual(['conflict', true])
  expect(stored.source).not.toContain('id: b')
  draft.settle(draft.text)
  await vi.advanceTimersByTimeAsync(5000)
  expect([draft.saving, stored.source]).toEqual(['saved', draft.text])
})

it('same change of two people is no conflict', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('log', 'mail'))
  changeElsewhere((text) => text.replace('log', 'mail'))
  await vi.advanceTimersByTimeAsync(5000)
  expect(draft.saving).toBe('saved')
})

it('undo takes back what others have not seen, and saves it', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('log', 'mail'))
  await vi.advanceTimersByTimeAsync(5000)
  draft.undo()
  expect([draft.text, draft.canRedo]).toEqual([ORDERS, true])
  await vi.advanceTimersByTimeAsync(5000)
  expect(stored.source).toBe(ORDERS)
})

it('takes no text from a reader, and drops what she has typed before', async () => {
  const { Draft } = await import('./draft.svelte')
  const before = await open()
  before.change(`${ORDERS}# old\n`)
  vi.clearAllTimers()
  const reader = new Draft(() => false)
  reader.receive(stored)
  reader.change(`${ORDERS}# new\n`)
  expect(reader.text).toBe(ORDERS)
  expect((await open()).text).toBe(ORDERS)
})

it('shows the stored text again when the permission is gone', async () => {
  const draft = await open()
  rejection = new ConnectError('ada lacks flows.write', Code.PermissionDenied)
  draft.change(`${ORDERS}# new\n`)
  expect(await draft.flush()).toBe(false)
  expect([draft.saving, draft.text, kept.size]).toEqual(['refused', ORDERS, 0])
})

it('is not saved while a field is not JSON', async () => {
  const draft = await open()
  draft.change(`${ORDERS}# new\n`)
  draft.hold('a', 'Body', '{order: 1}')
  expect(await draft.flush()).toBe(false)
  expect([draft.reason, stored.source]).toEqual(['Body of a is not JSON yet.', ORDERS])
  expect((await open()).unfinished).toEqual([{ node: 'a', label: 'Body', text: '{order: 1}' }])
  draft.hold('a', 'Body', undefined)
  expect(await draft.flush()).toBe(true)
})

it('conflict survives a reload when the text changes before it is settled', async () => {
  const before = await open()
  before.change(ORDERS.replace('id: a', 'id: b'))
  vi.clearAllTimers()
  changeElsewhere((text) => text.replace('log', 'mail'))
  const draft = await open()
  expect(draft.saving).toBe('conflict')
  draft.change(ORDERS.replace('id: a', 'id: c'))
  const reloaded = await open()
  await vi.advanceTimersByTimeAsync(5000)
  expect([reloaded.saving, stored.source]).toEqual(['conflict', ORDERS.replace('log', 'mail')])
  reloaded.settle(reloaded.text)
  vi.clearAllTimers()
  expect((await open()).saving).toBe('waiting')
})

it.each([
  ORDERS.replace('orders', 'sales'),
  `${ORDERS.replace('orders', 'sales')}---\n`,
  '[{"name": "sales", "graph": {"nodes": []}}] # name:',
])('published flow is not renamed by its text: %j', async (text) => {
  stored.latestVersion = 1
  const draft = await open()
  draft.change(text)
  await vi.advanceTimersByTimeAsync(5000)
  expect([await draft.flush(), stored.source, draft.hasErrors]).toEqual([false, ORDERS, true])
  expect(draft.problems).toMatchObject([{ pointer: '/name', message: expect.stringContaining('Rename…') }])
  draft.change(`${ORDERS}# new\n`)
  expect([await draft.flush(), draft.problems]).toEqual([true, []])
})

it('unpublished flow is renamed by its text', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('orders', 'sales'))
  expect([await draft.flush(), stored.source]).toEqual([true, draft.text])
})

it('version with an older name becomes the draft under the present name', async () => {
  stored = create(FlowSchema, { ...stored, name: 'orders@staging', environment: 'staging', latestVersion: 2 })
  const draft = await open()
  draft.changeExceptName(ORDERS.replace('orders', 'sales').replace('log', 'mail'))
  expect([await draft.flush(), stored.source]).toEqual([true, ORDERS.replace('log', 'mail')])
})

it('review gives no revision of somebody else until the person asks to see it', async () => {
  const { Review } = await import('./review.svelte')
  const draft = await open()
  const review = new Review(draft)
  changeElsewhere((text) => text.replace('log', 'mail'))
  draft.receive(stored)
  await expect(review.revision()).rejects.toThrow('Somebody else has changed the draft')
  expect(review.isOutdated).toBe(true)
  review.renew()
  expect([review.isOutdated, await review.revision()]).toEqual([false, 5n])
})

it('review includes the own change that is saved while it is open', async () => {
  const { Review } = await import('./review.svelte')
  const draft = await open()
  draft.change(ORDERS.replace('log', 'mail'))
  const review = new Review(draft)
  expect(await review.revision()).toBe(5n)
  draft.receive(stored)
  expect(review.isOutdated).toBe(false)
})

it('draft with a hidden line break is never taken for the same change', async () => {
  const draft = await open()
  draft.change(ORDERS.replace('log', 'mail'))
  changeElsewhere(() => `${draft.text}# old: \u0085timeout: 1s\n`)
  await vi.advanceTimersByTimeAsync(5000)
  expect(draft.saving).toBe('conflict')
})

it('draws the flow that the server has read, if the console reads another one', async () => {
  const graph = (id: string) => `{nodes: [{id: ${id}, componentId: log, function: write}]}`
  stored.source = `name: orders\nlabels: {x: &k <<}\n!!merge flowSettings: {graph: ${graph('shown')}}\n*k : {graph: ${graph('runs')}}\n`
  stored.document = JSON.stringify({
    name: 'orders',
    graph: { nodes: [{ id: 'runs', componentId: 'log', function: 'write' }], edges: [] },
  })
  const draft = await open()
  expect([draft.graph.nodes.map(({ id }) => id), draft.isMisread, draft.saving]).toEqual([['runs'], true, 'saved'])
})

/** Somebody else replaces the edges of the draft. */
function receiveEdges(draft: Draft, ...edges: string[]): void {
  const nodes = ['a', 'b', 'c'].map((id) => `{id: ${id}, componentId: log, function: write}`)
  changeElsewhere(() => `name: orders\ngraph:\n  nodes: [${nodes.join(', ')}]\n  edges: [${edges.join(', ')}]\n`)
  draft.receive(stored)
}

it('edge keeps its key when somebody else inserts an edge before it', async () => {
  const draft = await open()
  receiveEdges(draft, '{source: b, target: c}')
  const [{ key }] = draft.graph.edges
  receiveEdges(draft, '{source: a, target: b}', '{source: b, target: c, on: error, config: {condition: x}}')
  expect(draft.graph.edges.find((edge) => edge.key === key)).toMatchObject({ source: 'b', target: 'c', index: 1 })
})

it('key of a removed edge does not pass to a parallel one', async () => {
  const draft = await open()
  receiveEdges(draft, '{source: a, target: b}', '{source: a, target: b, on: error}')
  const [removed, other] = draft.graph.edges
  expect(removed.key).not.toBe(other.key)
  receiveEdges(draft, '{source: a, target: b, on: error}')
  expect(draft.graph.edges[0].key).not.toBe(removed.key)
})
