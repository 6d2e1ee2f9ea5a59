import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { FlowSchema, FlowStatus } from '../api/generated/tidemill/v1/flow_pb'
import { plainName, qualified, reference, runsElsewhere, seenIn, split } from './environment'

const { ACTIVE, INACTIVE } = FlowStatus
const flow = create(FlowSchema, {
  id: 'flw_1',
  name: 'mail@home',
  status: ACTIVE,
  activeVersion: 7,
  deployments: [
    { environment: 'default', id: 'flw_1', status: ACTIVE, version: 7 },
    { environment: 'staging', id: 'flw_2', status: INACTIVE, lastActiveVersion: 5 },
  ],
})

test('only an existing environment splits a name', () => {
  const known = ['default', 'staging']
  expect(split('a@b@staging', known)).toEqual({ name: 'a@b', environment: 'staging' })
  for (const name of ['staging', '@staging', 'ada@example.com', 'crm@test']) {
    expect(split(name, known)).toEqual({ name, environment: 'default' })
  }
  expect(['', 'default', 'staging'].map((each) => qualified('crm', each))).toEqual(['crm', 'crm', 'crm@staging'])
})

test('flow has nothing of default in another environment', () => {
  const staging = seenIn(flow, 'staging')
  expect(staging).toMatchObject({ id: 'flw_2', name: 'mail@home@staging', status: INACTIVE, activeVersion: 0 })
  expect(staging.lastActiveVersion).toBe(5)
  expect(plainName(staging)).toBe('mail@home')
  expect([runsElsewhere(staging), runsElsewhere(flow)]).toEqual([['default'], []])
})

test('flow has a reference where it has never run', () => {
  const elsewhere = seenIn(flow, 'test')
  expect([elsewhere.id, reference(elsewhere), reference(flow)]).toEqual(['', 'flw_1@test', 'flw_1'])
})
