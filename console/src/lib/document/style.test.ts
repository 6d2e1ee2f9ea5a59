import { expect, it } from 'vitest'
import { setValue } from './edit'
import { yamlOfItems, yamlOfJson } from './style'

const QUOTED = ['?.csv', ':id', 'a:?b', '\t\n', '\n\ta', ' \n'].map((text) => [text, JSON.stringify(text)])
const ESCAPED = ['007f', '0080', '009f', 'feff', 'fffe', 'ffff'].map((code) => [
  `a${String.fromCharCode(parseInt(code, 16))}`,
  `"a\\u${code}"`,
])

it.each([...QUOTED, ...ESCAPED])('%j is written as %s, which the server reads correctly', (text, written) => {
  expect(yamlOfJson(JSON.stringify({ a: text }))).toBe(`a: ${written}\n`)
  expect(yamlOfItems({ a: [{ [text]: 1 }] })).toContain(`${written}: 1`)
  expect(setValue('a: [x]\n', ['a', 0], text)).toBe(`a: [${written}]\n`)
  expect(setValue('a: {b: 1}\n', ['a', text], 2)).toBe(`a: {b: 1, ${written}: 2}\n`)
  expect(setValue('{"a": 1}', ['a'], text)).toBe(`{"a": ${written}}`)
})

it('signs in the middle of a text need no quotes', () => {
  expect(setValue('a: [x]\n', ['a', 0], 'https://a.example/?q=1')).toBe('a: [https://a.example/?q=1]\n')
})
