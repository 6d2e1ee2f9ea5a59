// Gives plain scalars the types that the server gives them (`visit_untagged_scalar` of yaml_serde). Reading and writing
// must both use this schema, or a copy of a value can mean something else to the server.

import type { ScalarTag, SchemaOptions, Tags } from 'yaml'

const INT = 'tag:yaml.org,2002:int'
const FLOAT = 'tag:yaml.org,2002:float'

/** Options for every YAML document of a flow. */
export const SCHEMA: SchemaOptions = {
  schema: 'core',
  customTags: (core) => [KEY, INTEGER, ...core.flatMap(adapt)],
}

/** Keys are text as written: `1.10` is not `1.1`. Only `<<` has another meaning. */
const KEY: ScalarTag = { tag: 'tag:yaml.org,2002:str', default: 'key', test: /^(?!<<$)/, resolve: (text) => text }

/** Also matches `01067`, which is text. So the console writes it in quotes, which other programs need. */
const INTEGER: ScalarTag = {
  tag: INT,
  default: true,
  test: /^[-+]?(?:\d+|0b[01]+|0o[0-7]+|0x[\da-fA-F]+)$/,
  identify: (value) => typeof value === 'bigint',
  resolve: readInteger,
  stringify: ({ value }) => String(value),
}

function readInteger(text: string): bigint | number | string {
  const digits = text.replace(/^[-+]/, '')
  if (/^0\d/.test(digits)) return text
  const value = text.startsWith('-') ? -BigInt(digits) : BigInt(digits)
  if (value >= -(2n ** 127n) && value < 2n ** 128n) return value
  // Beyond 128 bits, the server reads decimal digits as a float and all others as text.
  return digits.startsWith('0') || overflows(text) ? text : Number(text)
}

/** Drops the integers of the core schema, and makes its floats read `1e999` as text. */
function adapt(tag: Tags[number]): Tags {
  if (typeof tag === 'string' || tag.collection) return [tag]
  if (tag.tag === INT) return []
  if (tag.tag !== FLOAT) return [tag]
  return [{ ...tag, resolve: (text, ...rest) => (overflows(text) ? text : tag.resolve(text, ...rest)) } as ScalarTag]
}

function overflows(text: string): boolean {
  return Math.abs(Number(text)) === Infinity
}
