// Conditions as rows of field, test and value. The document has only the expression, so the rows are read from it.

import { scalarOf, typedText } from './template'

export interface Rule {
  field: string
  test: string
  /** As somebody has typed it. */
  value: string
}

export interface Rules {
  join: 'and' | 'or'
  rows: Rule[]
}

/** Each test with its expression: `F` is the field, and `V` the value. */
export const TESTS = new Map([
  ['is', 'F = V'],
  ['is not', '$not(F = V)'],
  // In JSONata, `!=` is false for a missing field.
  ['exists, but is not', 'F != V'],
  ['is more than', 'F > V'],
  ['is at least', 'F >= V'],
  ['is less than', 'F < V'],
  ['is at most', 'F <= V'],
  ['contains', '$contains(F, V)'],
  ['exists', '$exists(F)'],
  ['is missing', '$not($exists(F))'],
])

export const BLANK: Rule = { field: '', test: 'is', value: '' }
/** Stands for a row without a field. An unfinished condition lets nothing through. */
export const UNFINISHED = 'false'

export const hasValue = (test: string) => TESTS.get(test)?.includes('V') ?? false

function writeRule({ field, test, value }: Rule): string {
  if (field.trim() === '') return UNFINISHED
  const scalar = scalarOf(value.trim())
  const literal = JSON.stringify(test === 'contains' ? String(scalar) : scalar)
  return (TESTS.get(test) ?? '').replace(/[FV]/g, (sign) => (sign === 'F' ? field.trim() : literal))
}

export function writeRules({ join, rows }: Rules): string {
  return rows.map(writeRule).join(` ${join} `)
}

const PATH = '(?:[\\w$.]|`[^`]*`|\\[\\d+\\])+'
const FIELD = `(\\$number\\(${PATH}\\)|${PATH})`
const VALUE = '("(?:[^"\\\\\\n]|\\\\["\\\\])*"|-?[\\d.]+|true|false|null)'
const PATTERNS = [...TESTS].map(([test, form]) => {
  const source = form.replace(/[$()]/g, '\\$&').replace(/[FV]/g, (sign) => (sign === 'F' ? FIELD : VALUE))
  return { test, pattern: new RegExp(`^${source}`) }
})
/** Longer conditions are shown as expressions, in characters. */
const LENGTH_MAX = 4000

/** Returns the rows of a condition, or `undefined` if rows cannot say exactly the same. */
export function readRules(condition: string): Rules | undefined {
  const rules: Rules = { join: 'and', rows: [] }
  let rest = condition.length > LENGTH_MAX ? '' : condition
  while (rest !== '') {
    const { test, pattern } = PATTERNS.find((each) => each.pattern.test(rest)) ?? { test: '', pattern: /^false/ }
    const [whole, field, value = ''] = pattern.exec(rest) ?? []
    if (whole === undefined) return undefined
    const text = value.startsWith('"') ? typedText(value.slice(1, -1).replace(/\\(.)/g, '$1')) : value
    rules.rows.push(test === '' ? BLANK : { field, test, value: text })
    rest = rest.slice(whole.length)
    if (rest.startsWith(' or ')) rules.join = 'or'
    rest = rest.replace(/^ (and|or) /, '')
  }
  return writeRules(rules) === condition ? rules : undefined
}

/** Returns the list and the condition of an expression such as `orders[total > 100]`, if it has this form. */
export function readFilter(expression: string): { list: string; condition: string } | undefined {
  const list = new RegExp(`^${PATH}`).exec(expression.slice(0, LENGTH_MAX))?.[0] ?? ''
  const rest = expression.slice(list.length)
  if (list === '' || !/^(\[[^]+\])?$/.test(rest)) return undefined
  const condition = rest.slice(1, -1)
  // In `a[b].c[d]`, the brackets are no pair.
  return readRules(condition) || !/^[^[]*\]/.test(condition) ? { list, condition } : undefined
}

export function writeFilter(list: string, condition: string): string {
  return `${list.trim() || '$'}${condition.trim() && `[${condition}]`}`
}

/**
 * Returns an expression that lists the rows which compare a text of the message with a number, `true` or `false`. They are
 * never equal, and JSONata reports no error. The expression is empty if no row has such a value.
 */
export function writeMismatches(list: string, rows: Rule[]): string {
  const checks = rows.flatMap(({ field, test, value }, index) => {
    const isEquality = / !?= /.test(TESTS.get(test) ?? '')
    if (!isEquality || field.trim() === '' || !['number', 'boolean'].includes(typeof scalarOf(value.trim()))) return []
    return `$exists(${writeFilter(list, `$type(${field}) = 'string'`)}) ? ${index}`
  })
  return checks.length > 0 ? `[${checks.join(', ')}]` : ''
}

/** Returns the condition for all messages that do not meet another one. */
export function otherwise(condition: string): string {
  return `$not(${condition})`
}
