import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { FlowSchema } from '../../api/generated/tidemill/v1/flow_pb'
import { freeAlertLabel, notifier } from './alerts'

const ADA = { type: 'user', id: 'ada' }

test('flow for the notices of a private flow has the same owners', () => {
  const flow = create(FlowSchema, { id: 'flw_1', owners: [ADA, { type: 'user', id: 'bob' }] })
  const confirmed = flow.owners.map((owner) => ({ ...owner, confirmation: 'flw_1' }))
  expect(notifier(flow, 'payroll-alert', 'chat').owners).toEqual(confirmed)
})

test('flow for the notices has the default owners if the tenant owns the watched flow', () => {
  const flow = create(FlowSchema, { owners: [ADA, { type: 'tenant' }] })
  expect(notifier(flow, 'orders-alert', 'chat').owners).toEqual([])
})

test('new alert uses no label that the draft already has', () => {
  expect(freeAlertLabel(undefined)).toBe('alert')
  expect(freeAlertLabel({ alert: 'payroll-alert' })).toBe('alert-2')
  expect(freeAlertLabel({ alert: 'payroll-alert', 'alert-2': '' })).toBe('alert-3')
})
