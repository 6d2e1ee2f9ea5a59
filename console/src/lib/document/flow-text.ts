// The text of a flow document: YAML, or JSON, which is YAML too. The text is the only model of a draft: the canvas shows
// what it says, and changes it through `edit.ts`.

import { type Document, type Node, isScalar, parseDocument, visit } from 'yaml'
import { SCHEMA } from './schema'

export type Path = (string | number)[]

/** A syntax error, with its place in the text. */
export interface SyntaxProblem {
  from: number
  to: number
  message: string
}

export interface FlowText {
  text: string
  yaml: Document.Parsed
  /** The document as plain values. Integers above 2^53 are of type `bigint`. */
  value: unknown
  problems: SyntaxProblem[]
}

/** The last texts. A change reads the text before it and the one after it, and a large text takes a while. */
const recent: FlowText[] = []
const RECENT_MAX = 3
/** The server's YAML parser ends a line at these characters. The console's parser does not. */
const HIDDEN_BREAKS = /[\u0085\u2028\u2029]|\r(?!\n)/g
/** A text can have thousands of hidden line breaks, and each problem gets a row on the page. */
const BREAKS_LISTED_MAX = 20

/** Parses a text. Never throws: a text with errors has the value of what could be read. Do not change the result. */
export function readText(text: string): FlowText {
  const known = recent.find((one) => one.text === text)
  if (known !== undefined) return known
  recent.unshift(parse(text))
  recent.length = Math.min(recent.length, RECENT_MAX)
  return recent[0]
}

function parse(text: string): FlowText {
  // The server reads integers of 64 bits, `<<` as a merge, and rejects repeated keys itself.
  const yaml = parseDocument(text, {
    ...SCHEMA,
    intAsBigInt: true,
    keepSourceTokens: true,
    merge: true,
    prettyErrors: false,
    uniqueKeys: false,
  })
  const problems = yaml.errors.map(({ message, pos }) => ({ from: pos[0], to: pos[1], message }))
  problems.unshift(...hiddenBreaks(text))
  problems.push(...quotedMerges(yaml))
  let value: unknown
  try {
    value = plain(yaml.toJS({ maxAliasCount: 1000 }))
  } catch (error) {
    problems.push({ from: 0, to: 0, message: error instanceof Error ? error.message : String(error) })
  }
  return { text, yaml, value, problems }
}

/** Finds the places where the server reads another document, such as a node behind the `#` of a comment. */
function hiddenBreaks(text: string): SyntaxProblem[] {
  return [...text.matchAll(HIDDEN_BREAKS)].slice(0, BREAKS_LISTED_MAX).map(({ 0: sign, index }) => {
    const code = sign.charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')
    const message = `U+${code} is a hidden line break. Remove it, or write \\u${code} in double quotes.`
    return { from: index, to: index + 1, message }
  })
}

/** Finds keys that the server takes for a merge, although YAML does not. */
function quotedMerges(yaml: Document): SyntaxProblem[] {
  const found: SyntaxProblem[] = []
  visit(yaml, {
    Pair: (_, { key }) => {
      if (!isScalar(key) || key.value !== '<<' || key.type === 'PLAIN' || !key.range) return
      const message = 'The key << merges its value, also in quotes. Remove the quotes, or choose another key.'
      found.push({ from: key.range[0], to: key.range[1], message })
    },
  })
  return found
}

/** Returns the value of a node of the text, with ordinary numbers where they are exact. */
export function valueOf(yaml: Document, node: Node | null | undefined): unknown {
  return node === null || node === undefined ? undefined : plain(node.toJS(yaml))
}

/** Turns `bigint` into `number` where nothing is lost. */
export function plain(value: unknown): unknown {
  if (typeof value === 'bigint') return Number.isSafeInteger(Number(value)) ? Number(value) : value
  if (Array.isArray(value)) return value.map(plain)
  if (typeof value !== 'object' || value === null) return value
  return Object.fromEntries(Object.entries(value).map(([key, member]) => [key, plain(member)]))
}
