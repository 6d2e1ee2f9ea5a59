import { create } from '@bufbuild/protobuf'
import { timestampFromMs as at } from '@bufbuild/protobuf/wkt'
import { expect, test } from 'vitest'
import { StepSchema, StepState } from '../../api/generated/tidemill/v1/execution_pb'
import { stepWords } from './attempts'
import { runStep } from './read'

const ended = (number: number, code: string, message: string) => {
  return { number, startedAt: at(number * 1000), endedAt: at(number * 1000 + 100), error: { code, message } }
}

test('sleeps and other pauses are no failures', () => {
  const attempts = [ended(1, 'REBOUND', 'sleeps: cooling off'), ended(2, 'REBOUND', ''), ended(3, 'BUSY', 'later')]
  const error = { code: 'BUSY' }
  const step = runStep(create(StepSchema, { state: StepState.DEAD, endedAt: at(3100), attempts, error }))
  expect(stepWords(step, 'retry_wait', 1500, 1)).toEqual({
    state: 'Sleeps in “cooling off”, continues in 500 ms',
    facts: ['500 ms', 'attempt 1'],
  })
  expect(stepWords(step, 'retry_wait', 2500, 1).state).toBe('Asked to run again, next attempt in 500 ms')
  expect(stepWords(step, 'dead', 4000, 1).state).toBe('Dead')
})
