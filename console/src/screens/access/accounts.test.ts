import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { ResourceSchema } from '../../api/generated/tidemill/v1/resource_pb'
import { accountOf, byArea, grantWords, grantsOf, permissionsOf } from './accounts'

test('account has the permissions of all its roles', () => {
  const role = (name: string, permissions: string[]) => {
    return create(ResourceSchema, { name, spec: { case: 'role', value: { permissions } } })
  }
  const all = [role('a', ['flows.read', 'logs.read']), role('b', ['flows.read', 'flows.write']), role('c', ['x.y'])]
  const found = permissionsOf(['a', 'b'], all)
  expect(found).toEqual(['flows.read', 'flows.write', 'logs.read'])
  expect(byArea(found)).toEqual([
    ['flows', ['flows.read', 'flows.write']],
    ['logs', ['logs.read']],
  ])
})

test('users and programs have one form', () => {
  const value = { displayName: 'Ada', grants: [{ role: 'admin' }], disabled: true }
  const user = create(ResourceSchema, { name: 'ada', spec: { case: 'user', value } })
  expect(accountOf(user)).toEqual({ name: 'ada', text: 'Ada', roles: ['admin'], limits: [], disabled: true })
  expect(accountOf(undefined)).toEqual({ name: '', text: '', roles: [], limits: [], disabled: false })
})

test('saved account keeps the environments of its grants', () => {
  const grants = [
    { role: 'developer', environments: ['staging'] },
    { role: 'viewer', environments: ['test'] },
    { role: 'developer', environments: ['test'] },
    { role: 'viewer' },
  ]
  const saved = grantsOf(accountOf(create(ResourceSchema, { name: 'ada', spec: { case: 'user', value: { grants } } })))
  expect(saved).toEqual([
    { role: 'developer', environments: ['staging', 'test'] },
    { role: 'viewer', environments: [] },
  ])
  expect(grantWords(saved)).toBe('developer (staging, test), viewer')
})
