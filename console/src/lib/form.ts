// Forms: the `input` of a flow, and the answer for which a step waits. Numbers keep all their digits.

import { isObject } from './graph/graph'
import { type Json, readJson, writeTree } from './json/tree'
import { writeJson } from './json/write'

/** A field, with the members of `FormField` in the API. */
export interface FormField {
  name: string
  /** A key of `TYPES`. */
  type: string
  /** Empty if the field has no default. */
  defaultJson: string
  optional: boolean
  description: string
}

/** The name of each type for people, and what to say if a value is missing or has another type. */
export const TYPES = new Map([
  ['string', { label: 'Text', wish: 'Enter a text.' }],
  ['number', { label: 'Number', wish: 'Enter a number, such as 12.5.' }],
  ['integer', { label: 'Whole number', wish: 'Enter a whole number.' }],
  ['boolean', { label: 'Yes or no', wish: 'Choose yes or no.' }],
  ['object', { label: 'Object', wish: 'Enter a JSON object: { … }' }],
  ['array', { label: 'List', wish: 'Enter a JSON list: [ … ]' }],
])

/** Returns the fields of a form in a document. The form may be wrong, because somebody is typing it. */
export function readForm(form: unknown): FormField[] {
  return Object.entries(isObject(form) ? form : {}).map(([name, written]) => {
    const field = isObject(written) ? written : { type: written }
    return {
      name,
      type: String(field.type),
      defaultJson: field.default === undefined ? '' : writeJson(field.default),
      optional: field.optional === true,
      description: String(field.description ?? ''),
    }
  })
}

/** Returns a field of a document with some changes, in its shortest form. A new type removes the default. */
export function changeField(
  written: unknown,
  changes: Partial<Pick<FormField, 'type' | 'optional' | 'description'>>,
): unknown {
  const field: Record<string, unknown> = { ...(isObject(written) ? written : { type: written }), ...changes }
  if (changes.type !== undefined) delete field.default
  if (!field.optional) delete field.optional
  if (!field.description) delete field.description
  return Object.keys(field).length === 1 ? field.type : field
}

/** Returns the text that a field shows for a value. */
export function textOf(value: Json | undefined): string {
  if (value === undefined || isNull(value)) return ''
  return value.kind === 'string' ? value.text : writeTree(value)
}

export interface Filled {
  /** The data as JSON. */
  json: string
  /** The text of each field. */
  texts: Map<string, string>
  /** What the server would reject, by the name of the field. */
  wrong: Map<string, string>
}

/**
 * Returns earlier data with the texts that somebody has typed. Its other members stay as they are. An empty field is left
 * out, so that the server fills in its default.
 */
export function fill(fields: FormField[], typed: ReadonlyMap<string, string>, earlier?: Json): Filled {
  const members = new Map(earlier?.kind === 'object' ? earlier.members : [])
  const [texts, wrong] = [new Map<string, string>(), new Map<string, string>()]
  for (const { name, type, optional, defaultJson } of fields) {
    const text = typed.get(name)
    if (text !== undefined) {
      const string: Json = { kind: 'string', text }
      if (text.trim() === '') members.delete(name)
      else members.set(name, type === 'string' ? string : (readValue(text) ?? string))
    }
    const value = members.get(name)
    texts.set(name, text ?? textOf(value))
    const fits = value ? hasType(value, type) || (optional && isNull(value)) : optional || defaultJson !== ''
    if (!fits) wrong.set(name, TYPES.get(type)?.wish ?? 'The form gives this field no valid type.')
  }
  return { json: writeTree({ kind: 'object', members: [...members] }), texts, wrong }
}

function readValue(text: string): Json | undefined {
  // `readJson` accepts `007`, and the server does not.
  return /^\s*-?0\d/.test(text) ? undefined : readJson(text)
}

function isNull(value: Json): boolean {
  return value.kind === 'word' && value.text === 'null'
}

function hasType(value: Json, type: string): boolean {
  if (value.kind === 'number') return type === 'number' || (type === 'integer' && Number.isInteger(Number(value.text)))
  if (value.kind === 'word') return type === 'boolean' && !isNull(value)
  return type === (value.kind === 'list' ? 'array' : value.kind)
}
