import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { MessageSchema } from '../../api/generated/tidemill/v1/common_pb'
import { rejection, sentRequest } from './request'

function read(facts: object) {
  const all = { method: 'POST', url: 'https://a.example/…/b', ...facts }
  return sentRequest(create(MessageSchema, { metadata: new TextEncoder().encode(JSON.stringify(all)) }))
}

test('a request is described with its end', () => {
  expect(read({ status: 201, durationMs: 35, answer: { ok: true } })).toEqual({
    line: 'POST https://a.example/…/b',
    isConnector: false,
    end: 'Answered 201 after 35 ms',
    answer: '{"ok":true}',
  })
  expect(read({ durationMs: 30_000, bodyBytes: 5000 }).end).toBe('No answer after 30.0 s · the body had 5,000 bytes')
  expect(read({}).end).toBe('No answer')
})

test('request of a connector does not miss an answer', () => {
  expect(read({ method: 'sql.query', url: 'mysql://db/shop', durationMs: 35 })).toEqual({
    line: 'sql.query mysql://db/shop',
    isConnector: true,
    end: 'Took 35 ms',
  })
  expect(read({ method: 'sql.write', url: '', remark: 'Ran nothing' }).end).toBe('Ran nothing')
  expect(read({ method: 'table.write', url: '' })).toMatchObject({ line: 'table.write', end: '' })
})

test('a rejected request has the reason of the API', () => {
  expect(rejection('{"status": 422, "body": "no mail"}')).toBe('no mail')
  expect(rejection('{"status": 422, "body": {"field": "mail"}}')).toBe('{\n  "field": "mail"\n}')
  expect(rejection(`{"body": "${'a'.repeat(999)}"}`)).toHaveLength(301)
  expect(rejection('{"status": 500}')).toBe('')
  expect(rejection('')).toBe('')
})
