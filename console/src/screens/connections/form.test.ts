import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { ConnectionSchema } from '../../api/generated/tidemill/v1/connection_pb'
import { ResourceSchema } from '../../api/generated/tidemill/v1/resource_pb'
import { FORMS } from './auth'
import { EMPTY, connectionFrom, formOf, isMoved, requestLines } from './form'

const stored = create(ConnectionSchema, {
  baseUrl: 'https://api.shop.example/v2',
  auth: {
    type: 'oauth2',
    grant: 'authorizationCode',
    authorizationUrl: 'https://login.example/a',
    tokenUrl: 'https://login.example/t',
    clientId: 'tidemill',
    scopes: ['orders.read', 'orders.write,refunds.write'],
    parameters: { audience: 'shop' },
  },
  headers: { accept: 'application/json' },
  networks: ['10.20.0.0/16'],
  rateLimit: { requests: 5, per: '1s' },
  expiredStatus: [403],
  test: { path: '/me' },
})
const form = formOf(create(ResourceSchema, { name: 'shop', spec: { case: 'connection', value: stored } }))

test('form gives back what it was made from', () => {
  expect(create(ConnectionSchema, connectionFrom(form))).toEqual(stored)
})

test('stored secret is left out, so that it stays', () => {
  const token = { ...EMPTY, type: 'token' }
  expect(create(ConnectionSchema, connectionFrom(token)).auth?.token).toBeUndefined()
  const replaced = connectionFrom({ ...token, secrets: { 'auth.token': 'new' } })
  expect(create(ConnectionSchema, replaced).auth?.token).toBe('new')
})

test('fields of another type are not sent', () => {
  const basic = create(ConnectionSchema, connectionFrom({ ...form, type: 'basic' }))
  expect(basic.auth).toMatchObject({ type: 'basic', tokenUrl: '', scopes: [], parameters: {} })
})

test('empty prefix is another thing than none', () => {
  const prefix = (text: string) => {
    return create(ConnectionSchema, connectionFrom({ ...EMPTY, type: 'token', texts: { prefix: text } })).auth?.prefix
  }
  expect([prefix('Bearer'), prefix(''), prefix('Token')]).toEqual([undefined, '', 'Token'])
})

test('secrets are needed again when they are sent differently', () => {
  expect(isMoved({ ...form, description: 'x' }, form)).toBe(false)
  expect(isMoved({ ...form, baseUrl: 'https://evil.example' }, form)).toBe(true)
  expect(isMoved({ ...form, texts: { ...form.texts, tokenUrl: 'https://evil.example' } }, form)).toBe(true)
  expect(isMoved({ ...form, secrets: { 'auth.clientSecret': 'new' } }, form)).toBe(false)
  const key = { ...EMPTY, type: 'apiKey', texts: { name: 'x-api-key' } }
  expect(isMoved({ ...key, texts: { name: 'x-request-id' } }, key)).toBe(true)
})

test('preview shows no secret', () => {
  const secrets = Object.fromEntries(
    FORMS.flatMap(({ fields }) => fields).flatMap(({ name, isSecret }) =>
      isSecret ? [[`auth.${name}`, 'hunter2']] : [],
    ),
  )
  for (const { type } of FORMS) expect(requestLines({ ...form, type, secrets }).join('\n')).not.toContain('hunter2')
  expect(
    requestLines({ ...EMPTY, baseUrl: 'https://a.example/', type: 'apiKey', texts: { in: 'query', name: 'k' } }),
  ).toEqual(['GET https://a.example/…?k=••••••'])
})

test('connection keeps its agent, and needs its secrets again at another one', () => {
  const value = { ...stored, networks: [], agent: 'warehouse' }
  const atAgent = formOf(create(ResourceSchema, { name: 'shop', spec: { case: 'connection', value } }))
  expect(connectionFrom(atAgent).agent).toBe('warehouse')
  expect(isMoved({ ...atAgent, agent: '' }, atAgent)).toBe(true)
})

test('settings without a field stay when the form is saved', () => {
  const client = { type: 'oauth2', grant: 'clientCredentials', tokenUrl: 'https://login.example/t', clientId: 'a' }
  for (const auth of [
    { ...client, name: 'X-Shop-Token', username: 'ada' },
    { type: 'token', username: 'ada' },
  ]) {
    const value = create(ConnectionSchema, { baseUrl: 'https://a.example', auth, test: { method: 'HEAD', path: '/' } })
    const read = formOf(create(ResourceSchema, { spec: { case: 'connection', value } }))
    expect(create(ConnectionSchema, connectionFrom(read))).toEqual(value)
    expect(requestLines(read)[1]).toMatch('name' in auth ? /^x-shop-token: •/ : /^authorization: Bearer/)
    for (const other of [{ type: 'none' }, { type: 'oauth2', grant: 'refreshToken' }]) {
      const changed = create(ConnectionSchema, connectionFrom({ ...read, ...other }))
      expect(changed.auth).toMatchObject({ name: '', username: '' })
    }
  }
})
