// Changes a flow's text where it must, and nowhere else: comments, order and spacing around a change stay as they are.
//
// Each function parses the text once and replaces a few places of it. The text must be free of syntax errors.

import { type Node, type Pair, type YAMLMap, type YAMLSeq, isAlias, isCollection, isMap, isScalar, isSeq } from 'yaml'
import { type FlowText, type Path, readText, valueOf } from './flow-text'
import { isObject } from '../graph/graph'
import { writeJson } from '../json/write'
import { type Place, writeItem, writeLines, writePair } from './style'

interface Change {
  from: number
  to: number
  insert: string
}

/** Sets values at their paths. Creates the maps that are missing on the way. */
export function setValues(text: string, values: [Path, unknown][]): string {
  const source = readText(text)
  return replace(
    text,
    values.flatMap(([path, value]) => set(source, path, value)),
  )
}

/** Sets one value, or removes it if it is `undefined`. */
export function setValue(text: string, path: Path, value: unknown): string {
  return value === undefined ? removeValue(text, path) : setValues(text, [[path, value]])
}

/** Gives a place a new value and touches only the members that differ from the old one. */
export function changeValue(text: string, path: Path, value: unknown): string {
  const source = readText(text)
  const [changed, removed] = [[] as [Path, unknown][], [] as Path[]]
  compare(source, value, path, changed, removed)
  text = replace(
    text,
    changed.flatMap(([place, member]) => set(source, place, member)),
  )
  for (const place of removed) text = removeValue(text, place)
  return text
}

function compare(source: FlowText, value: unknown, path: Path, changed: [Path, unknown][], removed: Path[]): void {
  const old = valueAt(source, path)
  // An alias or an inherited map changes as a whole: a change for each member would write several copies of it.
  if (isMap(at(source, path)) && isObject(old) && isObject(value) && Object.keys(old).some((key) => key in value)) {
    for (const key of Object.keys(old)) if (!(key in value)) removed.push([...path, key])
    for (const [key, member] of Object.entries(value)) compare(source, member, [...path, key], changed, removed)
  } else if (writeJson(old) !== writeJson(value)) changed.push([path, value])
}

/** Removes a key of a map, with the comment above it. A map that gets empty is removed too. */
export function removeValue(text: string, path: Path): string {
  const source = readText(text)
  const [parent, key] = [path.slice(0, -1), String(path.at(-1))]
  const members = valueAt(source, parent)
  if (!isObject(members) || !Object.hasOwn(members, key)) return text
  if (typeof parent.at(-1) === 'string' && Object.keys(members).length === 1) return removeValue(text, parent)
  const map = at(source, parent)
  if (!isMap(map)) return setValues(text, [[parent, without(members, key)]])
  const merge = map.items.findIndex((pair) => isScalar(pair.key) && pair.key.source === '<<')
  const merged = [valueOf(source.yaml, map.items[merge]?.value as Node | undefined)].flat()
  const removed = new Set([indexOf(map, key)])
  if (merged.some((each) => isObject(each) && Object.hasOwn(each, key))) {
    // YAML cannot leave a key out of a merge, so copies of the other inherited keys replace the `<<`.
    const copies = Object.keys(members).filter((name) => name !== key && indexOf(map, name) < 0)
    for (const name of copies) text = setValue(text, [...parent, name], members[name])
    removed.add(merge)
    removed.delete(-1)
  }
  const copied = readText(text)
  return replace(text, cut(copied, parent, at(copied, parent) as YAMLMap, removed))
}

/** Removes items of a list, with the comments above them. */
export function removeItems(text: string, path: Path, indexes: Iterable<number>): string {
  const source = readText(text)
  const list = at(source, path)
  const removed = new Set([...indexes].filter((index) => isSeq(list) && index < list.items.length))
  return removed.size === 0 ? text : replace(text, cut(source, path, list as YAMLSeq, removed))
}

/** Adds items at the end of a list. Creates the list if it is missing. */
export function appendItems(text: string, path: Path, values: unknown[]): string {
  if (values.length === 0) return text
  const source = readText(text)
  const list = at(source, path)
  if (!isSeq(list) || (list.items.length === 0 && !isJson(source))) {
    return replace(text, set(source, path, values, true))
  }
  return replace(
    text,
    add(
      source,
      list,
      values.map((value) => (place: Place) => writeItem(value, place)),
    ),
  )
}

function replace(text: string, changes: Change[]): string {
  // From the end, so that the places of the other changes stay valid. Equal places keep their order.
  const sorted = changes.map((change, index) => ({ ...change, index }))
  sorted.sort((a, b) => b.from - a.from || b.index - a.index)
  for (const { from, to, insert } of sorted) text = text.slice(0, from) + insert + text.slice(to)
  return text
}

function at(source: FlowText, path: Path): Node | null | undefined {
  let node = source.yaml.contents as Node | null | undefined
  for (const key of path) {
    if (isMap(node)) node = node.items[indexOf(node, key)]?.value as Node | null | undefined
    else if (isSeq(node)) node = node.items[Number(key)] as Node | undefined
    else return undefined
  }
  return node
}

/** Returns the value at a path. Unlike `at`, it follows aliases and merges. */
function valueAt(source: FlowText, path: Path): unknown {
  let value = source.value
  for (const key of path) {
    if (typeof value !== 'object' || value === null || !Object.hasOwn(value, key)) return undefined
    value = (value as Record<string, unknown>)[key]
  }
  return value
}

function indexOf(map: YAMLMap, key: string | number | undefined): number {
  return map.items.findIndex((pair) => String(isScalar(pair.key) ? pair.key.value : pair.key) === String(key))
}

function isJson({ text }: FlowText): boolean {
  return /^\s*[[{]/.test(text)
}

/** Returns the changes that set one value. `lines` writes a list with an item on each line. */
function set(source: FlowText, path: Path, value: unknown, lines = false): Change[] {
  // Walk as far as the text has real maps and lists. A value below an alias belongs to another place.
  let parent: Node | null | undefined = source.yaml.contents as Node | null
  let depth = 0
  for (; depth < path.length - 1; depth += 1) {
    const next = at(source, path.slice(0, depth + 1))
    if (!isMap(next) && !isSeq(next)) break
    parent = next
  }
  const key = path[depth]
  const below = path.slice(depth + 1)
  if (!isMap(parent) && !isSeq(parent)) {
    // An empty text, or one that is no map.
    const whole = wrap(undefined, path, value) as Record<string, unknown>
    const place = { flow: false, json: false, column: 0 }
    const pairs = Object.entries(whole).map(([name, member]) => pairOf(name, member, place, lines && path.length === 1))
    const separator = source.text === '' || source.text.endsWith('\n') ? '' : '\n'
    return [{ from: source.text.length, to: source.text.length, insert: `${separator}${pairs.join('\n')}\n` }]
  }
  const isLines = lines && below.length === 0
  if (isSeq(parent)) {
    const old = parent.items[Number(key)] as Node | undefined
    const whole = wrap(valueOf(source.yaml, old), below, value)
    if (old === undefined) return add(source, parent, [(place) => writeItem(whole, place)])
    const [from, to] = extent(source.text, old)
    return [{ from, to, insert: writeItem(whole, placeOf(source, parent)) }]
  }
  const pair = parent.items[indexOf(parent, key)] as Pair<Node, Node | null> | undefined
  if (pair === undefined) {
    // The new key hides a value that the map may inherit through `<<`, so it starts as a copy of that value.
    const whole = wrap(valueAt(source, path.slice(0, depth + 1)), below, value)
    return add(source, parent, [(place) => pairOf(String(key), whole, place, isLines)])
  }
  const whole = wrap(valueOf(source.yaml, pair.value), below, value)
  const scalar = scalarChange(source, pair.value, whole)
  if (scalar !== undefined) return [scalar]
  const [from] = extent(source.text, pair.key)
  const to = pairEnd(source.text, pair)
  const place = placeOf(source, parent)
  const anchor = isAlias(pair.value) ? undefined : pair.value?.anchor
  const insert =
    isLines && anchor === undefined
      ? pairOf(String(key), whole, place, true)
      : writePair(String(key), whole, place, anchor)
  return [{ from, to, insert: afterBlock(source.text, to, insert) }]
}

function pairOf(key: string, value: unknown, place: Place, lines: boolean): string {
  return lines && Array.isArray(value) ? writeLines(key, value, place) : writePair(key, value, place)
}

/** A comment behind a literal block would become a part of it, so the comment gets its own line. */
function afterBlock(text: string, to: number, insert: string): string {
  const rest = text.slice(to, lineEnd(text, to)).trim()
  return insert.includes('\n') && rest.startsWith('#') ? `${insert}\n` : insert
}

/** Replaces a short text or number alone, so that the spacing around it stays. */
function scalarChange(source: FlowText, old: Node | null | undefined, value: unknown): Change | undefined {
  if (!isScalar(old) || old.range === undefined || old.range === null) return undefined
  if (typeof value === 'object' && value !== null) return undefined
  if (old.range[0] === old.range[1] || old.type === 'BLOCK_LITERAL' || old.type === 'BLOCK_FOLDED') return undefined
  if (typeof value === 'string' && value.includes('\n')) return undefined
  const [from, to] = extent(source.text, old)
  const isQuoted = typeof value === 'string' && (old.type === 'QUOTE_DOUBLE' || isJson(source))
  // Written as in brackets: such a text is valid everywhere.
  const insert = isQuoted ? writeJson(value) : writeItem(value, { flow: true, json: false, column: 0 })
  return { from, to, insert }
}

/** Returns `value` at a path below `base`. */
function wrap(base: unknown, path: Path, value: unknown): unknown {
  if (path.length === 0) return value
  const [key, ...rest] = path
  const map = typeof base === 'object' && base !== null ? base : {}
  if (Array.isArray(map)) return map.map((item, index) => (index === Number(key) ? wrap(item, rest, value) : item))
  return { ...map, [key]: wrap((map as Record<string, unknown>)[key], rest, value) }
}

function without(base: unknown, key: string | number | undefined): unknown {
  return Object.fromEntries(Object.entries(base ?? {}).filter(([name]) => name !== String(key)))
}

/** Returns the changes that add entries at the end of a map or list. */
function add(source: FlowText, parent: YAMLMap | YAMLSeq, writers: ((place: Place) => string)[]): Change[] {
  const { text } = source
  const place = placeOf(source, parent)
  const entries = writers.map((write) => write(place))
  const last = parent.items.at(-1)
  if (last === undefined) {
    const [from, to] = extent(text, parent)
    return [{ from: from + 1, to: to - 1, insert: entries.join(', ') }]
  }
  const end = isSeq(parent) ? extent(text, last as Node)[1] : pairEnd(text, last as Pair<Node, Node | null>)
  if (place.flow) {
    const isOnLines = text.slice(extent(text, parent)[0], end).includes('\n')
    const between = isOnLines ? `,\n${' '.repeat(place.column)}` : ', '
    const hasComma = /^\s*,/.exec(text.slice(end))?.[0].length
    const from = end + (hasComma ?? 0)
    const first = hasComma === undefined ? between : between.slice(1)
    return [{ from, to: from, insert: first + entries.join(between) }]
  }
  const sign = isSeq(parent) ? '- ' : ''
  const insert = entries.map((entry) => `\n${' '.repeat(place.column)}${sign}${entry}`).join('')
  const from = lineEnd(text, end)
  return [{ from, to: from, insert }]
}

/** Returns the changes that remove entries of a map or list. */
function cut(source: FlowText, path: Path, parent: YAMLMap | YAMLSeq, removed: Set<number>): Change[] {
  const { text } = source
  if (removed.size === parent.items.length) {
    const [from, to] = extent(text, parent)
    const empty = isSeq(parent) ? '[]' : '{}'
    if (placeOf(source, parent).flow) return [{ from, to, insert: empty }]
    // An empty list stands behind its key.
    return path.length === 0 ? [{ from, to, insert: empty }] : set(source, path, isSeq(parent) ? [] : {})
  }
  const isFlow = placeOf(source, parent).flow
  const starts = parent.items.map((item) => extent(text, isSeq(parent) ? (item as Node) : (item as Pair<Node>).key)[0])
  const ends = parent.items.map((item) =>
    isSeq(parent) ? extent(text, item as Node)[1] : pairEnd(text, item as Pair<Node, Node>),
  )
  const changes: Change[] = []
  for (let index = 0; index < parent.items.length; index += 1) {
    if (!removed.has(index)) continue
    let last = index
    while (removed.has(last + 1)) last += 1
    const next = last + 1 < parent.items.length ? starts[last + 1] : undefined
    if (isFlow) {
      if (next !== undefined) changes.push({ from: starts[index], to: next, insert: '' })
      else changes.push({ from: ends[index - 1], to: ends[last], insert: '' })
    } else if (isMap(parent) && index === 0 && next !== undefined && !isLineStart(text, starts[0])) {
      // The first key of a list's item stands behind the `-`, which must stay.
      changes.push({ from: starts[0], to: next, insert: '' })
    } else {
      for (let item = index; item <= last; item += 1) {
        const from = withComment(text, lineStart(text, isSeq(parent) ? signOf(source, parent, item) : starts[item]))
        const end = lineEnd(text, ends[item])
        changes.push({ from, to: Math.min(end + 1, text.length), insert: '' })
      }
    }
    index = last
  }
  return changes
}

function placeOf(source: FlowText, parent: YAMLMap | YAMLSeq): Place {
  const { text } = source
  const flow = parent.srcToken?.type === 'flow-collection'
  const json = flow && isJson(source)
  const first = parent.items[0]
  if (first === undefined) return { flow, json, column: 0 }
  const from = isSeq(parent)
    ? flow
      ? extent(text, first as Node)[0]
      : signOf(source, parent, 0)
    : extent(text, (first as Pair<Node>).key)[0]
  return { flow, json, column: from - lineStart(text, from) }
}

/** Returns the place of the `-` before an item. */
function signOf({ text }: FlowText, list: YAMLSeq, index: number): number {
  const token = list.srcToken
  if (token?.type === 'block-seq') {
    const items = token.items.filter((item) => item.start.some((start) => start.type === 'seq-item-ind'))
    const sign = items[index]?.start.find((start) => start.type === 'seq-item-ind')
    if (sign !== undefined) return sign.offset
  }
  return extent(text, list.items[index] as Node)[0]
}

/** Returns where a node begins and ends, with its anchor and without white space or comments behind it. */
function extent(text: string, node: Node): [number, number] {
  const [start, end] = node.range ?? [0, 0]
  // The range of a node does not include its anchor.
  const before = !isAlias(node) && node.anchor !== undefined ? text.lastIndexOf(`&${node.anchor}`, start) : start
  let last = end
  while (last > start && isCollection(node) && /\s/.test(text[last - 1])) last -= 1
  while (last > start && text[last - 1] === '\n') last -= 1
  return [before, last]
}

function pairEnd(text: string, pair: Pair<Node, Node | null>): number {
  const [, keyEnd] = extent(text, pair.key)
  const value = pair.value
  if (value?.range !== undefined && value.range !== null && value.range[1] > value.range[0])
    return extent(text, value)[1]
  // A key without a value ends with its colon.
  const colon = /^\s*:/.exec(text.slice(keyEnd))
  return keyEnd + (colon?.[0].length ?? 0)
}

function lineStart(text: string, at: number): number {
  return text.lastIndexOf('\n', at - 1) + 1
}

/** Returns where the line ends that has this place. */
export function lineEnd(text: string, at: number): number {
  const end = text.indexOf('\n', at)
  return end < 0 ? text.length : end
}

function isLineStart(text: string, at: number): boolean {
  return text.slice(lineStart(text, at), at).trim() === ''
}

/** Includes the comment lines directly above a line. */
function withComment(text: string, from: number): number {
  while (from > 0) {
    const above = lineStart(text, from - 1)
    if (!text.slice(above, from).trim().startsWith('#')) break
    from = above
  }
  return from
}
