import jsonata from 'jsonata'
import { expect, test } from 'vitest'
import { readMapping, writeMapping } from './mapping'
import { inList, pathOf } from './path'
import { BLANK, TESTS, readFilter, readRules, writeFilter, writeMismatches, writeRules } from './rules'
import { canPreview, expressionFor, insertion, jsonInsertion } from './template'

const run = (expression: string, data: unknown) => jsonata(expression).evaluate(data)

test.each(['total', 'first name', 'a.b', '1st', 'and', 'null', 'größe', 'a`b', '$x', ''])(
  'path of the member "%s" finds its value',
  async (name) => {
    expect(await run(pathOf([1, 'in', name]), [{}, { in: { [name]: 7 } }])).toBe(7)
  },
)

test('place is split at its first item', () => {
  expect(inList(['a', 0, 'b', 1])).toEqual({ list: ['a'], inner: ['b', 1] })
  expect(inList(['a'])).toBeUndefined()
})

test('preview keeps the type of a whole expression, and fails on a missing value in a text', async () => {
  const value = { id: '{% id %}', text: 'No. "{% id %}"', fixed: [1, null] }
  expect(await run(expressionFor(value), { id: 7 })).toEqual({ id: 7, text: 'No. "7"', fixed: [1, null] })
  await expect(run(expressionFor('/a/{% di %}'), { id: 7 })).rejects.toMatchObject({ message: /^di gives no text/ })
  expect([value, 'a', '{% $response.body %}', undefined].map(canPreview)).toEqual([true, false, false, false])
})

test('field gets braces only outside of braces', () => {
  expect(['', '{% a %}/', '{% a & '].map((before) => insertion(before, 'b'))).toEqual(['{% b %}', '{% b %}', 'b'])
  expect(['{"a": ', '{"a": "\\" '].map((before) => jsonInsertion(before, 'b'))).toEqual(['"{% b %}"', '{% b %}'])
})

test('rows are read again as they were written', () => {
  for (const test of TESTS.keys()) {
    for (const value of ['100', '"100"', 'true', 'a and b', 'say "F" \\ $&', '007', '']) {
      const condition = writeRules({ join: 'or', rows: [{ field: 'a.`b c`[0]', test, value }, BLANK] })
      expect(readRules(condition)?.rows.map((row) => row.test)).toEqual([test, 'is'])
      expect(readFilter(writeFilter('orders', condition))).toEqual({ list: 'orders', condition })
    }
  }
})

test('typed number is compared as a number, and an unfinished row keeps nothing', async () => {
  const orders = [{ total: 20 }, { total: 250 }]
  const rows = [{ field: 'total', test: 'is more than', value: '100' }]
  expect(await run(writeFilter('', writeRules({ join: 'and', rows })), orders)).toEqual({ total: 250 })
  expect(await run(writeFilter('', writeRules({ join: 'and', rows: [BLANK] })), orders)).toBeUndefined()
})

test('rows that compare a text with a number are found', async () => {
  const rows = [
    { field: 'total', test: 'is', value: '20' },
    { field: 'zip', test: 'is not', value: '1234' },
    { field: 'zip', test: 'is', value: '"1234"' },
    { field: 'paid', test: 'is', value: 'true' },
  ]
  const order = { total: 20, zip: '1234', paid: 'true' }
  expect(await run(writeMismatches('', rows), order)).toEqual([1, 3])
  expect(await run(writeMismatches('orders', rows), { orders: [{}, order] })).toEqual([1, 3])
  expect(writeMismatches('', [BLANK, rows[2]])).toBe('')
})

test('expression that rows cannot say stays an expression', () => {
  for (const text of ['a = 1 and b = 2 or c = 3', 'a > b', 'a = 1 + 2', 'a=1', 'falsehood', 'a = 1.2.3'])
    expect(readRules(text), text).toBeUndefined()
  for (const text of ['a[b].c[d]', 'a.{"b": c}', '$map(a, b)', '']) expect(readFilter(text), text).toBeUndefined()
})

test('rows of names and values build an object, and are read again', async () => {
  const members = { id: '{% id %}', text: 'No. ({% $string(id) & ")" %}),', count: 1, word: '1', empty: '' }
  const expression = writeMapping(members)
  expect(await run(expression, { id: 7 })).toEqual({ id: 7, text: 'No. (7)),', count: 1, word: '1', empty: '' })
  expect(readMapping(expression)).toEqual(members)
  for (const text of ['{"a": b}', '{\n  "a": b\n}', '{\n  "a": (b) + 1\n}', '{\n  "a": "\\q"\n}', '$'])
    expect(readMapping(text), text).toBeUndefined()
})

test('missing field is not any value', async () => {
  const condition = writeRules({ join: 'and', rows: [{ field: 'status', test: 'is not', value: 'cancelled' }] })
  expect(await run(condition, {})).toBe(true)
})
