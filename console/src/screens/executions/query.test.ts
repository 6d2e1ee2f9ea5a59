import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { ExecutionSchema, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
import { type Filters, queryOf } from './query'
import type { Range } from './range'

const NONE: Filters = { state: '', flow: '', cause: '', from: '', to: '', q: '', environment: '' }
const range: Range = { from: 60_000, to: 120_000, minutes: 1, isLive: true }
const { FAILED, TIMED_OUT } = ExecutionState

test('filters become one request', () => {
  const { request, keep } = queryOf({ ...NONE, state: 'failed', flow: 'orders' }, range, { words: '' })
  expect(request).toMatchObject({ flow: 'orders', states: [FAILED, TIMED_OUT], from: { seconds: 60n } })
  expect(request.to).toBeUndefined()
  expect(keep).toBeUndefined()
})

test('cause decides about flow and state', () => {
  const filters = { ...NONE, state: 'succeeded', flow: 'returns', cause: 'orders/push/TIMEOUT' }
  const { request } = queryOf(filters, { ...range, isLive: false }, { words: '' })
  expect(request).toMatchObject({ flow: 'orders', failedNode: 'push', errorCode: 'TIMEOUT', to: { seconds: 120n } })
  expect(request.states).toEqual([FAILED, TIMED_OUT])
})

test('executions without time are those without a code', () => {
  const { keep } = queryOf({ ...NONE, cause: 'orders/push/' }, range, { words: '' })
  expect(keep?.(create(ExecutionSchema, { errorCode: 'TIMEOUT' }))).toBe(false)
  expect(keep?.(create(ExecutionSchema, {}))).toBe(true)
})

test('list has one environment, but a request id is found in all', () => {
  const filters = { ...NONE, environment: 'staging' }
  expect(queryOf(filters, range, { words: '' }).request.environment).toBe('staging')
  expect(queryOf(filters, range, { requestId: 'r-1', isAnyTime: true, words: '' }).request.environment).toBeUndefined()
})

test('request id finds its execution at any time', () => {
  const { request } = queryOf(NONE, range, { requestId: 'r-1', isAnyTime: true, words: '' })
  expect(request).toMatchObject({ requestId: 'r-1' })
  expect(request.from).toBeUndefined()
})

test('label is found only in the chosen environment', () => {
  const meaning = { labelContains: '48213', isAnyTime: true, words: '' }
  const { request } = queryOf({ ...NONE, environment: 'staging' }, range, meaning)
  expect(request).toMatchObject({ labelContains: '48213', environment: 'staging' })
  expect(request.from).toBeUndefined()
})
