// Changes the flow's text for each edit on the canvas, such as adding a node.

import { type FlowEdge, type FlowGraph, type FlowNode, isObject } from '../graph/graph'
import type { Outcome } from '../run/run'
import { appendItems, changeValue, removeItems, removeValue, setValue, setValues } from './edit'
import { type Path, readText } from './flow-text'
import { yamlOfItems } from './style'

const NODES: Path = ['graph', 'nodes']
const EDGES: Path = ['graph', 'edges']

/** A function of a component, as the list for a new node offers it. */
export interface NewNode {
  /** The wish for its id. A number is added if it is taken. */
  id?: string
  join?: 'all'
  componentId: string
  function: string
  fields?: Record<string, unknown>
  waitFor?: Record<string, unknown>
}

/** The `waitFor` with which a node begins to wait. */
export const APPROVAL = { form: { approved: 'boolean' } }

type Members = Record<string, unknown>

/**
 * Returns `waitFor` for another kind of answer. A signal has no form and no roles, and the others have no key.
 * Pass the returned `aside` to the next call, so that switching back restores these members.
 */
export function switchWait(wait: Members, kind: string, before: Members): { wait: Members; aside: Members } {
  const { form, from, signal, key, ...others } = wait
  // Missing members of the present kind count too, so that removed roles do not return.
  const aside: Members = { ...before, ...(signal === undefined ? { from } : { signal, key }) }
  if (form !== undefined) aside.form = form
  const own =
    kind === 'signal'
      ? { signal: aside.signal ?? 'done', key: aside.key }
      : { form: kind === 'form' ? (aside.form ?? APPROVAL.form) : undefined, from: from ?? aside.from }
  const present = Object.entries(own).filter(([, value]) => value !== undefined)
  return { wait: { ...Object.fromEntries(present), ...others }, aside }
}

/** The place of a new node: in an edge, behind a node, or without any edge. */
export type Where = { edge: FlowEdge } | { after: string; on?: Outcome; condition?: string } | undefined

/** Adds a node. Returns the new text and the node's id. */
export function addNode(text: string, graph: FlowGraph, node: NewNode, where?: Where): { text: string; id: string } {
  const { id: wish, ...members } = node
  const id = freeId(graph, wish ? { componentId: wish, function: '' } : node)
  text = appendItems(text, NODES, [{ id, ...members }])
  if (where !== undefined && 'edge' in where) {
    const { edge } = where
    // The first half keeps the condition, the second half is new.
    text = setValue(text, [...EDGES, edge.index, 'target'], id)
    text = appendItems(text, EDGES, [{ source: id, target: edge.target }])
  } else if (where !== undefined) {
    const { after: source, on, condition } = where
    text = appendItems(text, EDGES, [
      { source, target: id, ...(on === 'error' ? { on } : {}), ...(condition ? { config: { condition } } : {}) },
    ])
  }
  return { text, id }
}

/** Returns an id that no node has: the function's name, or that of the component if the function's says little. */
function freeId(graph: FlowGraph, { componentId, function: name }: NewNode): string {
  const isVague = [
    'jsonata',
    'execute',
    'exec',
    'run',
    'write',
    'request',
    'reply',
    'delay',
    'message',
    'process',
  ].includes(name)
  const words = isVague || name === '' ? componentId : name
  const base =
    words
      .replace(/[^A-Za-z0-9_-]+/g, '-')
      .replace(/^-+|-+$/g, '')
      .slice(0, 56) || 'node'
  const taken = new Set(graph.nodes.map((node) => node.id))
  let id = base
  for (let number = 2; taken.has(id); number += 1) id = `${base}-${number}`
  return id
}

/** Removes nodes with their edges. If a node was the only way between others, these are joined. */
export function removeNodes(text: string, graph: FlowGraph, keys: Set<string>): string {
  const removed = graph.nodes.filter((node) => keys.has(node.key))
  const edges = graph.edges.filter((edge) => keys.has(edge.source) || keys.has(edge.target))
  const joined = removed.length === 1 ? bridges(graph, removed[0].key) : []
  text = removeItems(
    text,
    EDGES,
    edges.map((edge) => edge.index),
  )
  text = appendItems(text, EDGES, joined)
  return removeItems(
    text,
    NODES,
    removed.map((node) => node.index),
  )
}

/** Returns the edges that close the gap of a removed node. */
function bridges(graph: FlowGraph, key: string): Record<string, unknown>[] {
  const into = graph.edges.filter((edge) => edge.target === key && edge.source !== key)
  const out = graph.edges.filter((edge) => edge.source === key && edge.target !== key && edge.on === 'success')
  // Many to many would draw edges that nobody has asked for.
  if (into.length > 1 && out.length > 1) return []
  return into.flatMap((first) =>
    out
      .filter(
        (second) =>
          !graph.edges.some(
            (edge) => edge.source === first.source && edge.target === second.target && edge.on === first.on,
          ),
      )
      .map((second) => {
        const [a, b] = [first.condition, second.condition]
        const condition = a && b ? `(${a}) and (${b})` : a || b
        return {
          source: first.source,
          target: second.target,
          ...(first.on === 'error' ? { on: 'error' } : {}),
          ...(condition ? { config: { condition } } : {}),
        }
      }),
  )
}

/** Adds an edge, unless there is the same one. */
export function addEdge(
  text: string,
  graph: FlowGraph,
  source: string,
  target: string,
  on: Outcome = 'success',
): string {
  const exists = graph.edges.some((edge) => edge.source === source && edge.target === target && edge.on === on)
  return exists ? text : appendItems(text, EDGES, [{ source, target, ...(on === 'error' ? { on } : {}) }])
}

export function removeEdges(text: string, graph: FlowGraph, keys: Set<string>): string {
  return removeItems(
    text,
    EDGES,
    graph.edges.filter((edge) => keys.has(edge.key)).map((edge) => edge.index),
  )
}

/** Changes an edge's condition or outcome. An empty condition is removed. */
export function changeEdge(text: string, edge: FlowEdge, changes: { condition?: string; on?: Outcome }): string {
  const path = [...EDGES, edge.index]
  if (changes.condition !== undefined)
    text = setValue(text, [...path, 'config', 'condition'], changes.condition.trim() || undefined)
  if (changes.on !== undefined) text = setValue(text, [...path, 'on'], changes.on === 'error' ? 'error' : undefined)
  return text
}

/** Gives a node another id, and changes the edges that name it. */
export function renameNode(text: string, graph: FlowGraph, node: FlowNode, id: string): string {
  const changes: [Path, unknown][] = [[[...NODES, node.index, 'id'], id]]
  for (const edge of graph.edges) {
    if (edge.source === node.key) changes.push([[...EDGES, edge.index, 'source'], id])
    if (edge.target === node.key) changes.push([[...EDGES, edge.index, 'target'], id])
  }
  return setValues(text, changes)
}

/** Changes one member of a node; `undefined` removes it. */
export function changeNode(text: string, node: FlowNode, path: Path, value: unknown): string {
  const place = [...NODES, node.index, ...path]
  return value === undefined ? removeValue(text, place) : changeValue(text, place, value)
}

/** Returns the nodes and the edges between them as YAML, for the clipboard. */
export function copyNodes(text: string, graph: FlowGraph, keys: Set<string>): string {
  const value = readText(text).value
  const { nodes, edges } = (value as { graph: { nodes: unknown[]; edges?: unknown[] } }).graph
  return yamlOfItems({
    nodes: graph.nodes.filter((node) => keys.has(node.key)).map((node) => nodes[node.index]),
    edges: graph.edges
      .filter((edge) => keys.has(edge.source) && keys.has(edge.target))
      .map((edge) => edges?.[edge.index]),
  })
}

/**
 * Adds nodes and edges from a clipboard text: from `copyNodes`, a whole flow, or a list of nodes. Nodes whose id is taken
 * get another one. Returns `undefined` if the text has no nodes.
 */
export function pasteNodes(
  text: string,
  graph: FlowGraph,
  clipboard: string,
): { text: string; ids: string[] } | undefined {
  const { value, problems } = readText(clipboard)
  if (problems.length > 0) return undefined
  const source = Array.isArray(value)
    ? { nodes: value }
    : isObject(value) && isObject(value.graph)
      ? value.graph
      : value
  if (!isObject(source) || !Array.isArray(source.nodes)) return undefined
  const nodes = source.nodes.filter((node) => isObject(node) && typeof node.componentId === 'string') as Record<
    string,
    unknown
  >[]
  if (nodes.length === 0 || nodes.length !== source.nodes.length) return undefined
  const ids = new Map<string, string>()
  const taken: FlowGraph = { nodes: [...graph.nodes], edges: [] }
  const renamed = nodes.map((node) => {
    const wished = { componentId: String(node.id ?? node.componentId), function: '' }
    const id = freeId(taken, wished)
    taken.nodes.push({ id } as FlowNode)
    ids.set(String(node.id), id)
    return { ...node, id }
  })
  const edges = (Array.isArray(source.edges) ? source.edges : []).filter(
    (edge) => isObject(edge) && ids.has(String(edge.source)) && ids.has(String(edge.target)),
  ) as Record<string, unknown>[]
  text = appendItems(text, NODES, renamed)
  text = appendItems(
    text,
    EDGES,
    edges.map((edge) => ({ ...edge, source: ids.get(String(edge.source)), target: ids.get(String(edge.target)) })),
  )
  return { text, ids: [...ids.values()] }
}
