import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { type FlowGraph, isSameShape, readGraph } from './graph'
import { NODE_HEIGHT, NODE_WIDTH, edgeLabel, layout, smooth } from './layout'
import { walk } from './walk'

function graph(edges: string, nodes = [...new Set(edges.replace(/!/g, '').split(/[\s>]+/))]): FlowGraph {
  return readGraph({
    graph: {
      nodes: nodes.map((id) => ({ id, componentId: 'c', function: 'f' })),
      edges: edges.split(/\s+/).map((edge) => {
        const [source, target] = edge.replace('!', '').split('>')
        return { source, target, on: edge.includes('!') ? 'error' : 'success' }
      }),
    },
  })
}

it('a graph that somebody is typing has no edges to unknown nodes', () => {
  const half = readGraph({
    graph: { nodes: [{ id: 'a' }, null, { id: 'a' }, {}], edges: [{ source: 'a', target: 'x' }, 7] },
  })
  expect(half.nodes.map((node) => node.key)).toEqual(['a', 'a#2', '#3'])
  expect(half.edges).toEqual([])
  expect(readGraph('text')).toEqual({ nodes: [], edges: [] })
})

it('the ids of nodes do not change their places', () => {
  const places = (edges: string) => [...layout(graph(edges)).nodes.values()]
  expect(places('constructor>toString toString>__proto__')).toEqual(places('a>b b>c'))
})

it('a graph is laid out anew only if its shape has changed', () => {
  const [one, other] = [graph('a>b b>c'), graph('a>b b>c')]
  other.nodes[0].function = 'another'
  expect(isSameShape(one, other)).toBe(true)
  expect(isSameShape(one, graph('a>b a>c'))).toBe(false)
})

it('nodes never overlap, and edges lead down', () => {
  const diamond = graph(
    'fetch>split split>archive split>stock stock>price stock!>backorder price>push price>greet push>report backorder>report',
  )
  const { nodes, edges } = layout(diamond)
  const places = [...nodes.values()]
  for (const [index, a] of places.entries()) {
    for (const b of places.slice(index + 1)) {
      expect(Math.abs(a.x - b.x) >= NODE_WIDTH || Math.abs(a.y - b.y) >= NODE_HEIGHT).toBe(true)
    }
  }
  expect([...edges.values()].every((edge) => !edge.back && !edge.path.includes('NaN'))).toBe(true)
})

it('edges of a cycle lead up and get an arrow', () => {
  const { edges } = layout(graph('a>b b>c c>a c>c'))
  expect([...edges.values()].map((edge) => edge.back)).toEqual([false, false, true, true])
})

it('an empty graph has no size', () => {
  expect(layout({ nodes: [], edges: [] })).toMatchObject({ width: 0, height: 0 })
})

it('long conditions are cut', () => {
  expect(edgeLabel({ on: 'success', condition: 'total > 500' })).toBe('total > 500')
  expect(edgeLabel({ on: 'error', condition: '' })).toBe('on error')
  expect(edgeLabel({ on: 'success', condition: 'a'.repeat(99) })).toHaveLength(26)
})

it('a line never leaves the range of its points', () => {
  const numbers = smooth([
    { x: 0, y: 0 },
    { x: 100, y: 50 },
    { x: 100, y: 100 },
    { x: 20, y: 150 },
  ])
    .match(/-?[\d.]+/g)
    ?.map(Number)
  expect(numbers?.filter((_, index) => index % 2 === 0).every((x) => x >= 0 && x <= 100)).toBe(true)
})

it('arrows move along the edges', () => {
  const flow = graph('a>b a>c b>d')
  const places = layout(flow)
  expect(walk(flow, places, undefined, 'down')).toBe('a')
  const below = walk(flow, places, 'a', 'down')
  expect(['b', 'c']).toContain(below)
  expect(walk(flow, places, 'd', 'up')).toBe('b')
  expect(walk(flow, places, 'd', 'down')).toBe('d')
  const aside = walk(flow, places, 'b', 'right') === 'c' ? 'right' : 'left'
  expect(walk(flow, places, 'b', aside)).toBe('c')
})

it('every flow of the Open Integration Hub can be drawn', () => {
  for (const file of [
    'index',
    'mix',
    'logic-gateway-flows',
    'test-component-flow',
    'rebound-test',
    'load-test-sample',
  ]) {
    const text = readFileSync(new URL(`../../../../tests/data/oih-flows/${file}.json`, import.meta.url), 'utf8')
    for (const document of [JSON.parse(text)].flat() as { graph: { nodes: unknown[]; edges?: unknown[] } }[]) {
      const read = readGraph(document)
      expect(read.nodes).toHaveLength(document.graph.nodes.length)
      expect(layout(read).edges.size).toBe(read.edges.length)
    }
  }
})
