// Writes YAML in the style of the guides: short maps and lists on one line, long ones on several.

import {
  Document,
  type Node,
  Pair,
  Scalar,
  YAMLMap,
  YAMLSeq,
  isMap,
  isPair,
  isScalar,
  isSeq,
  parseDocument,
  visit,
} from 'yaml'
import { escapeUnprintable, UNPRINTABLE, writeJson } from '../json/write'
import { SCHEMA } from './schema'

// Without `doubleQuotedAsJSON`, a long text with line breaks takes several lines, also inside of brackets.
const WRITE = { doubleQuotedAsJSON: true, lineWidth: 0, flowCollectionPadding: false, indent: 2 } as const

/** Longer maps and lists are written on several lines. */
const FLOW_WIDTH_MAX = 110

/** Order of keys in documents that the server returns sorted by name. Other keys follow in their order. */
const ORDER = {
  document: [
    'name',
    'description',
    'type',
    'labels',
    'trigger',
    'cron',
    'input',
    'concurrency',
    'timeout',
    'retention',
    'multiRoot',
    'flowSettings',
    'graph',
  ],
  graph: ['nodes', 'edges'],
  node: [
    'id',
    'name',
    'description',
    'componentId',
    'function',
    'credentials_id',
    'fields',
    'waitFor',
    'nodeSettings',
    'join',
    'concurrency',
    'loop',
    'timeout',
    'retry',
  ],
  edge: ['id', 'source', 'target', 'on', 'config'],
  schedule: ['cron', 'every', 'anchor', 'timezone', 'startAt', 'end', 'overlap', 'catchUp', 'dst', 'jitter'],
}

/** Returns a flow document as readable YAML. Numbers keep all their digits. */
export function yamlOfJson(json: string): string {
  const document = parseDocument(json, { ...SCHEMA, intAsBigInt: true })
  visit(document, {
    Scalar: (_, scalar) => {
      if (typeof scalar.value === 'string') scalar.type = undefined
    },
  })
  const root = document.contents as Node | null
  order(root, ORDER.document)
  order(document.get('graph', true), ORDER.graph)
  order(document.getIn(['trigger', 'schedule'], true), ORDER.schedule)
  dropDefaults(document.getIn(['trigger', 'schedule'], true))
  for (const [list, keys] of [
    ['nodes', ORDER.node],
    ['edges', ORDER.edge],
  ] as const) {
    const items = document.getIn(['graph', list], true)
    if (isSeq(items)) for (const item of items.items) order(item, keys)
  }
  arrange(root, 0, 0)
  return textOf(document)
}

/** The server adds these values to every schedule. They say nothing that its author has not seen. */
const SCHEDULE_DEFAULTS: Record<string, unknown> = {
  timezone: 'UTC',
  dst: { gap: 'shift', overlap: 'first' },
  catchUp: { policy: 'one', window: '1h' },
  overlap: 'allow',
}

function dropDefaults(schedule: unknown): void {
  if (!isMap(schedule)) return
  for (const [key, value] of Object.entries(SCHEDULE_DEFAULTS)) {
    const node = schedule.get(key, true)
    const json = JSON.stringify(isScalar(node) ? node.value : (node as Node | undefined)?.toJSON())
    if (json === JSON.stringify(value)) schedule.delete(key)
  }
}

function order(map: unknown, keys: string[]): void {
  if (!isMap(map)) return
  const place = (pair: Pair) => {
    const index = keys.indexOf(String(isScalar(pair.key) ? pair.key.value : pair.key))
    return index < 0 ? keys.length : index
  }
  map.items.sort((a, b) => place(a) - place(b))
}

/** Decides for each map and list below a node whether it is written on one line. */
function arrange(node: unknown, column: number, depth: number): void {
  if (isPair(node)) return arrange(node.value, column, depth)
  if (!isMap(node) && !isSeq(node)) return
  // The outer levels of a document read better as a list of lines, even if they are short.
  const isOuter = depth < 1 || (depth === 1 && node.items.some(hasMembers)) || (depth === 2 && isSeq(node))
  node.flow = node.items.length === 0 || (!isOuter && column + flowWidth(node) <= FLOW_WIDTH_MAX)
  if (node.flow) return
  for (const item of node.items) arrange(item, column + 2, depth + 1)
}

function hasMembers(node: unknown): boolean {
  const value = isPair(node) ? node.value : node
  return (isMap(value) || isSeq(value)) && value.items.length > 0
}

/** Returns the length of a node on one line; infinite if it needs several. */
function flowWidth(node: unknown): number {
  if (isPair(node)) return flowWidth(node.key) + 2 + flowWidth(node.value)
  if (isMap(node) || isSeq(node)) {
    let width = 2
    for (const item of node.items) width += flowWidth(item) + 2
    return width
  }
  const value = isScalar(node) ? node.value : node
  if (typeof value === 'string') return value.includes('\n') ? Infinity : value.length
  return String(value).length
}

/** The surroundings of a value in the text. They decide how it is written. */
export interface Place {
  /** Inside of brackets: everything stays on one line. */
  flow: boolean
  /** Inside of a JSON document. */
  json: boolean
  /** Column of the map or list that gets the value. */
  column: number
}

/** Returns `key: value` without an indent before the first line. `anchor` keeps references to the value intact. */
export function writePair(key: string, value: unknown, place: Place, anchor?: string): string {
  if (place.json) return `${writeJson(key)}: ${writeJson(value)}`
  const node = nodeOf(value, place)
  if (anchor !== undefined) (node as { anchor?: string }).anchor = anchor
  const map = new YAMLMap()
  map.flow = place.flow
  map.items.push(new Pair(new Scalar(key), node))
  const text = write(map)
  return place.flow ? text.slice(1, -1) : indentMore(text, place.column)
}

/** Returns a value as an item of a list, without the `- ` before it. */
export function writeItem(value: unknown, place: Place): string {
  if (place.json) return writeJson(value)
  const node = nodeOf(value, place)
  const list = new YAMLSeq()
  list.flow = place.flow
  list.items.push(node)
  const text = write(list)
  return place.flow ? text.slice(1, -1) : indentMore(text.slice(2), place.column)
}

/** Returns a list of values below its key, each on its own line. */
export function writeLines(key: string, values: unknown[], place: Place): string {
  if (place.json || place.flow || values.length === 0) return writePair(key, values, place)
  const list = nodeOf([], place) as YAMLSeq
  list.flow = false
  for (const value of values) list.items.push(nodeOf(value, { ...place, column: place.column + 4 }))
  const map = new YAMLMap()
  map.items.push(new Pair(new Scalar(key), list))
  return indentMore(write(map), place.column)
}

/** Returns a map of lists with an item on each line, for the clipboard. */
export function yamlOfItems(lists: Record<string, unknown[]>): string {
  const place = { flow: false, json: false, column: 0 }
  const parts = Object.entries(lists).filter(([, items]) => items.length > 0)
  return parts.map(([key, items]) => `${writeLines(key, items, place)}\n`).join('')
}

function write(node: YAMLMap | YAMLSeq): string {
  const document = new Document(undefined, SCHEMA)
  document.contents = node as never
  return textOf(document).replace(/\n$/, '')
}

/** Returns the text of a document. */
function textOf(document: Document): string {
  visit(document, {
    Scalar: (_, scalar) => {
      if (typeof scalar.value === 'string' && needsQuotes(scalar.value)) scalar.type = 'QUOTE_DOUBLE'
    },
  })
  return escapeUnprintable(document.toString(WRITE))
}

/** Returns whether the server could misread or reject a text in the form that the library would choose. */
function needsQuotes(text: string): boolean {
  // In brackets, the server takes these signs for punctuation.
  const hasPunctuation = /^[?:]|:\?/.test(text)
  // The first line with content sets the indent of a literal block. It must exist, and a tab cannot begin it.
  const hasNoIndent = /^[ \n]*(\t|$)/.test(text)
  return hasPunctuation || hasNoIndent || text.search(UNPRINTABLE) >= 0
}

function nodeOf(value: unknown, { flow, column }: Place): Node {
  const node = new Document(undefined, SCHEMA).createNode(value) as Node
  if (!flow) arrange(node, column + 2, 1)
  visit(node, {
    Collection: (_, collection) => {
      if (flow) collection.flow = true
    },
    Scalar: (_, scalar) => {
      // Brackets allow no literal blocks, and those cannot show how many empty lines a text ends with.
      const isText = typeof scalar.value === 'string' && scalar.value.includes('\n')
      if (isText && (flow || /\n\s+$/.test(scalar.value as string))) scalar.type = 'QUOTE_DOUBLE'
    },
  })
  return node
}

function indentMore(text: string, column: number): string {
  return text.replace(/\n(?=[^\n])/g, `\n${' '.repeat(column)}`)
}
