import { expect, test } from 'vitest'
import { byName } from './search'

test('flows are sorted without regard to case, and numbers by their value', () => {
  const flows = ['Open orders', 'big', 'flow-19', 'flow-2'].map((name) => ({ name }))
  expect(byName(flows).map(({ name }) => name)).toEqual(['big', 'flow-2', 'flow-19', 'Open orders'])
})
