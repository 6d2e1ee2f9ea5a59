// The places of nodes, edges and labels on the canvas.

import { Graph, layout as place } from '@dagrejs/dagre'
import type { FlowEdge, FlowGraph } from './graph'

export const NODE_WIDTH = 218
export const NODE_HEIGHT = 50

/** Graphs with more nodes are laid out in a simpler way, because they would take more than 1 s. */
const SIMPLE_ABOVE = 300

export interface Point {
  x: number
  y: number
}

export interface Layout {
  /** Top left corner of each node, by its key. */
  nodes: Map<string, Point>
  /** By the edge's key. */
  edges: Map<string, EdgeLayout>
  width: number
  height: number
}

export interface EdgeLayout {
  /** The line, as the `d` of an SVG path. */
  path: string
  /** Centre of the edge's label. */
  label: Point
  /** The edge leads up, against the direction of the others. It needs an arrow. */
  back: boolean
}

const BETWEEN_NODES = 35
const BETWEEN_RANKS = 46
const LABEL_HEIGHT = 22
const LABEL_CHARACTERS_MAX = 26

/** Returns the text of an edge's label; empty if it needs none. Long conditions are cut. */
export function edgeLabel(edge: Pick<FlowEdge, 'on' | 'condition'>): string {
  const condition = edge.condition.replace(/\s+/g, ' ').trim()
  const short = condition.length > LABEL_CHARACTERS_MAX ? `${condition.slice(0, LABEL_CHARACTERS_MAX - 1)}…` : condition
  if (edge.on === 'success') return short
  return short === '' ? 'on error' : `on error: ${short}`
}

/**
 * Lays out a graph from top to bottom. Takes about 0.1 s for 100 nodes and 0.7 s for 1,000.
 *
 * dagre finds a good order of the nodes, and which one depends on the order in which it gets them. For small graphs there
 * is time to try both directions and to take the calmer picture. With `previous`, nodes also stay near their places.
 */
export function layout(graph: FlowGraph, previous?: Layout): Layout {
  const first = layoutOnce(graph, false)
  if (graph.nodes.length > TRIED_TWICE_MAX) return first
  const second = layoutOnce(graph, true)
  return unrest(graph, second, previous) < unrest(graph, first, previous) ? second : first
}

const TRIED_TWICE_MAX = 100

/** Returns how far edges lead aside, how wide the picture is, and how far nodes have moved aside. */
function unrest(graph: FlowGraph, { nodes, width }: Layout, previous: Layout | undefined): number {
  let sum = width
  for (const { source, target } of graph.edges)
    sum += Math.abs((nodes.get(source)?.x ?? 0) - (nodes.get(target)?.x ?? 0))
  if (previous === undefined) return sum
  for (const [key, { x }] of nodes) sum += Math.abs(x - (previous.nodes.get(key)?.x ?? x))
  return sum
}

/** dagre uses ids as keys of objects, which have `constructor` and `__proto__` already. */
function idOf(key: string): string {
  return `:${key}`
}

function layoutOnce(graph: FlowGraph, reversed: boolean): Layout {
  const dagre = new Graph({ multigraph: true })
  const isLarge = graph.nodes.length > SIMPLE_ABOVE
  const ranker = isLarge ? 'tight-tree' : 'network-simplex'
  dagre.setGraph({ rankdir: 'TB', nodesep: BETWEEN_NODES, edgesep: 24, ranksep: BETWEEN_RANKS, ranker })
  dagre.setDefaultEdgeLabel(() => ({}))
  const [nodesInOrder, edgesInOrder] = reversed
    ? [graph.nodes.toReversed(), graph.edges.toReversed()]
    : [graph.nodes, graph.edges]
  for (const node of nodesInOrder) dagre.setNode(idOf(node.key), { width: NODE_WIDTH, height: NODE_HEIGHT })
  for (const edge of edgesInOrder) {
    if (edge.source === edge.target) continue
    const label = edgeLabel(edge)
    // Room for the label, and behind it for the number of messages.
    const size = label === '' ? {} : { width: label.length * 7 + 36, height: LABEL_HEIGHT, labelpos: 'c' }
    // The usual path is drawn straight rather than that of errors.
    dagre.setEdge(idOf(edge.source), idOf(edge.target), { ...size, weight: edge.on === 'error' ? 1 : 3 }, edge.key)
  }
  // For 1,000 nodes, this takes 0.7 s instead of 1.1 s, and the picture is nearly the same.
  place(dagre, { disableOptimalOrderHeuristic: isLarge })

  const nodes = new Map<string, Point>()
  const centres = new Set<number>()
  for (const node of graph.nodes) {
    const { x = 0, y = 0 } = dagre.node(idOf(node.key)) as Partial<Point>
    nodes.set(node.key, { x: x - NODE_WIDTH / 2, y: y - NODE_HEIGHT / 2 })
    centres.add(y)
  }
  const edges = new Map<string, EdgeLayout>()
  for (const edge of graph.edges) {
    const [source, target] = [nodes.get(edge.source), nodes.get(edge.target)]
    if (source === undefined || target === undefined) continue
    if (edge.source === edge.target) {
      edges.set(edge.key, loopAround(source))
      continue
    }
    const {
      points = [],
      x,
      y,
    } = dagre.edge(idOf(edge.source), idOf(edge.target), edge.key) as Partial<Point> & { points?: Point[] }
    const label = x === undefined || y === undefined || edgeLabel(edge) === '' ? undefined : { x, y }
    edges.set(edge.key, route(source, target, points, label, centres))
  }
  const { width = 0, height = 0 } = dagre.graph() as { width?: number; height?: number }
  return { nodes, edges, width: finite(width), height: finite(height) }
}

/** dagre reports -Infinity for an empty graph. */
function finite(size: number): number {
  return Number.isFinite(size) ? size : 0
}

/** Turns dagre's points into a line from the bottom of one node to the top of another. */
function route(
  source: Point,
  target: Point,
  points: Point[],
  label: Point | undefined,
  centres: Set<number>,
): EdgeLayout {
  const back = target.y <= source.y
  // A line that leads up begins and ends beside the lines that lead down.
  const aside = back ? NODE_WIDTH / 4 : 0
  const begin = { x: source.x + NODE_WIDTH / 2 + aside, y: source.y + (back ? 0 : NODE_HEIGHT) }
  const end = { x: target.x + NODE_WIDTH / 2 + aside, y: target.y + (back ? NODE_HEIGHT : 0) }
  const between: Point[] = []
  const half = (back ? -1 : 1) * (NODE_HEIGHT / 2)
  for (const point of points.slice(1, -1)) {
    const isLabel = label !== undefined && Math.abs(point.y - label.y) < 1
    if (centres.has(point.y)) {
      // The line passes nodes of this rank: straight, so that it touches none of them.
      between.push({ x: point.x, y: point.y - half }, { x: point.x, y: point.y + half })
    } else if (isLabel || back) {
      between.push(isLabel ? label : point)
    }
  }
  const line = [begin, ...between, end]
  return { path: smooth(line), label: label ?? middle(line), back }
}

/** Returns a smooth line through points whose `y` only grows, or only shrinks. It begins and ends vertically. */
export function smooth(points: Point[]): string {
  const slopes = points.map((point, index) => {
    const [before, after] = [points[index - 1], points[index + 1]]
    if (before === undefined || after === undefined) return 0
    const [first, second] = [slope(before, point), slope(point, after)]
    // Turning back or straight: vertical. Otherwise the harmonic mean, which never overshoots.
    return first * second <= 0 ? 0 : (2 * first * second) / (first + second)
  })
  let path = `M${round(points[0].x)} ${round(points[0].y)}`
  for (let index = 1; index < points.length; index += 1) {
    const [from, to] = [points[index - 1], points[index]]
    // Vertical ends look calmer if the line keeps its direction for longer.
    const third = (to.y - from.y) / (points.length === 2 ? 2 : 2.5)
    const numbers = [
      from.x + slopes[index - 1] * third,
      from.y + third,
      to.x - slopes[index] * third,
      to.y - third,
      to.x,
      to.y,
    ]
    path += `C${numbers.map(round).join(' ')}`
  }
  return path
}

function slope(from: Point, to: Point): number {
  return to.y === from.y ? 0 : (to.x - from.x) / (to.y - from.y)
}

/** Returns the middle of the line's longest part: there is room for a label. */
function middle(line: Point[]): Point {
  let best = { x: line[0].x, y: line[0].y }
  let length = -1
  for (let index = 1; index < line.length; index += 1) {
    const [from, to] = [line[index - 1], line[index]]
    const height = Math.abs(to.y - from.y)
    // Straight parts beside nodes are no place for a label.
    const isBesideNodes = from.x === to.x && height === NODE_HEIGHT && line.length > 2
    if (height > length && !isBesideNodes) {
      length = height
      best = { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 }
    }
  }
  return best
}

/** Returns the line of an edge from a node to itself, around its right side. */
function loopAround({ x, y }: Point): EdgeLayout {
  const [side, bottom] = [x + NODE_WIDTH, y + NODE_HEIGHT]
  const out = side + 34
  const from = `M${side - 40} ${bottom}C${side - 40} ${bottom + 26} ${out} ${bottom + 26} ${out} ${y + NODE_HEIGHT / 2}`
  const path = `${from}C${out} ${y - 26} ${side - 40} ${y - 26} ${side - 40} ${y}`
  return { path, label: { x: out, y: y + NODE_HEIGHT / 2 }, back: true }
}

function round(value: number): number {
  return Math.round(value * 10) / 10
}
