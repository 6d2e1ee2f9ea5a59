// Compares two versions of a flow document.

import { isObject, listOf } from '../graph/graph'
import { writeJson } from '../json/write'

export interface Difference {
  kind: 'added' | 'removed' | 'changed'
  part: 'node' | 'edge' | 'flow'
  /** Id of the node, `source → target`, or the key of the document. */
  name: string
  /** Changed members, such as `fields.mail`. Empty unless `kind` is `changed`. */
  members: Member[]
}

export interface Member {
  path: string
  /** JSON on one line; empty if the member was missing. */
  before: string
  after: string
}

const MEMBERS_MAX = 50

/** Returns the differences between two documents: first of the nodes, then of the edges, then of everything else. */
export function differences(before: unknown, after: unknown): Difference[] {
  const [old, now] = [partsOf(before), partsOf(after)]
  return (['node', 'edge', 'flow'] as const).flatMap((part) => compare(part, old[part], now[part]))
}

/** Same as `differences` for two JSON texts. Compares all digits of large integers, if the browser provides them. */
export function jsonDifferences(before: string, after: string): Difference[] {
  return differences(parseExactly(before), parseExactly(after))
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
  return list.map((item) => {
    if (!isObject(item)) return ''
    const error = item.on === 'error' ? ' on error' : ''
    const name = part === 'node' ? String(item.id) : `${String(item.source)} → ${String(item.target)}${error}`
    // Parallel edges would have the same name.
    const count = (seen.get(name) ?? 0) + 1
    seen.set(name, count)
    return count === 1 ? name : `${name} (${count})`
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

function compare(part: Difference['part'], before: Map<string, unknown>, after: Map<string, unknown>): Difference[] {
  const found: Difference[] = []
  for (const [name, value] of after) {
    if (!before.has(name)) found.push({ kind: 'added', part, name, members: [] })
    else {
      const members: Member[] = []
      collect(before.get(name), value, [], members)
      if (members.length > 0) found.push({ kind: 'changed', part, name, members })
    }
  }
  for (const name of before.keys()) if (!after.has(name)) found.push({ kind: 'removed', part, name, members: [] })
  return found
}

function collect(before: unknown, after: unknown, path: string[], members: Member[]): void {
  if (members.length >= MEMBERS_MAX) return
  if (isObject(before) && isObject(after)) {
    for (const key of new Set([...Object.keys(before), ...Object.keys(after)])) {
      collect(before[key], after[key], [...path, key], members)
    }
    return
  }
  const [old, now] = [before, after].map((value) => (value === undefined ? '' : writeJson(value)))
  if (old !== now) members.push({ path: path.join('.'), before: old, after: now })
}
