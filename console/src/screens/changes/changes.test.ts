import { create } from '@bufbuild/protobuf'
import { expect, it } from 'vitest'
import { JournalRecordSchema } from '../../api/generated/tidemill/v1/journal_pb'
import { changesOf, endOf, wordsOf } from './changes'

function record(kind: string, person: string, flow: number, more = {}) {
  const flowId = new Uint8Array(flow ? 16 : 0).fill(flow)
  return create(JournalRecordSchema, { kind, actor: `user:${person}`, flowId, ...more })
}

it('joins the edits of one person, but not across a version or another person', () => {
  const changes = changesOf([
    record('flow.modified', 'ada', 1),
    record('flow.modified', 'ben', 2),
    record('connection.renewed', 'ben', 0),
    record('flow.modified', 'ada', 1),
    record('flow.published', 'ada', 1, { version: 2 }),
    record('flow.modified', 'ada', 1),
    record('flow.modified', 'ben', 1),
    record('connection.changed', 'ben', 0, { detail: 'shop' }),
  ])
  expect(changes.map(({ person, words, times }) => `${person} ${words} ${times}`)).toEqual([
    'ada edited the draft 2',
    'ben edited the draft 1',
    'ada published version 2 1',
    'ada edited the draft 1',
    'ben edited the draft 1',
    'ben changed the connection shop 1',
  ])
})

it('tells a login from other tokens', () => {
  const words = (kind: string, detail: string) => wordsOf(record(kind, 'ada', 0, { detail }))
  const login = 'login-7af62c3277ce089b4e7f1441'
  expect(words('token.created', login)).toBe(`logged in (token ${login})`)
  expect(words('token.deleted', login)).toBe(`ended a login (token ${login})`)
  expect(words('token.created', 'login-bot')).toBe('created the token login-bot')
})

it('ends a day at the local midnight after it', () => {
  expect(endOf('2026-03-31')).toBe(new Date(2026, 3, 1).getTime())
  expect(endOf('')).toBe(Infinity)
})
