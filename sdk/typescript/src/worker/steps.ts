// Durable steps: the checkpoints of one attempt, and the rules that all SDKs share.

import { AsyncLocalStorage } from 'node:async_hooks'
import { createHash } from 'node:crypto'
import type { OutputMessage } from '../generated/tidemill/v1/worker_pb.js'
import { decode, encode } from '../json.js'
import { CHECKPOINT_BYTES_MAX, CHECKPOINTS_MAX, SLEEP_MAX_MS, STEP_NAME_BYTES_MAX } from '../limits.js'
import { Codec } from './codec.js'
import { toMs, type Duration } from './duration.js'
import { Fatal } from './errors.js'
import { Order } from './order.js'
import type { Task } from './task.js'
import { WatchedPromise } from './watched.js'

export interface StepContext {
  /** The same in every attempt and try of this step, and different for each step. */
  readonly idempotencyKey: string
  /** Aborted when the task's lease is lost. */
  readonly signal: AbortSignal
}

/** Runs a function unless its result is recorded. The result passes through JSON, so `undefined` becomes `null`. */
export type Step = <T>(name: string, run: (step: StepContext) => T | PromiseLike<T>) => Promise<Recorded<T>>

type Recorded<T> = T extends void ? null : T

export interface RetryPolicy {
  /** Number of tries, with the first one. Default: 8. */
  attempts?: number
  /** The first pause. Default: 1 second. */
  delay?: Duration
  /** Each pause is this many times as long as the one before. Default: 2. */
  factor?: number
  /** Default: 1 hour. */
  maxDelay?: Duration
}

/** The checkpoints of a task. Both methods retry by themselves. */
export interface Checkpoints {
  list(): Promise<{ name: string; value: Uint8Array }[]>
  save(name: string, value: Uint8Array): Promise<void>
}

/** How an attempt ends. A sleep without a name is a rebound. */
export type Ending = { returned: unknown } | { thrown: unknown } | { sleep: string; ms: number }

interface Scope {
  steps: Steps
  name: string
  isOpen: boolean
  sent: OutputMessage[]
}

/** A step or sleep that the code must await. */
interface Call {
  /** Whether the code has awaited its promise, or has added a handler. */
  isTaken: boolean
  /** Whether the code may have given it up on purpose, because the function has received an error since the call. */
  isExcused: boolean
  failure?: { thrown: unknown }
}

interface Tries {
  attempts: number
  pauseMs(failures: number): number
}

const PAUSE = / \(retry \d+\)$/
const ONCE: Tries = { attempts: 1, pauseMs: () => 0 }

/** The step in whose function the caller runs. */
const enclosing = new AsyncLocalStorage<Scope>()

export class Steps {
  readonly #task: Task
  readonly #codec = new Codec()
  readonly #checkpoints: Checkpoints
  readonly #onEnd: (ending: Ending) => void
  /** How often each name was used. */
  readonly #names = new Map<string, number>()
  readonly #order = new Order()
  #recorded?: Promise<Map<string, Uint8Array>>
  /** The pauses that the failed tries of this attempt need, in milliseconds by name. */
  readonly #pauses = new Map<string, number>()
  #running = 0
  #ending?: Ending
  /** The steps and sleeps that were called, and wait for the checkpoints. */
  readonly #notBegun = new Set<string>()
  /** The steps whose keys the code has read. `undefined` stands for the task. */
  readonly #keysRead = new Set<string | undefined>()
  /** The number of steps that may have used the task's key. */
  #keylessSteps = 0
  /** The last step whose error the function has received. */
  #givenUp?: string
  readonly #calls: Call[] = []

  /** Calls `onEnd` when the attempt has an ending and no step runs any more. */
  constructor(task: Task, checkpoints: Checkpoints, onEnd: (ending: Ending) => void) {
    this.#task = task
    this.#checkpoints = checkpoints
    this.#onEnd = onEnd
  }

  /** Lets no further step begin. The first ending counts. */
  end(ending: Ending): void {
    const [forgotten] = this.#notBegun
    if (forgotten && 'returned' in ending) this.#ending ??= { thrown: notAwaited(forgotten) }
    this.#ending ??= ending
    if (this.#running > 0) return
    if ('returned' in this.#ending) {
      this.#ending = this.#calls.find((call) => call.failure && !call.isTaken)?.failure ?? this.#ending
    }
    if ('sleep' in this.#ending && this.#ending.sleep && this.#givenUp) {
      const advice = 'catch its error inside the step'
      this.#task.warn(`the step "${this.#givenUp}" has failed, and runs again after this sleep: ${advice}`)
    }
    if ('sleep' in this.#ending && this.#ending.sleep && this.#pauses.size > 0) void this.#share(this.#ending)
    else this.#onEnd(this.#ending)
  }

  /** Lets all pauses share a sleep. One checkpoint lists the others, so that their tries count too. */
  async #share({ sleep, ms }: { sleep: string; ms: number }): Promise<void> {
    const others = [...this.#pauses.keys()].filter((pause) => pause !== sleep)
    this.#ending = { sleep, ms: Math.max(ms, ...this.#pauses.values()) }
    this.#pauses.clear()
    this.#running++
    try {
      if (others[0]) await this.#checkpoints.save(others[0], encode(others, 'the pauses'))
    } catch (thrown) {
      this.#ending = { thrown }
    }
    this.#running--
    this.end(this.#ending)
  }

  /** @internal Returns the caller's step, if any. */
  current(): Scope | 'uncertain' | undefined {
    const scope = enclosing.getStore()
    if (scope?.steps === this && scope.isOpen) return scope
    // A queue or timer of another step may work for this one.
    return scope && this.#running > 0 ? 'uncertain' : undefined
  }

  /** Returns the key of the caller's step, or that of the task outside of steps. */
  currentKey(): string {
    const scope = this.current()
    if (scope !== 'uncertain') return this.#readKey(scope?.name)
    throw rejected('cannot tell which step this code works for: use the `idempotencyKey` that the step gets')
  }

  #readKey(name?: string): string {
    this.#keysRead.add(name)
    if (name === undefined) return this.#task.raw.idempotencyKey
    return `${this.#task.raw.idempotencyKey}:${createHash('sha256').update(name).digest('hex').slice(0, 16)}`
  }

  /** Warns if a finished step may have shared a key. Skipped steps count, because nobody knows their keys. */
  #checkKey(name: string, hasRun: boolean): void {
    if (this.#keysRead.has(undefined) && !this.#keysRead.has(name) && ++this.#keylessSteps > 1 && hasRun) {
      const risk = 'if several steps send this key, an API may drop the later calls'
      this.#task.warn(`\`idempotencyKey\` was read outside of steps: ${risk}. Read it inside each step`)
    }
  }

  retry({ attempts = 8, delay = { seconds: 1 }, factor = 2, maxDelay = { hours: 1 } }: RetryPolicy): Tries {
    if (!(Number.isInteger(attempts) && attempts >= 1 && attempts <= CHECKPOINTS_MAX && factor >= 1)) {
      throw new Fatal('INVALID_RETRY', `\`attempts\` must be 1 to ${CHECKPOINTS_MAX}, and \`factor\` at least 1`)
    }
    const [first, longest] = [toMs(delay), toMs(maxDelay)]
    // The growth has a limit of its own, because 0 times infinity is NaN.
    const growth = (failures: number) => Math.min(factor ** (failures - 1), SLEEP_MAX_MS)
    return { attempts, pauseMs: (failures) => Math.ceil(Math.min(first * growth(failures), longest)) }
  }

  step(name: string, run: (step: StepContext) => unknown, tries = ONCE): Promise<unknown> {
    return this.#track(name, (call) => this.#step(call, name, run, tries))
  }

  sleep(name: string, duration: Duration): Promise<void> {
    return this.#track(name, () => this.#sleep(name, duration))
  }

  /** Keeps the error of a call until the code takes it. Otherwise `end` fails the task with that error. */
  #track<T>(name: string, begin: (call: Call) => Promise<T>): Promise<T> {
    const { isCertain, end } = this.#order.begin(name)
    // `#name` has a better error for a call inside a step.
    if (!isCertain && !this.#ending && typeof this.current() !== 'object') {
      const risk = 'so a replay could swap their results: give them distinct names, for example with an id'
      return this.#fail(rejected(`parallel branches use the name "${name}", ${risk}`))
    }
    const call: Call = { isTaken: false, isExcused: false }
    this.#calls.push(call)
    const excuse = () => {
      if (call.isTaken && call.failure && !this.#ending) for (const other of this.#calls) other.isExcused = true
    }
    const promise = begin(call)
    promise.then(end, (thrown) => {
      end()
      call.failure = { thrown }
      excuse()
    })
    return new WatchedPromise(promise, () => {
      call.isTaken = true
      excuse()
    })
  }

  async #step(call: Call, given: string, run: (step: StepContext) => unknown, tries: Tries): Promise<unknown> {
    const name = this.#name(given, tries.attempts > 1 ? ` (retry ${tries.attempts - 1})` : '')
    if (typeof run !== 'function') {
      throw new Fatal('INVALID_STEP', `the step "${name}" needs a function: write () => f(x), not f(x)`)
    }
    this.#notBegun.add(name)
    const recorded = await this.#load()
    this.#notBegun.delete(name)
    this.#task.signal.throwIfAborted()
    if (this.#ending) return never()
    const value = recorded.get(name)
    if (value) return this.#replay(name, value)
    let failures = 0
    while (failures + 1 < tries.attempts && recorded.has(`${name} (retry ${failures + 1})`)) failures++

    this.#running++
    const ran = await this.#run(name, run)
    this.#running--
    const isRetried = 'thrown' in ran && !(ran.thrown instanceof Fatal) && ++failures < tries.attempts
    const pause = { sleep: `${name} (retry ${failures})`, ms: tries.pauseMs(failures) }
    if (isRetried) this.#pauses.set(pause.sleep, pause.ms)
    else if ('thrown' in ran) {
      this.#givenUp = name
      // `end` may run before the promise rejects.
      call.failure = { thrown: ran.thrown }
    }
    if ('thrown' in ran && this.#ending && 'returned' in this.#ending && !call.isExcused) {
      this.#task.log(`the step "${name}" has failed: ${describe(ran.thrown)}`)
      this.#ending = { thrown: notAwaited(name) }
    }
    if (this.#ending) this.end(this.#ending)
    this.#task.signal.throwIfAborted()
    if ('returned' in ran) return ran.returned
    if ('unsaved' in ran) return this.#fail(ran.unsaved)
    if (!isRetried) throw ran.thrown
    this.#task.log(`try ${failures} of the step "${name}" has failed: ${describe(ran.thrown)}`)
    this.end(pause)
    return never()
  }

  async #sleep(given: string, duration: Duration): Promise<void> {
    const [name, ms] = [this.#name(given, ''), toMs(duration)]
    this.#notBegun.add(name)
    const recorded = await this.#load()
    this.#notBegun.delete(name)
    this.#task.signal.throwIfAborted()
    if (recorded.has(name)) return
    this.end({ sleep: name, ms })
    return never()
  }

  #replay(name: string, value: Uint8Array): unknown {
    const { result, sent } = this.#codec.read(value)
    const advice = 'call `send` outside of steps'
    if (!sent) return this.#fail(rejected(`the messages of the step "${name}" were too large to save: ${advice}`))
    this.#task.resend(sent)
    this.#checkKey(name, false)
    return result
  }

  async #run(name: string, run: (step: StepContext) => unknown) {
    const key = () => this.#readKey(name)
    const context = {
      get idempotencyKey() {
        return key()
      },
      signal: this.#task.signal,
    }
    const scope: Scope = { steps: this, name, isOpen: true, sent: [] }
    let result
    try {
      result = await enclosing.run(scope, run, context)
    } catch (thrown) {
      return { thrown }
    } finally {
      scope.isOpen = false
    }
    try {
      const json = encode(result, `the step "${name}": result`)
      const value = this.#codec.write(json, scope.sent)
      if (value.length > CHECKPOINT_BYTES_MAX) {
        throw new Fatal('CHECKPOINT_REJECTED', `the result of the step "${name}" is larger than 4 MiB`)
      }
      await this.#checkpoints.save(name, value)
      this.#checkKey(name, true)
      return { returned: decode(json) }
    } catch (unsaved) {
      // Here already, so that a sleep that waits for this step does not hide the failure.
      this.#ending = { thrown: unsaved }
      return { unsaved }
    }
  }

  /** Ends the attempt past the user's code, which would wrongly conclude that the step has had no effect. */
  #fail(thrown: unknown): Promise<never> {
    this.end({ thrown })
    return never()
  }

  #load(): Promise<Map<string, Uint8Array>> {
    this.#recorded ??= (this.#task.raw.checkpoints === 0 ? Promise.resolve([]) : this.#checkpoints.list()).then(
      (list) => new Map(list.flatMap(({ name, value }) => namesOf(name, value).map((one) => [one, value]))),
      (thrown) => {
        this.#task.signal.throwIfAborted()
        return this.#fail(thrown)
      },
    )
    return this.#recorded
  }

  /** Returns the final name. Checks it with the longest ending that it may get, before the step has any effect. */
  #name(given: string, ending: string): string {
    const outer = enclosing.getStore()
    if (outer?.steps === this && outer.isOpen) {
      // A replay would skip the inner name, and a sleep would wait for the step that waits for it.
      throw new Fatal(
        'CHECKPOINT_NESTED',
        `"${given}" is called inside the step "${outer.name}": call it after that step`,
      )
    }
    if (this.#ending && 'returned' in this.#ending) this.#task.warnLate(given)
    let [name, uses] = [given, this.#names.get(given) ?? 0]
    while (this.#names.has(name)) name = `${given}#${++uses}`
    this.#names.set(name, 1).set(given, Math.max(uses, 1))
    if (
      typeof given !== 'string' ||
      // Half of a surrogate pair would be stored as another character, so a replay would not find the name.
      !/^[^\p{Cc}\p{Cs}]+$/u.test(given) ||
      PAUSE.test(given) ||
      Buffer.byteLength(name + ending) > STEP_NAME_BYTES_MAX
    ) {
      const rule = `1 to ${STEP_NAME_BYTES_MAX} bytes of whole, printable characters are allowed, but not "(retry N)" at the end`
      throw new Fatal('CHECKPOINT_REJECTED', `the name ${JSON.stringify(name + ending)} is invalid: ${rule}`)
    }
    return name
  }
}

/** Returns a text for anything that code can throw. */
export function describe(thrown: unknown): string {
  try {
    if (!(thrown instanceof Error)) return String(thrown)
    // `fetch` says only "fetch failed", and keeps the reason here.
    return thrown.cause instanceof Error ? `${thrown.message}: ${thrown.cause.message}` : String(thrown.message)
  } catch {
    return 'a value without a text was thrown'
  }
}

/** Stops the caller in a way that it cannot catch. A shared promise would keep all stopped callers in memory. */
export function never(): Promise<never> {
  return new Promise(() => {})
}

/** Returns the names that a checkpoint stands for: its own, or the pauses that it lists. */
function namesOf(name: string, value: Uint8Array): string[] {
  const listed: unknown = PAUSE.test(name) && decode(value)
  return Array.isArray(listed) ? listed : [name]
}

const rejected = (message: string) => new Fatal('CHECKPOINT_REJECTED', message)
const notAwaited = (name: string) => rejected(`the function has returned before "${name}" was done: add \`await\``)
