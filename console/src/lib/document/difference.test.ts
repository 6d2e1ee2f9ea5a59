import { expect, test } from 'vitest'
import { type Json, readJson, writeTree } from '../json/tree'
import { hiddenLines, jsonDifferences, readable, visibleLines } from './difference'

test('change in the last digit of a large integer is a difference', () => {
  const [before, after] = ['9007199254740992', '9007199254740993']
  const document = (id: string) => `{"id": ${id}, "same": [1, 1.5, 1e30, "2", null]}`
  expect(jsonDifferences(document(before), document(after))).toMatchObject([{ members: [{ before, after }] }])
})

const FLOW = `{"graph":{"edges":[{"source":"a","target":"h"},{"source":"b","target":"h"},
{"config":{"condition":"x"},"source":"b","target":"h"}],"nodes":[{"id":"a"},{"id":"b"},{"id":"b (2)"},{"id":"b"},
{"fields":{"__proto__":{"a":1},"constructor":{},"list":[1,2],"p":{"i":"x"},"p.i":"x",
"xml":{"2":9007199254740992,"1":null,"to":"a"}},"id":"h"}]},"input":{"b":true,"a":false}}`

/** Returns each tree that one change makes of this one. */
function mutations(json: Json): Json[] {
  const lists = <T>(all: T[], change: (one: T) => T[], added: T): T[][] => [
    [...all, added],
    ...all.flatMap((one, at) => [
      all.toSpliced(at, 1),
      ...change(one).map((other) => all.with(at, other)),
      ...(at > 0 ? [all.with(at, all[at - 1]).with(at - 1, one)] : []),
    ]),
  ]
  const nothing: Json = { kind: 'word', text: 'null' }
  if (json.kind === 'list') return lists(json.items, mutations, nothing).map((items) => ({ kind: 'list', items }))
  if (json.kind === 'object') {
    const change = ([key, value]: [string, Json]) => mutations(value).map((other): [string, Json] => [key, other])
    return lists(json.members, change, ['toString', nothing]).map((members) => ({ kind: 'object', members }))
  }
  if (json.kind === 'number') return [{ kind: 'number', text: String(BigInt(json.text) + 1n) }]
  return [' ', '\u200b'].map((end) => ({ kind: 'string', text: json.text + end }))
}

test('each single change of a document shows up, also beside another change', () => {
  const tree = readJson(FLOW) as Json
  const before = writeTree(tree)
  expect(jsonDifferences(before, before)).toEqual([])
  const all = mutations(tree).map((json) => writeTree(json))
  expect(all.length).toBeGreaterThan(100)
  let unnamed = 0
  for (const after of all) {
    const alone = jsonDifferences(before, after)
    expect(alone, after).not.toEqual([])
    // The server sorts the keys of the document and of its graph, so their order needs no rule.
    if (alone[0].name === 'document') {
      expect(JSON.parse(after)).toEqual(JSON.parse(before))
      unnamed += 1
      continue
    }
    const found = jsonDifferences(before, after.replace('{', '{"decoy":1,')).filter(({ name }) => name !== 'decoy')
    const members = found.flatMap(({ members }) => members)
    expect(members, after).not.toEqual([])
    for (const { before, after } of members) expect(readable(before)).not.toBe(readable(after))
  }
  expect(unnamed).toBe(2)
})

test('texts that differ in a way without a rule are shown whole', () => {
  expect(jsonDifferences('{"a":1,"a":2}', '{"a":2}')).toMatchObject([{ name: 'document' }])
})

test('many harmless changes hide no other one', () => {
  const flow = (headers: object, path: string) => JSON.stringify({ graph: { nodes: [{ id: 'h', headers, path }] } })
  const headers = Object.fromEntries(Array.from({ length: 500 }, (_, at) => [`a-${at}`, '1']))
  const [{ members }] = jsonDifferences(flow({}, '/notes'), flow(headers, '/admin'))
  expect(members.at(-1)).toEqual({ path: 'path', before: '"/notes"', after: '"/admin"' })
})

test('new edge shows its content, and its place before other edges of its target', () => {
  const edge = '{"config":{"mapper":1},"source":"c","target":"h"}'
  expect(jsonDifferences(FLOW, FLOW.replace('[', `[${edge},`))).toMatchObject([
    { kind: 'added', members: [{ after: edge }] },
    { name: 'order of the edges' },
  ])
})

test('key with a dot has another path than a nested key', () => {
  const [{ members }] = jsonDifferences(FLOW, FLOW.replaceAll('i":"x"', 'i":"y"'))
  expect(members.map(({ path }) => path)).toEqual(['fields.p.i', 'fields."p.i"'])
})

test('invisible characters are escaped', () => {
  const shown = ['a "b"\nc', 'a\u202eb', 'a\u00a0b', 'a \nb'].map((text) => readable(JSON.stringify(text)))
  expect(shown).toEqual(['“a "b"\nc”', '"a\\u{202e}b"', '"a\\u{a0}b"', '"a \\nb"'])
})

test('symbols that fonts leave blank are escaped', () => {
  expect(visibleLines('\u2800\ufffc\u{1d159}')).toEqual(['\\u{2800}\\u{fffc}\\u{1d159}'])
})

test('code after a carriage return has a line of its own', () => {
  expect(visibleLines('# note\rimport os\r\n\tx = "é\u202e\u{e0041}"\n')).toEqual([
    '# note\\u{d}',
    'import os',
    '\tx = "é\\u{202e}\\u{e0041}"',
    '',
  ])
})

test('lines with hidden characters are found in texts and keys', () => {
  const fields = { source: 'a\r\n\tb\n# c\rd', list: [1n, null, { 'k\u200b': 'v\u2066' }] }
  expect(hiddenLines({ fields })).toEqual(['# c\\u{d}d', 'k\\u{200b}', 'v\\u{2066}'])
})
