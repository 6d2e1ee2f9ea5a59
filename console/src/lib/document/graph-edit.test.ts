import { expect, it } from 'vitest'
import {
  addNode,
  changeEdge,
  changeNode,
  copyNodes,
  pasteNodes,
  removeNodes,
  renameNode,
  switchWait,
} from './graph-edit'
import { readGraph } from '../graph/graph'
import { readText } from './flow-text'
import { placeOf } from './places'
import { targetOf } from '../graph/target'
import { differences } from './difference'

const FLOW = `name: orders
graph:
  nodes:
    - {id: fetch, componentId: shop, function: getOrders}
    - {id: price, componentId: transform, function: jsonata}   # net
    - {id: push, componentId: crm, function: upsert}
  edges:
    - {source: fetch, target: price, config: {condition: total > 5}}
    - {source: price, target: push}
`

function graphOf(text: string) {
  return readGraph(readText(text).value)
}

function edges(text: string): string[] {
  return graphOf(text).edges.map((edge) => `${edge.source} ${edge.target} ${edge.on} ${edge.condition}`.trim())
}

it('a node between two others joins them when it is removed', () => {
  const text = removeNodes(FLOW, graphOf(FLOW), new Set(['price']))
  expect(edges(text)).toEqual(['fetch push success total > 5'])
  expect(text).not.toContain('net')
})

it('the edge that replaces a node has the conditions of both of its edges', () => {
  const flow = FLOW.replace('target: push}', 'target: push, config: {condition: paid or free}}')
  const text = removeNodes(flow, graphOf(flow), new Set(['price']))
  expect(edges(text)).toEqual(['fetch push success (total > 5) and (paid or free)'])
})

it('a node that is added to an edge takes its place', () => {
  const graph = graphOf(FLOW)
  const { text, id } = addNode(FLOW, graph, { componentId: 'transform', function: 'jsonata' }, { edge: graph.edges[0] })
  expect(id).toBe('transform')
  expect(edges(text)).toEqual(['fetch transform success total > 5', 'price push success', 'transform price success'])
  expect(text).toContain('# net')
})

it('a new node gets an id that is free', () => {
  const graph = graphOf(FLOW)
  expect(addNode(FLOW, graph, { componentId: 'crm', function: 'push' }, { after: 'push' }).id).toBe('push-2')
})

it('edges follow a node to its new id', () => {
  const graph = graphOf(FLOW)
  const text = renameNode(FLOW, graph, graph.nodes[1], 'net: price')
  expect(edges(text)).toEqual(['fetch net: price success total > 5', 'net: price push success'])
})

it('an empty condition disappears with its map', () => {
  const text = changeEdge(FLOW, graphOf(FLOW).edges[0], { condition: ' ', on: 'error' })
  expect(text).toContain('- {source: fetch, target: price, on: error}\n')
})

it('copied nodes can be pasted beside their originals', () => {
  const graph = graphOf(FLOW)
  const copy = copyNodes(FLOW, graph, new Set(['price', 'push']))
  expect(copy).toBe(`nodes:
  - {id: price, componentId: transform, function: jsonata}
  - {id: push, componentId: crm, function: upsert}
edges:
  - {source: price, target: push}
`)
  const pasted = pasteNodes(FLOW, graph, copy)
  expect(pasted?.ids).toEqual(['price-2', 'push-2'])
  expect(edges(pasted?.text ?? '')).toContain('price-2 push-2 success')
  expect(pasteNodes(FLOW, graph, 'just a text')).toBeUndefined()
  expect(pasteNodes(FLOW, graph, FLOW)?.ids).toHaveLength(3)
})

it('a pointer leads to its place in the text and on the canvas', () => {
  const source = readText(FLOW)
  const at = (pointer: string) => {
    const { from, to } = placeOf(source, pointer)
    return FLOW.slice(from, to)
  }
  expect(at('/graph/nodes/1/function')).toBe('jsonata')
  expect(at('/graph/nodes/1')).toBe('{id: price, componentId: transform, function: jsonata}')
  expect(at('/graph/nodes/1/retry/maxAttempts')).toBe('{id: price, componentId: transform, function: jsonata}')
  expect(at('/graph')).toBe('graph')
  expect(at('')).toBe('name: orders')
  expect(targetOf(graphOf(FLOW), '/graph/edges/0/config/condition')).toEqual({
    kind: 'edge',
    key: 'edge 0',
    path: ['config', 'condition'],
  })
  expect(targetOf(graphOf(FLOW), '/trigger/schedule')).toEqual({ kind: 'flow', path: ['trigger', 'schedule'] })
})

it('differences name what was added, removed and changed', () => {
  const graph = graphOf(FLOW)
  const text = renameNode(FLOW, graph, graph.nodes[2], 'send')
    .replace('getOrders', 'listOrders')
    .replace('name: orders', 'name: o')
  const found = differences(readText(FLOW).value, readText(text).value)
  expect(found.map(({ kind, part, name }) => `${kind} ${part} ${name}`)).toEqual([
    'changed node fetch',
    'added node send',
    'removed node push',
    'added edge price → send',
    'removed edge price → push',
    'changed flow name',
  ])
  expect(found[0].members).toEqual([{ path: 'function', before: '"getOrders"', after: '"listOrders"' }])
})

it('keeps the signal and the key when another member of `waitFor` changes', () => {
  const waitFor = { signal: 'paid', key: '{% order %}' }
  const text = `graph:\n  nodes:\n    - {id: a, waitFor: ${JSON.stringify(waitFor)}}\n`
  const [node] = readGraph(readText(text).value).nodes
  const longer = changeNode(text, node, ['waitFor', 'within'], '3d')
  expect(readText(longer).value).toEqual({ graph: { nodes: [{ id: 'a', waitFor: { ...waitFor, within: '3d' } }] } })
  expect(readText(changeNode(longer, node, ['waitFor', 'within'], undefined)).value).toEqual(readText(text).value)
})

it('restores the form, the roles and the signal when the kind of the answer is switched back', () => {
  const approval = { form: { amount: 'number' }, from: [{ role: 'finance' }], within: '3d' }
  const signal = switchWait(approval, 'signal', {})
  expect(signal.wait).toStrictEqual({ signal: 'done', within: '3d' })

  const paid = { signal: 'paid', key: '{% order %}', within: '3d' }
  const json = switchWait(paid, 'json', signal.aside)
  expect(json.wait).toStrictEqual({ from: approval.from, within: '3d' })
  const form = switchWait(json.wait, 'form', json.aside)
  expect(form.wait).toStrictEqual(approval)

  const withoutRoles = { form: approval.form, within: '3d' }
  const again = switchWait(withoutRoles, 'signal', form.aside)
  expect(again.wait).toStrictEqual(paid)
  expect(switchWait(again.wait, 'form', again.aside).wait).toStrictEqual(withoutRoles)
})
