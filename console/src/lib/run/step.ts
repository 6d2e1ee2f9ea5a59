// The steps of an execution, as the console keeps them, and their state at any moment.
//
// Times are numbers: milliseconds since 1970, with fractions.

export type StepState = 'pending' | 'running' | 'retry_wait' | 'succeeded' | 'failed' | 'dead' | 'skipped' | 'cancelled'

export interface StepError {
  code: string
  message: string
  /** JSON, or an empty text. */
  details: string
  /** The error forbids a retry. */
  fatal: boolean
}

export interface Attempt {
  /** From 1. */
  number: number
  worker: string
  started: number
  /** Missing while the attempt runs. */
  ended?: number
  error?: StepError
  /** The attempt has asked to run again later, which is no failure. `sleep` names the durable sleep, if it was one. */
  pause?: { sleep?: string }
}

/** The calls of a `subflow` step, as they are now. */
export interface Calls {
  total: number
  succeeded: number
  failed: number
  /** The called execution. Empty with `each`, and until it has started. */
  executionId: string
}

/** The answer for which a step waits, or has waited. */
export interface Wait {
  /** Empty if the address of the step is enough. */
  roles: string[]
  /** Name of the signal that answers the step, if there is one. */
  signal?: string
  /** Set while the step waits, after its attempt. */
  until?: number
  /** Empty without an answer. */
  answeredBy: string
  answeredAt?: number
}

export interface RunStep {
  /** Number of the step in its execution, from 0. */
  number: number
  /** Id of the flow node. */
  node: string
  state: StepState
  /** Number of attempts so far. */
  attempt: number
  /** The attempts that the server still knows, oldest first. */
  attempts: Attempt[]
  worker: string
  created: number
  ended?: number
  /** When the next attempt is due, or when a `wait` ends. */
  due?: number
  /** Error of the last failed attempt. */
  error?: StepError
  /** Numbers of the steps that sent this step's messages. */
  from: number[]
  /** Number of output messages. */
  outputs: number
  /** Latest progress text of the worker. */
  progress: string
  /** Number of durable steps and sleeps that the code has finished. */
  checkpoints?: number
  calls?: Calls
  wait?: Wait
}

/** The time that stands for "as it is now". */
export const NOW = Infinity

/** Returns whether a step in this state continues by itself. */
export function isLive(state: StepState | 'none'): boolean {
  return state === 'pending' || state === 'running' || state === 'retry_wait'
}

/** Returns the state of a step at a time, or `undefined` if the step did not exist yet. */
export function stepAt(step: RunStep, time: number): StepState | undefined {
  if (time < step.created) return undefined
  if (time === NOW || (step.ended !== undefined && time >= step.ended)) return step.state
  const { attempts } = step
  let last = attempts.length - 1
  while (last >= 0 && attempts[last].started > time) last -= 1
  if (last < 0) {
    // The server keeps only the last attempts. If the first known one has a higher number, others came before it.
    return attempts.length > 0 && attempts[0].number > 1 ? 'retry_wait' : 'pending'
  }
  const { ended } = attempts[last]
  if (ended === undefined || time < ended) return 'running'
  // The attempt is over, and the step is not: it waits for an answer, for the next attempt, or for a redrive.
  if (step.wait && !attempts[last].error && !attempts[last].pause) return 'running'
  return last === attempts.length - 1 && isLive(step.state) ? step.state : 'retry_wait'
}

/** Returns whether a step only waits for its answer at a time: it has sent its request, or has none to send. */
export function awaitsAnswer(step: RunStep, time: number): boolean {
  if (!step.wait || stepAt(step, time) !== 'running') return false
  const attempt = step.attempts.findLast(({ started }) => started <= time)
  return !attempt?.worker || (attempt.ended === undefined ? step.wait.until !== undefined : attempt.ended <= time)
}

/** Returns the name of the durable sleep in which a step is at a time, or `undefined`. */
export function sleepAt(step: RunStep, time: number): string | undefined {
  if (stepAt(step, time) !== 'retry_wait') return undefined
  return step.attempts.findLast(({ started }) => started <= time)?.pause?.sleep
}

/** Returns the time at which a step first ran, or `undefined` if it never has. */
export function firstStart(step: RunStep): number | undefined {
  return step.attempts[0]?.started
}

/** Returns how long a step took, from its first attempt to its end or to `now`. */
export function timeTaken(step: RunStep, now: number): number {
  const end = step.ended ?? now
  if (end === NOW) return 0
  return Math.max(0, end - (firstStart(step) ?? end))
}

/** States that need a person come first, then those that change. */
export const BY_URGENCY: StepState[] = ['dead', 'failed', 'retry_wait', 'running', 'pending']

/** Returns the step that somebody should see first, or `undefined` if there is none. */
export function mostUrgent(steps: readonly RunStep[]): RunStep | undefined {
  let found: RunStep | undefined
  let lowest = Infinity
  for (const step of steps) {
    const rank = (BY_URGENCY.indexOf(step.state) + 9) % 9
    if (rank < lowest) [found, lowest] = [step, rank]
  }
  return found
}
