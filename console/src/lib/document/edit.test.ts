import { readFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { appendItems, changeValue, removeItems, removeValue, setValue, setValues } from './edit'
import { type Path, readText } from './flow-text'
import { yamlOfJson } from './style'

const ORDERS = `# Copies new orders to the CRM.
name: orders-to-crm   # unique

trigger:
  schedule: {cron: "*/15 * * * 1-5", timezone: Europe/Berlin}
graph:
  nodes:
    - {id: fetch, componentId: shop,      function: getOrders}   # from the shop
    # Writes contacts.
    - id: push
      componentId: crm
      function: upsert
      fields:
        # Ada wants this.
        mail: $.mail
        note: |
          two
          lines
      retry: {maxAttempts: 5}   # the CRM is slow

    - {id: report, componentId: http, function: request}
  edges:
    - {source: fetch, target: push}
    - {source: push, target: report}
`

describe('setValue', () => {
  it('replaces one word and keeps everything around it', () => {
    const text = setValue(ORDERS, ['graph', 'nodes', 0, 'function'], 'listOrders')
    expect(text).toBe(ORDERS.replace('getOrders', 'listOrders'))
  })

  it('keeps the quotes of a text', () => {
    const text = setValue(ORDERS, ['trigger', 'schedule', 'cron'], '0 8 * * *')
    expect(text).toBe(ORDERS.replace('*/15 * * * 1-5', '0 8 * * *'))
  })

  it('adds a missing key behind the others', () => {
    expect(setValue(ORDERS, ['graph', 'nodes', 0, 'join'], 'all')).toContain(
      'function: getOrders, join: all}   # from the shop',
    )
    expect(setValue(ORDERS, ['graph', 'nodes', 1, 'timeout'], '30s')).toContain(
      '# the CRM is slow\n      timeout: 30s\n\n    - {id: report',
    )
  })

  it('creates the maps on the way', () => {
    const text = setValue(ORDERS, ['graph', 'edges', 1, 'config', 'condition'], 'total > 500')
    expect(text).toContain('- {source: push, target: report, config: {condition: total > 500}}\n')
    expect(setValue('name: a\n', ['trigger', 'schedule', 'every'], '5m')).toBe(
      'name: a\ntrigger:\n  schedule: {every: 5m}\n',
    )
  })

  it('writes long values on several lines', () => {
    const text = setValue(ORDERS, ['graph', 'nodes', 1, 'fields', 'note'], 'one\ntwo')
    expect(text).toContain('        note: |-\n          one\n          two\n      retry:')
  })

  it('keeps JSON as JSON', () => {
    expect(setValue('{"name": "a", "graph": {"nodes": []}}', ['name'], 'b')).toBe(
      '{"name": "b", "graph": {"nodes": []}}',
    )
    expect(setValue('{"a": 1}', ['b'], { c: 'd' })).toBe('{"a": 1, "b": {"c":"d"}}')
  })

  it('starts an empty text', () => {
    expect(setValue('', ['name'], 'a')).toBe('name: a\n')
  })

  it('keeps an anchor that other places refer to', () => {
    const text = 'retry: &r {maxAttempts: 5}\nother: *r\n'
    const changed = setValue(text, ['retry'], { maxAttempts: 6 })
    expect(readText(changed).value).toEqual({ retry: { maxAttempts: 6 }, other: { maxAttempts: 6 } })
  })

  it('writes a copy if the value belongs to another place', () => {
    const text = 'retry: &r {maxAttempts: 5}\nother: *r\n'
    const changed = setValue(text, ['other', 'maxAttempts'], 6)
    expect(readText(changed).value).toEqual({ retry: { maxAttempts: 5 }, other: { maxAttempts: 6 } })
  })
})

describe('removeValue', () => {
  it('removes a key with its lines and the comment above', () => {
    const text = removeValue(ORDERS, ['graph', 'nodes', 1, 'fields', 'mail'])
    expect(text).toBe(ORDERS.replace('        # Ada wants this.\n        mail: $.mail\n', ''))
  })

  it('removes maps that get empty', () => {
    const text = 'name: a\ngraph:\n  edges:\n    - {source: a, target: b, config: {condition: x}}\n'
    expect(removeValue(text, ['graph', 'edges', 0, 'config', 'condition'])).toContain('- {source: a, target: b}\n')
    expect(removeValue(ORDERS, ['trigger', 'schedule'])).toBe(ORDERS.replace(/trigger:\n.*\n/, ''))
  })

  it('keeps the sign of a list item whose first key goes', () => {
    const text = removeValue(ORDERS, ['graph', 'nodes', 1, 'id'])
    expect(text).toContain('    - componentId: crm\n')
  })
})

describe('values from another place', () => {
  const SHARED = `nodes:
  - &d
    id: a
    fields: &f {method: POST, url: u, headers: {a: b, c: d}}
    waitFor: {from: [{role: boss}], within: 1d}
  - {<<: *d, id: b}
  - &e
    <<: *d
    id: c # stays
    waitFor: {within: 2d}
  - {id: d, fields: *f}
  - {<<: [*e, *d], id: e}
`
  const before = readText(SHARED).value

  it.each<[Path, unknown]>([
    [['nodes', 1, 'waitFor', 'within'], '3d'],
    [['nodes', 1, 'fields', 'url'], 'v'],
    [['nodes', 1, 'waitFor', 'from', 0, 'role'], 'clerk'],
    [['nodes', 4, 'fields', 'headers', 'new'], 'x'],
    [['nodes', 3, 'fields'], { method: 'PUT', url: 'longer', headers: { a: 'b' } }],
    [['nodes', 1], { id: 'b', fields: { method: 'PUT', url: 'v' } }],
  ])('keep their siblings when %j changes', (path, value) => {
    const changed = readText(changeValue(SHARED, path, value))
    expect(changed.value, changed.text).toEqual(changedCopy(before, path, value))
    expect(changed.problems).toEqual([])
  })

  it.each<[Path]>([
    [['nodes', 3, 'fields', 'headers', 'a']],
    [['nodes', 1, 'fields', 'url']],
    [['nodes', 1, 'waitFor']],
    [['nodes', 4, 'fields']],
  ])('lose only %j when it is removed', (path) => {
    const changed = readText(removeValue(SHARED, path))
    expect(changed.value, changed.text).toEqual(changedCopy(before, path, undefined))
  })

  it('do not replace a removed key, and the map keeps its anchor and comments', () => {
    const { text, value, problems } = readText(removeValue(SHARED, ['nodes', 2, 'waitFor', 'within']))
    expect(problems).toEqual([])
    expect(value).toHaveProperty('nodes.2.fields.url', 'u')
    expect(value).not.toHaveProperty('nodes.2.waitFor')
    expect(text).toContain('id: c # stays')
  })

  it('stay shared when another key is removed', () => {
    expect(removeValue('a: &a {x: 1}\nb: {<<: *a, y: 2}\n', ['b', 'y'])).toBe('a: &a {x: 1}\nb: {<<: *a}\n')
  })
})

describe('lists', () => {
  it('loses items with the comments above them', () => {
    const text = removeItems(ORDERS, ['graph', 'nodes'], [1])
    expect(text).not.toContain('Writes contacts')
    expect(text).toContain('# from the shop\n\n    - {id: report')
  })

  it('gets items in its own style', () => {
    const text = appendItems(ORDERS, ['graph', 'edges'], [{ source: 'fetch', target: 'report', on: 'error' }])
    expect(text).toBe(`${ORDERS}    - {source: fetch, target: report, on: error}\n`)
  })

  it('can lose all items and get new ones', () => {
    const empty = removeItems(ORDERS, ['graph', 'edges'], [0, 1])
    expect(empty).toContain('  edges: []\n')
    const text = appendItems(empty, ['graph', 'edges'], [{ source: 'a', target: 'b' }])
    expect(text).toContain('  edges:\n    - {source: a, target: b}\n')
  })
})

it.each([
  '  two\n four\n',
  'ends\n\n',
  '\n',
  ' ',
  '- a: b # c',
  '{"a": [1, 2}',
  'it\'s "quoted"',
  'tab\tand \\ slash',
  'a\n\n\tb',
  '*/5 * * * *',
  '~',
  'null',
  '0x10',
  'ünï 😀',
  '@x',
])('any text can be typed into a field: %j', (typed) => {
  for (const path of [
    ['graph', 'nodes', 0, 'function'],
    ['graph', 'nodes', 1, 'fields', 'note'],
    ['graph', 'nodes', 1, 'fields', 'new'],
    ['graph', 'edges', 0, 'config', 'condition'],
  ]) {
    const once = setValue(ORDERS, path, typed)
    // Somebody types the text letter by letter, so each step begins with the last one.
    const twice = setValue(once, path, `${typed}x`)
    for (const [text, expected] of [
      [once, typed],
      [twice, `${typed}x`],
      [setValue(twice, path, typed), typed],
    ]) {
      const found = path.reduce<unknown>((value, key) => (value as Record<string, unknown>)[key], readText(text).value)
      expect(found, text).toBe(expected)
      expect(text).toContain('# Ada wants this.')
    }
  }
})

it('changeValue touches only what differs', () => {
  const fields = { mail: '$.email', note: 'two\nlines\n', source: 'shop' }
  const text = changeValue(ORDERS, ['graph', 'nodes', 1, 'fields'], fields)
  expect(text).toContain('        # Ada wants this.\n        mail: $.email\n')
  expect(text).toContain('          lines\n        source: shop\n')
})

it('yamlOfJson orders keys and keeps all digits', () => {
  const json =
    '{"graph":{"edges":[],"nodes":[{"componentId":"log","fields":{"n":12345678901234567890},"function":"write","id":"a"}]},"name":"x","trigger":{"schedule":{"catchUp":{"policy":"one","window":"1h"},"cron":"0 8 * * *","dst":{"gap":"shift","overlap":"first"},"overlap":"allow","timezone":"UTC"}}}'
  expect(yamlOfJson(json)).toBe(`name: x
trigger:
  schedule: {cron: 0 8 * * *}
graph:
  nodes:
    - {id: a, componentId: log, function: write, fields: {n: 12345678901234567890}}
  edges: []
`)
})

// Real documents: whatever is set, removed or added in the text must give the value that the same change gives.
describe.each(['index', 'mix', 'logic-gateway-flows', 'test-component-flow', 'rebound-test'])('%s.json', (file) => {
  const data: unknown = JSON.parse(
    readFileSync(new URL(`../../../../tests/data/oih-flows/${file}.json`, import.meta.url), 'utf8'),
  )
  const documents = Array.isArray(data) ? data : [data]
  const texts = documents.flatMap((document) => {
    const json = JSON.stringify(document)
    return [json, JSON.stringify(document, null, 2), yamlOfJson(json)]
  })

  it('has the same value as YAML', () => {
    documents.forEach((document, index) => expect(readText(texts[index * 3 + 2]).value).toEqual(document))
  })

  it('takes every change of a single value', () => {
    for (const text of texts) {
      const { value } = readText(text)
      paths(value).forEach((path, index) => {
        const next = ['a: b, c', 'two\nlines', 7, { k: ['v'] }, [], null][index % 6]
        const changed = setValue(text, path, next)
        expect(readText(changed).problems, changed).toEqual([])
        expect(readText(changed).value, `${path.join('/')}\n${changed}`).toEqual(changedCopy(value, path, next))
        const grown = setValue(text, [...path.slice(0, -1), 'new key'], 'x')
        if (typeof path.at(-1) === 'string') {
          expect(readText(grown).value, grown).toEqual(changedCopy(value, [...path.slice(0, -1), 'new key'], 'x'))
        }
      })
    }
  })

  it('takes the removal of any node', () => {
    for (const text of texts) {
      const value = readText(text).value as { graph: { nodes: unknown[] } }
      value.graph.nodes.forEach((_, index) => {
        const nodes = value.graph.nodes.filter((_, other) => other !== index)
        const changed = removeItems(text, ['graph', 'nodes'], [index])
        expect(readText(changed).value, changed).toEqual(changedCopy(value, ['graph', 'nodes'], nodes))
        const back = appendItems(changed, ['graph', 'nodes'], [value.graph.nodes[index]])
        expect(readText(back).value, back).toEqual(
          changedCopy(value, ['graph', 'nodes'], [...nodes, value.graph.nodes[index]]),
        )
      })
    }
  })
})

it('setValues changes several places at once', () => {
  const text = setValues(ORDERS, [
    [['graph', 'nodes', 0, 'id'], 'get'],
    [['graph', 'edges', 0, 'source'], 'get'],
  ])
  expect(text).toBe(ORDERS.replace('id: fetch', 'id: get').replace('source: fetch', 'source: get'))
})

function paths(value: unknown, path: Path = []): Path[] {
  if (typeof value !== 'object' || value === null) return path.length > 0 ? [path] : []
  const keys: Path = Array.isArray(value) ? value.map((_, index) => index) : Object.keys(value)
  const below = keys.flatMap((key) => paths((value as Record<string | number, unknown>)[key], [...path, key]))
  return path.length > 0 ? [path, ...below] : below
}

function changedCopy(value: unknown, path: Path, next: unknown): unknown {
  const copy = structuredClone(value) as Record<string | number, unknown>
  let place = copy
  for (const key of path.slice(0, -1)) place = place[key] as typeof place
  place[path.at(-1) ?? ''] = next
  return copy
}

it('long text with line breaks stays valid inside of brackets', () => {
  for (const value of [
    '{\n  "id": (id),\n  "total": (total),\n  "more": 1\n}',
    `Dear Ada\n\n${'word '.repeat(20)}\nBye`,
  ]) {
    const changed = readText(setValue('a:\n  b:\n    c: {d: x}\n', ['a', 'b', 'c', 'd'], value))
    expect(changed.problems).toEqual([])
    expect(changed.value).toEqual({ a: { b: { c: { d: value } } } })
  }
})
