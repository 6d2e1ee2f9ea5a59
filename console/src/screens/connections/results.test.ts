import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { TestConnectionResponseSchema } from '../../api/generated/tidemill/v1/connection_pb'
import { resultsOf } from './results'

test('success of one machine does not hide the failure of another', () => {
  const { checks } = create(TestConnectionResponseSchema, {
    checks: [
      { machine: 'one', name: 'agent', ok: true },
      { machine: 'one', name: 'name', detail: 'erp.local' },
      { machine: 'two', name: 'agent', ok: true },
      { machine: 'two', name: 'status', ok: true, detail: '200' },
    ],
  })
  expect(resultsOf(checks)).toEqual([
    { machine: 'one', ok: false, text: 'The host was not found: erp.local' },
    { machine: 'two', ok: true, text: '200' },
  ])
})
