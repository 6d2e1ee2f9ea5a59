import { describe, expect, it } from 'vitest'
import { stepWords } from './attempts'
import { failedItems } from './calls'
import { nodeView } from './node-view'
import { Run } from './run'
import { stateAt } from './state-at'
import { NOW, type RunStep, awaitsAnswer, stepAt } from './step'

function step(changes: Partial<RunStep>): RunStep {
  const attempts = [{ number: 1, worker: '', started: 0 }]
  const usual = { number: 0, node: 'a', attempt: 1, worker: '', created: 0, from: [], outputs: 0, progress: '' }
  return { ...usual, state: 'running', attempts, ...changes }
}

function view(only: RunStep, countsCalls: boolean) {
  const run = new Run()
  run.add([only])
  return nodeView(stateAt(run, NOW).nodes.get('a'), 50, countsCalls)
}

describe('loop', () => {
  const calls = { total: 120, succeeded: 41, failed: 1, executionId: '' }

  it('shows how far its calls are', () => {
    const { progress, fact, parts } = view(step({ calls }), true)
    expect([progress, fact]).toEqual(['42 of 120', '1 failed'])
    expect(parts.map(({ colour, steps }) => `${steps} ${colour}`)).toEqual(['41 done', '1 failed', '78 running'])
  })

  it('shows no numbers where they are not known', () => {
    expect(view(step({ calls }), false).words).toBe('running')
  })

  it('lists its failed items, also those without an execution', () => {
    const execution = `exe_${'1'.repeat(26)}`
    const failures = [
      { item: 3, code: 'SUBFLOW_FAILED', message: 'm', execution, cause: { node: 'push', code: 'HTTP_500' } },
      { item: 4, firstItem: 8, lastItem: 9, code: 'SUBFLOW_REJECTED', message: 'n', execution: null, cause: null },
    ]
    const error = { code: 'SUBFLOW_ITEMS_FAILED', message: '', details: JSON.stringify({ failures }), fatal: true }
    expect(failedItems(error)).toEqual([
      { items: 'Item 3', execution, cause: 'push: HTTP_500', message: 'm' },
      { items: 'Items 8 to 9', execution: undefined, cause: 'SUBFLOW_REJECTED', message: 'n' },
    ])
    expect(failedItems({ ...error, details: '' })).toEqual([])
  })
})

describe('step with `waitFor`', () => {
  const wait = { roles: [], answeredBy: '' }
  const attempts = [{ number: 1, worker: 'http-1', started: 10, ended: 20 }]

  it('waits between its attempt and its answer, and not for another attempt', () => {
    const answered = step({ state: 'succeeded', attempts, ended: 90, wait })
    expect([15, 50, 95].map((time) => stepAt(answered, time))).toEqual(['running', 'running', 'succeeded'])
    expect([15, 50, 95].map((time) => awaitsAnswer(answered, time))).toEqual([false, true, false])
  })

  it('does not say that it continues when its time is up', () => {
    const waiting = step({ due: 900, wait: { ...wait, until: 900 } })
    expect(stepWords(waiting, 'running', 50).state).toBe('Waits for an answer')
    expect(view(waiting, false).fact).toBe('needs answer')
  })
})
