import { describe, expect, it } from 'vitest'
import { setValue } from './edit'
import { readText } from './flow-text'
import { yamlOfItems, yamlOfJson } from './style'

const ADDRESS = `0x${'ab'.repeat(20)}`

/** Plain scalars, and the values that `visit_untagged_scalar` of yaml_serde gives them. */
const SCALARS: [string, unknown][] = [
  ...['01067', '+0049', '-007', '00', '1_000', '0X1F', '0x', '0x-1', '0b2', '0o8', '+-1', ADDRESS].map(asText),
  ...['1e999', 'inf', 'NaN', '+.nan', '.', '1e', '12:30', '2027-01-01', 'yes', 'off', 'tRUE'].map(asText),
  ['0', 0],
  ['-0', 0],
  ['+49', 49],
  ['-12', -12],
  ['18446744073709551615', 18446744073709551615n],
  [`1${'0'.repeat(40)}`, 1e40],
  ['0b101', 5],
  ['+0b101', 5],
  ['-0b101', -5],
  ['0o17', 15],
  ['-0o17', -15],
  ['0x1F', 31],
  ['+0x1F', 31],
  ['-0x1f', -31],
  ['01.5', 1.5],
  ['1.', 1],
  ['-.5', -0.5],
  ['01e3', 1000],
  ['True', true],
  ['FALSE', false],
  ['~', null],
  ['Null', null],
]

function asText(scalar: string): [string, string] {
  return [scalar, scalar]
}

describe.each(SCALARS)('%s', (scalar, value) => {
  it('has the value that the server reads, also in a copy', () => {
    const read = readText(`a: ${scalar}\n`).value
    expect(read).toEqual({ a: value })
    expect(readText(yamlOfItems({ nodes: [read] })).value).toEqual({ nodes: [{ a: value }] })
  })

  it('is text as a key', () => {
    expect(readText(`${scalar}: a\n`).value).toEqual({ [scalar]: 'a' })
  })

  it('gets quotes as a text unless the server reads it as text', () => {
    for (const text of [setValue('', ['a'], scalar), yamlOfJson(JSON.stringify({ a: scalar }))]) {
      if (value !== scalar) expect(text).toBe(`a: "${scalar}"\n`)
      expect(readText(text).value).toEqual({ a: scalar })
    }
  })
})

it('reports a merge key in quotes, because the server merges it too', () => {
  for (const key of ['"<<"', "'<<'", '"\\x3c<"']) expect(readText(`{${key}: {a: 1}}`).problems).toHaveLength(1)
  expect(readText('{<<: {a: 1}, b: "<<"}').problems).toEqual([])
})
