import { expect, it } from 'vitest'
import { readText } from './flow-text'
import { isMisread, textOf } from './stored'

it.each([
  ['flowSettings: {a: [?x]}', '{"flowSettings":{"a":[{"x":null}]}}'],
  ['description: &x?y z', '{"description":"?y z"}'],
  ['flowSettings: {a: !!binary aGk=}', '{"flowSettings":{"a":"aGk="}}'],
  ['flowSettings: {a: 9007199254740993}', '{"flowSettings":{"a":9007199254740995}}'],
  ['flowSettings: {timeout: 60s}', '{"flowSettings":{"timeout":"1m"}}'],
  ['flowSettings: {a: null}', '{}'],
  ['trigger: {webhook: {authentication: token}}', '{"trigger":{"webhook":{}}}'],
  ['name: a', '{"name":"a","timeout":"1s"}'],
])('replaces %s, if the server has read %s', (source, document) => {
  expect(isMisread({ source, document })).toBe(true)
  expect(readText(textOf({ source, document })).value).toEqual(readText(document).value)
})

it.each([
  ['{_id: a, description: null, labels: {}, timeout: 90s}', '{"timeout":"1m30s"}'],
  ['{concurrency: 2, trigger: {webhook: true}}', '{"concurrency":{"max":2},"trigger":{"webhook":{}}}'],
  ['trigger: {webhook: {requestIdHeader: X-Id, reply: async}}', '{"trigger":{"webhook":{"requestIdHeader":"x-id"}}}'],
  ['graph: {nodes: [{id: a, fields: {}, join: each}]}', '{"graph":{"edges":[],"nodes":[{"id":"a"}]}}'],
  ['input: {a: [1e20, 1.0, 9007199254740993]}', '{"input":{"a":[100000000000000000000,1,9007199254740993]}}'],
])('keeps %s, which the server stores as %s', (source, document) => {
  expect(textOf({ source, document })).toBe(source)
})

it('does not merge a key << of a JSON document', () => {
  const document = '{"flowSettings":{"<<":{"a":1}}}'
  expect(readText(textOf({ source: '', document })).value).toEqual(JSON.parse(document))
})
