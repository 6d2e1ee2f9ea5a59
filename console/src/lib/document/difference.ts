// Compares two versions of a flow document. Reviewers rely on the result, so it is never shortened.

import { isObject, listOf } from '../graph/graph'
import { type Json, readJson } from '../json/tree'
import { writeJson } from '../json/write'

export interface Difference {
  kind: 'added' | 'removed' | 'changed'
  part: 'node' | 'edge' | 'flow'
  /** Id of the node, `source → target`, or the key of the document. */
  name: string
  /** Changed members, such as `fields.mail`. An added or removed part is one member without a path. */
  members: Member[]
}

export interface Member {
  path: string
  /** JSON on one line; empty if the member was missing. */
  before: string
  after: string
}

type Parts = Record<Difference['part'], Map<string, Json>>

const PARTS = ['node', 'edge', 'flow'] as const

/** Returns the parts that differ, for a merge: first the nodes, then the edges, then the rest. Ignores their order. */
export function differences(before: unknown, after: unknown): Difference[] {
  const [old, now] = [before, after].map((document) => treesOf(writeJson(document ?? {})))
  const found = PARTS.flatMap((part) => compare(part, old[part], now[part]))
  return found.filter(({ part, name }) => part !== 'flow' || !name.startsWith('graph.'))
}

/** Returns all differences between two documents in the server's canonical JSON. Only equal texts have none. */
export function jsonDifferences(before: string, after: string): Difference[] {
  if (before === after) return []
  const [old, now] = [before, after].map(treesOf)
  const found = [...PARTS.flatMap((part) => compare(part, old[part], now[part])), ...orders(old, now)]
  // "Nothing differs" must not depend on the rules of this file.
  return found.length > 0 ? found : [changed('document', before, after)]
}

/** Returns JSON for people. Different values never look the same because of invisible characters. */
export function readable(json: string): string {
  if (!json.startsWith('"')) return visible(json)
  // Expressions are full of quotes, so a plain text loses its escapes. Blanks at the end of a line would be invisible.
  const text = JSON.parse(json) as string
  const isPlain = text.split('\n').every((line) => visible(line) === line && !line.endsWith(' ')) && !/[“”]/.test(text)
  return isPlain ? `“${text}”` : visible(json)
}

const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800\ufffc\u{1d159}]/gu

/** Escapes the characters that are invisible, look like a space, or change the direction of text. */
export function visible(text: string): string {
  return text.replace(INVISIBLE, (sign) => `\\u{${sign.codePointAt(0)?.toString(16)}}`)
}

/** Matches the characters that `visible` escapes, except for the tabs and line feeds that lay out code. */
export const HIDDEN = new RegExp(`(?![\\t\\n])${INVISIBLE.source}`, 'gu')

/** Returns the lines of code for people. A carriage return ends a line in all languages, and with it a comment. */
export function visibleLines(code: string): string[] {
  return code.split(/\r?\n|(?<=\r)/).map((line) => line.replace(HIDDEN, visible))
}

/** Returns the lines with hidden characters from all texts and keys of a value, with escapes. */
export function hiddenLines(value: unknown): string[] {
  if (typeof value !== 'string')
    return typeof value === 'object'
      ? Object.entries(value ?? {})
          .flat()
          .flatMap(hiddenLines)
      : []
  const lines = value.split(/\r?\n/).filter((line) => line.search(HIDDEN) >= 0)
  return lines.map((line) => line.replace(HIDDEN, visible))
}

/** Parses JSON. Large integers are of type `bigint`, if the browser provides their digits. */
export function parseExactly(json: string): unknown {
  const exact = (_: string, value: unknown, { source = '' } = {}) =>
    !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? BigInt(source) : value
  return JSON.parse(json, exact)
}

/** Returns the name of each node or edge of a list, such as `push` or `price → push on error`. */
export function namesOf(part: 'node' | 'edge', list: unknown[]): string[] {
  const seen = new Map<string, number>()
  const taken = new Set<string>()
  return list.map((item) => {
    if (!isObject(item)) return ''
    const error = item.on === 'error' ? ' on error' : ''
    const name = part === 'node' ? String(item.id) : `${String(item.source)} → ${String(item.target)}${error}`
    // Parallel edges would have the same name.
    let count = seen.get(name) ?? 0
    let unique: string
    do unique = ++count === 1 ? name : `${name} (${count})`
    while (taken.has(unique))
    seen.set(name, count)
    taken.add(unique)
    return unique
  })
}

/** Returns the nodes, the edges and the other members of a document by their names. */
export function partsOf(document: unknown): Record<Difference['part'], Map<string, unknown>> {
  const members = isObject(document) ? document : {}
  const named = (part: 'node' | 'edge', list: unknown[]) => {
    return new Map(namesOf(part, list).map((name, index): [string, unknown] => [name, list[index]]))
  }
  return {
    node: named('node', listOf(document, 'nodes')),
    edge: named('edge', listOf(document, 'edges')),
    flow: new Map(Object.entries(members).filter(([key]) => key !== 'graph')),
  }
}

/** Same as `partsOf` for a text. Unlike objects, trees keep all digits, the order of keys, and keys such as `__proto__`. */
function treesOf(json: string): Parts {
  const flow = membersOf(readJson(json))
  const graph = membersOf(flow.get('graph'))
  flow.delete('graph')
  const named = (part: 'node' | 'edge') => {
    const list = graph.get(`${part}s`)
    const items = list?.kind === 'list' ? list.items : []
    const values = items.map((item): unknown => JSON.parse(lineOf(item)))
    return new Map(namesOf(part, values).map((name, index) => [name, items[index]]))
  }
  for (const [key, value] of graph) if (key !== 'nodes' && key !== 'edges') flow.set(`graph.${key}`, value)
  return { node: named('node'), edge: named('edge'), flow }
}

function membersOf(json: Json | undefined): Map<string, Json> {
  return new Map(json?.kind === 'object' ? json.members : [])
}

/** Returns JSON on one line, or the empty text for a missing value. */
function lineOf(json: Json | undefined): string {
  if (json === undefined) return ''
  if (json.kind === 'list') return `[${json.items.map(lineOf).join(',')}]`
  if (json.kind !== 'object') return json.kind === 'string' ? writeJson(json.text) : json.text
  return `{${json.members.map(([key, member]) => `${writeJson(key)}:${lineOf(member)}`).join(',')}}`
}

function compare(part: Difference['part'], before: Map<string, Json>, after: Map<string, Json>): Difference[] {
  return [...new Set([...after.keys(), ...before.keys()])].flatMap((name): Difference[] => {
    const members: Member[] = []
    collect(before.get(name), after.get(name), '', members)
    const kind = !before.has(name) ? 'added' : after.has(name) ? 'changed' : 'removed'
    return members.length > 0 ? [{ kind, part, name, members }] : []
  })
}

function collect(before: Json | undefined, after: Json | undefined, path: string, members: Member[]): void {
  if (before?.kind !== 'object' || after?.kind !== 'object') {
    const [old, now] = [before, after].map(lineOf)
    if (old !== now) members.push({ path, before: old, after: now })
    return
  }
  const [old, now] = [before, after].map(membersOf)
  for (const key of new Set([...old.keys(), ...now.keys()])) {
    // Without quotes, the key `a.b` would look like `b` inside of `a`.
    const step = /^[\w$@-]+$/.test(key) ? key : writeJson(key)
    collect(old.get(key), now.get(key), path ? `${path}.${step}` : step, members)
  }
  // The server sorts keys unless their order matters, as in `xml`.
  if (isReordered(old, now)) members.push({ path: `${path} (order)`.trim(), before: keysOf(old), after: keysOf(now) })
}

/** Returns the changes of the order of nodes and edges. A `join: all` gets its messages in the order of the edges. */
function orders(old: Parts, now: Parts): Difference[] {
  const reordered = { node: isReordered(old.node, now.node), edge: isReordered(old.edge, now.edge) }
  // A new edge also moves the messages of later edges with the same target.
  const targets = new Set<string>()
  for (const [name, edge] of now.edge) {
    const target = lineOf(membersOf(edge).get('target'))
    if (!old.edge.has(name)) targets.add(target)
    else if (targets.has(target)) reordered.edge = true
  }
  return (['node', 'edge'] as const)
    .filter((part) => reordered[part])
    .map((part) => changed(`order of the ${part}s`, keysOf(old[part]), keysOf(now[part])))
}

/** Returns whether the keys that both maps have are in another order. */
function isReordered(before: Map<string, Json>, after: Map<string, Json>): boolean {
  const kept = [...before.keys()].filter((key) => after.has(key))
  return [...after.keys()].filter((key) => before.has(key)).some((key, at) => key !== kept[at])
}

function keysOf(members: Map<string, Json>): string {
  return writeJson([...members.keys()])
}

function changed(name: string, before: string, after: string): Difference {
  return { kind: 'changed', part: 'flow', name, members: [{ path: '', before, after }] }
}
