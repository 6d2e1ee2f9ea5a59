import { expect, test } from 'vitest'
import { readText } from '../document/flow-text'
import { withoutSchedule } from './remove'

test.each([
  ['trigger: {schedule: {every: 5m}}', { webhook: false }],
  ['trigger:\n  schedule:\n    every: 5m', { webhook: false }],
  ['cron: 0 8 * * *', { webhook: false }],
  ['trigger: {schedule: {every: 5m}, webhook: false}', { webhook: false }],
  ['trigger: {schedule: {every: 5m}, tool: true}', { tool: true }],
  ['trigger: {schedule: {every: 5m}, webhook: {authentication: token}}', { webhook: { authentication: 'token' } }],
])('removal of a schedule opens no webhook: %s', (written, trigger) => {
  expect(readText(withoutSchedule(`name: a\n${written}\n`)).value).toEqual({ name: 'a', trigger })
})

test('flow without a schedule keeps its default webhook', () => {
  expect(withoutSchedule('name: a\n')).toBe('name: a\n')
})
