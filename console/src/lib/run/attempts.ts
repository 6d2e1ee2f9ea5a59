// Describes a step in words: its state, and the plan of its attempts.

import { countdown, duration } from './time-words'
import { type RunStep, type StepState, awaitsAnswer, sleepAt, timeTaken } from './step'

/** A retry policy with all options set, in milliseconds. */
export interface RetryPlan {
  maxAttempts: number
  initialDelay: number
  multiplier: number
  maxDelay: number
}

/** The server's defaults for options that a flow leaves out. */
export const RETRY_DEFAULT: RetryPlan = {
  maxAttempts: 3,
  initialDelay: 1000,
  multiplier: 2,
  maxDelay: 60_000,
}

/** Returns the earliest start of each attempt, if every attempt fails at once and jitter is left out. */
export function attemptTimes(plan: RetryPlan, count = plan.maxAttempts): number[] {
  const times = [0]
  let delay = plan.initialDelay
  while (times.length < Math.min(count, plan.maxAttempts)) {
    times.push(times[times.length - 1] + Math.min(delay, plan.maxDelay))
    delay *= plan.multiplier
  }
  return times
}

/** Returns the plan of a node in words, such as "Tries at 0 s, 1 s and 3 s, then the step is dead." */
export function planWords(plan: RetryPlan, hasErrorEdge: boolean): string {
  const end = hasErrorEdge ? 'then the error path is taken' : 'then the step is dead'
  if (plan.maxAttempts <= 1) return `Tries once, ${end}.`
  const SHOWN = 5
  const times = attemptTimes(plan, SHOWN).map(plain)
  if (plan.maxAttempts > SHOWN) {
    return `Tries at ${times.join(', ')} …, ${plan.maxAttempts} times in all, ${end}.`
  }
  return `Tries at ${times.slice(0, -1).join(', ')} and ${times[times.length - 1]}, ${end}.`
}

/** Returns `1 s` instead of `1.00 s`: the numbers of a plan are exact. */
function plain(ms: number): string {
  if (ms === 0) return '0 s'
  if (ms >= 1000 && ms < 60_000) return `${ms / 1000} s`
  return duration(ms)
}

/** A step's state in words: the state itself, and further facts. */
export interface StepWords {
  state: string
  facts: string[]
}

/** Returns a step's state in words at a moment. `maxAttempts` is that of its node, if known. */
export function stepWords(step: RunStep, state: StepState, now: number, maxAttempts?: number): StepWords {
  const begun = step.attempts.filter((attempt) => attempt.started <= now)
  const number = begun.length > 0 ? begun[begun.length - 1].number : 0
  // Pauses do not count for the limit of attempts.
  if (begun.some(({ pause }) => pause)) maxAttempts = undefined
  const facts: string[] = []
  const end = step.ended !== undefined && step.ended <= now ? step.ended : now
  if (begun.length > 0 && state !== 'skipped') facts.push(duration(timeTaken({ ...step, ended: end }, now)))
  if (number > 1 || (number === 1 && (state === 'retry_wait' || state === 'dead' || state === 'failed'))) {
    // After a final error, the other attempts never come.
    const isFinal = state !== 'retry_wait' && step.ended !== undefined && step.ended <= now && step.error?.fatal
    facts.push(
      maxAttempts === undefined || maxAttempts < number || isFinal
        ? `attempt ${number}`
        : `attempt ${number} of ${maxAttempts}`,
    )
  }
  return { state: stateWords(step, state, now, number, maxAttempts), facts }
}

function stateWords(step: RunStep, state: StepState, now: number, number: number, maxAttempts?: number): string {
  switch (state) {
    case 'pending':
      return number > 0 ? 'Waits for a worker again' : 'Waits for a worker'
    case 'running':
      if (step.calls) return 'Waits for the called flow'
      if (step.wait?.signal && awaitsAnswer(step, now)) return 'Waits for a signal'
      if (step.wait) return awaitsAnswer(step, now) ? 'Waits for an answer' : 'Running'
      return step.due !== undefined && step.due > now ? `Waits, continues ${countdown(step.due - now)}` : 'Running'
    case 'retry_wait': {
      const next = step.attempts.find((attempt) => attempt.started > now)?.started ?? step.due
      const when = next === undefined ? '' : `, next attempt ${countdown(next - now)}`
      const sleep = sleepAt(step, now)
      if (sleep) return `Sleeps in “${sleep}”${next === undefined ? '' : `, continues ${countdown(next - now)}`}`
      const last = step.attempts.find((attempt) => attempt.number === number)
      return !last?.pause && (last?.error || step.error) ? `Failed${when}` : `Asked to run again${when}`
    }
    case 'succeeded':
      return 'Succeeded'
    case 'failed':
      return 'Failed, the error path was taken'
    case 'dead':
      if (step.error?.fatal) return 'Dead, the error is final'
      return maxAttempts !== undefined && number >= maxAttempts && number > 1
        ? `Dead, all ${number} attempts failed`
        : 'Dead'
    case 'skipped':
      return 'Skipped'
    case 'cancelled':
      return 'Cancelled'
  }
}
