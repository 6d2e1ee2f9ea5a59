import { describe, expect, it } from 'vitest'
import { appendItems, setValue } from './edit'
import { readText } from './flow-text'
import { yamlOfItems, yamlOfJson } from './style'

const RAW = /[\u0085\u2028\u2029\r]/

describe.each(['0085', '2028', '2029', '000D'])('U+%s', (code) => {
  const sign = String.fromCharCode(parseInt(code, 16))

  it.each(['x_', '_', 'a "b" _ c', 'one\ntwo_three\n', 'back\\_'])('is written only as an escape in %j', (pattern) => {
    const text = pattern.replace('_', sign)
    const map = { [text]: text }
    const written: [string, unknown][] = [
      [yamlOfJson(JSON.stringify({ a: map, b: text })), { a: map, b: text }],
      [yamlOfItems({ a: [map, text] }), { a: [map, text] }],
    ]
    for (const before of ['a: x\n', 'a: "x"\n', "a: 'x'\n", 'a: |\n  x\n', '{"a": "x"}']) {
      written.push([setValue(before, ['a'], text), { a: text }], [setValue(before, ['a'], map), { a: map }])
    }
    for (const before of ['a:\n  b: 1\n', 'a: {b: 1}\n', '{"a": {"b": 1}}']) {
      written.push([setValue(before, ['a', text], text), { a: { b: 1, ...map } }])
    }
    for (const before of ['a:\n  - 1\n', 'a: [1]\n', '{"a": [1]}']) {
      written.push([appendItems(before, ['a'], [text]), { a: [1, text] }])
    }
    for (const [yaml, value] of written) {
      expect(yaml).not.toMatch(RAW)
      expect(readText(yaml)).toMatchObject({ value, problems: [] })
    }
  })

  it.each(['a: 1 # old: _b: 2\n', 'a: "x_y"\n', 'a: |\n  x_y\n'])('is a problem in %j', (pattern) => {
    const from = pattern.indexOf('_')
    const problem = { from, to: from + 1, message: expect.stringContaining(`U+${code}`) }
    expect(readText(pattern.replace('_', sign)).problems).toEqual([problem])
  })
})

it('line ends of Windows are no problem, also after a change', () => {
  const text = 'a: |\r\n  x\r\nb:\r\n  - 1 # one\r\n'
  for (const each of [text, setValue(text, ['a'], 'y'), setValue(text, ['c'], 1), appendItems(text, ['b'], [2])]) {
    expect(readText(each).problems).toEqual([])
  }
})

it('only the first hidden line breaks are listed', () => {
  expect(readText(`# ${'\u2028'.repeat(1000)}`).problems).toHaveLength(20)
})
