// Chooses the text that shows a stored flow. The console and the server have different YAML parsers, and an author could
// use a difference to show a reviewer another flow than the one that runs. So a text counts only if the console reads the
// server's document from it.

import { isObject } from '../graph/graph'
import { readDuration } from '../graph/retry'
import { parseExactly } from './difference'
import { readText } from './flow-text'
import { yamlOfJson } from './style'

/** A draft or a version: the YAML of its author, if there is any, and the server's reading as JSON. */
interface Stored {
  source: string
  document: string
}

/** Returns the text of a stored flow: as somebody wrote it, or else the server's reading as readable YAML or as JSON. */
export function textOf({ source, document }: Stored): string {
  if (source && !isMisread({ source, document })) return source
  const yaml = yamlOfJson(document)
  return isMisread({ source: yaml, document }) ? document : yaml
}

/** Returns whether the console reads another flow from the source than the server did. */
export function isMisread({ source, document }: Stored): boolean {
  if (!source || !document) return false
  return !isSame(normal(readText(source).value, ''), normal(parseExactly(document), ''))
}

// The rest of this file follows crates/flow/src/read.rs. If a rule is missing here, the console hides the comments of an
// honest text, but it still draws the right flow.

/** The server adds or drops these members. Paths have no positions of lists. */
const DEFAULTS = new Map<string, object>([
  ['', { labels: {}, trigger: {}, cron: '', multiRoot: false, flowSettings: {} }],
  ['/concurrency', { max: 1, overlap: 'queue' }],
  ['/trigger', { tool: false }],
  ['/trigger/webhook', { reply: 'async', authentication: 'open', allowedOrigins: [] }],
  ['/trigger/webhook/signature', { secret: '', secretEnv: '' }],
  ['/trigger/schedule', { timezone: 'UTC', dst: {}, catchUp: {}, overlap: 'allow' }],
  ['/trigger/schedule/dst', { gap: 'shift', overlap: 'first' }],
  ['/trigger/schedule/catchUp', { policy: 'one', window: '1h' }],
  ['/graph', { edges: [] }],
  ['/graph/nodes', { fields: {}, nodeSettings: {}, join: 'each' }],
  ['/graph/edges', { on: 'success', config: {} }],
])
const AS_WRITTEN = /\/(labels|input|flowSettings|fields|nodeSettings|waitFor|mapper)$/
const IGNORED = /^\/(id|__v|tenant|owners|status|createdAt|updatedAt|fromTemplate)$|\/_id$/
const DURATION = /\/(timeout|retention|initialDelay|maxDelay|per|tolerance|every|window|jitter)$/
const LOWER_CASE = /\/(requestIdHeader|allowedOrigins|header)$/

/** Returns the same value for all spellings that mean the same to the server. */
function normal(written: unknown, path: string): unknown {
  if (AS_WRITTEN.test(path)) return written
  if (Array.isArray(written)) return written.map((item) => normal(item, path))
  const value = longForm(written, path)
  if (typeof value === 'string') {
    if (DURATION.test(path)) return readDuration(value) ?? value
    if (LOWER_CASE.test(path)) return value.toLowerCase()
    return path === '/cron' ? value.trim() : value
  }
  if (!isObject(value)) return value
  const given = Object.entries(value).filter(([key, member]) => member !== null && !IGNORED.test(`${path}/${key}`))
  const members = [...Object.entries(DEFAULTS.get(path) ?? {}), ...given]
  return Object.fromEntries(members.map(([key, member]) => [key, normal(member, `${path}/${key}`)]))
}

function longForm(value: unknown, path: string): unknown {
  if (path === '/concurrency' && typeof value === 'number') return { max: value }
  if (path === '/trigger/schedule/catchUp' && typeof value === 'string') return { policy: value }
  return path === '/trigger/webhook' && value === true ? {} : value
}

function isSame(a: unknown, b: unknown): boolean {
  if (Array.isArray(a) && Array.isArray(b)) return a.length === b.length && a.every((item, at) => isSame(item, b[at]))
  if (isObject(a) && isObject(b)) {
    const keys = Object.keys(a)
    return keys.length === Object.keys(b).length && keys.every((key) => Object.hasOwn(b, key) && isSame(a[key], b[key]))
  }
  // The server writes `1e20` with all digits, and some browsers round the large integers of JSON.
  const types = [typeof a, typeof b]
  return types.includes('bigint') && types.includes('number') ? Number(a) === Number(b) : a === b
}
