// Data of the server in components: `load` for what can be fetched, `follow` for streams, `action` for changes.

import { onDestroy, untrack } from 'svelte'
import { connection } from '../api/connection.svelte'
import { ApiError, apiError } from '../api/error'
import { session } from '../api/session.svelte'
import { requestId } from './random'

/** First and longest pause before something that has failed is tried again, in ms. */
const RETRY_FIRST = 500
const RETRY_MAX = 10_000
/** A failed change is repeated for this time before the person decides, in ms. A new leader takes about 2 s. */
const PATIENCE = 12_000
/** Maximum time for the messages of a stream before the browser may draw, in ms. */
const BUSY_MAX = 8

interface LoadOptions {
  /** Fetch again after this time, in ms, while the page is visible. By default, nothing is fetched again by itself. */
  every?: number
  /**
   * Names the subject of the data, such as the id of an execution. When it changes, the old data disappears at once.
   * Otherwise old data stays until the new data is there.
   */
  of?: () => unknown
}

/** Data of the server, and what went wrong when it was last fetched. */
export class Loaded<T> {
  /** The last data. It stays when a later request fails. */
  data = $state.raw<T>()
  /** Why the last request failed. `undefined` as soon as one succeeds. */
  error = $state.raw<ApiError>()
  /** When `data` was fetched, in ms since 1970. */
  at = $state.raw(0)
  /** A request is on its way. */
  loading = $state.raw(false)
  /** Fetches the data again. */
  refresh: () => void = () => {}
}

/**
 * Fetches data for a component, and again when a reactive value changes that `fetch` reads before its first `await`.
 * Call it while the component is created. Requests without an answer are tried again.
 *
 *     const flow = load((signal) => flows.getFlow({ flow: name }, { signal }), { every: 5000, of: () => name })
 */
export function load<T>(fetch: (signal: AbortSignal) => Promise<T>, { every, of }: LoadOptions = {}): Loaded<T> {
  const loaded = new Loaded<T>()
  let subject: unknown
  $effect(() => {
    void connection.round
    const next = of?.()
    if (next !== subject) untrack(() => Object.assign(loaded, { data: undefined, error: undefined, at: 0 }))
    subject = next
    const rhythm = new Rhythm()
    const run = async () => {
      const signal = rhythm.begin()
      loaded.loading = true
      try {
        const data = await fetch(signal)
        if (signal.aborted) return
        Object.assign(loaded, { data, error: undefined, at: Date.now(), loading: false })
        if (every) rhythm.after(every, run)
      } catch (reason) {
        if (signal.aborted) return
        const error = noted(reason)
        Object.assign(loaded, { error, loading: false })
        if (error.isPassing) rhythm.retry(run, error.retryAfter)
        else if (every) rhythm.after(every, run)
      }
    }
    loaded.refresh = () => void run()
    void run()
    return () => rhythm.end()
  })
  return loaded
}

interface FollowOptions<T> {
  /** Takes a message of the stream. */
  take: (message: T) => void
}

/** A stream of the server. */
export class Followed {
  /** The server has ended the stream, because there is nothing more to come. */
  ended = $state.raw(false)
  error = $state.raw<ApiError>()
}

/**
 * Follows a stream while the page is visible. Browsers open at most six connections to a server, for all tabs together,
 * so a page must not follow more than one stream at once. Opens the stream again when a reactive value changes that
 * `open` reads, and after a loss. `open` may return `undefined` if there is nothing to follow.
 *
 *     follow((signal) => executions.watchExecution({ executionId: id }, { signal }), { take: (change) => run.add(change) })
 */
export function follow<T>(
  open: (signal: AbortSignal) => AsyncIterable<T> | undefined,
  { take }: FollowOptions<T>,
): Followed {
  const followed = new Followed()
  $effect(() => {
    void connection.round
    const rhythm = new Rhythm()
    const run = async () => {
      const signal = rhythm.begin()
      followed.ended = false
      try {
        const messages = open(signal)
        if (!messages) return
        let paused = performance.now()
        for await (const message of messages) {
          if (signal.aborted) return
          followed.error = undefined
          rhythm.succeeded()
          untrack(() => take(message))
          // A fast server has sent the next message before this one is handled. Without a pause for the browser, which
          // has to draw and to take input, all of them would be one long task.
          if (performance.now() - paused < BUSY_MAX) continue
          await new Promise((resolve) => setTimeout(resolve))
          paused = performance.now()
        }
        if (!signal.aborted) followed.ended = true
      } catch (reason) {
        if (signal.aborted) return
        const error = noted(reason)
        followed.error = error
        if (error.isPassing) rhythm.retry(run, error.retryAfter)
      }
    }
    const turn = () => {
      if (document.hidden) rhythm.pause()
      else if (!untrack(() => followed.ended)) void run()
    }
    document.addEventListener('visibilitychange', turn)
    void run()
    return () => {
      document.removeEventListener('visibilitychange', turn)
      rhythm.end()
    }
  })
  return followed
}

interface ActionOptions {
  /**
   * Names the subject of the change, such as the id of an execution. Needed if the component can turn to another
   * subject: a repetition would otherwise change that one.
   */
  of?: () => string | undefined
}

/** A change that somebody can ask for, such as *Publish*. */
export class Action<Input extends unknown[], Output> {
  running = $state.raw(false)
  /** Why the last request failed. Show it with `ErrorNote`. */
  error = $state.raw<ApiError>()
  #last: { id: string; input: Input; subject?: string; isPerhapsDone?: boolean } | undefined
  readonly #send: (id: string, ...input: Input) => Promise<Output>
  readonly #of: ActionOptions['of']
  #gone = false

  constructor(send: (id: string, ...input: Input) => Promise<Output>, { of }: ActionOptions = {}) {
    this.#send = send
    this.#of = of
  }

  /** Asks for the change. Returns the answer, or `undefined` if there is an `error`. Does nothing while it runs. */
  run = async (...input: Input): Promise<Output | undefined> => {
    if (this.running) return undefined
    this.#last = { id: requestId(), input, subject: this.#of?.() }
    return this.again()
  }

  /** Repeats the last request with the same request id, so that it takes effect once. */
  again = async (): Promise<Output | undefined> => {
    if (this.running || !this.#last) return undefined
    const last = this.#last
    const end = Date.now() + PATIENCE
    this.running = true
    this.error = undefined
    for (let pause = RETRY_FIRST; ; pause = longer(pause)) {
      try {
        if (this.#of?.() !== last.subject)
          throw new ApiError(
            'rejected',
            `The request for ${last.subject} was not repeated. Check there whether it took effect.`,
          )
        const output = await this.#send(last.id, ...last.input)
        this.running = false
        return output
      } catch (reason) {
        const error = noted(reason)
        const wait = Math.max(pause, error.retryAfter)
        // Without a node's code, a refusal may come from a proxy that has passed the request on.
        last.isPerhapsDone ||= error.kind === 'unknown' || (error.kind === 'unavailable' && !error.code)
        if (error.isPassing && !this.#gone && Date.now() + wait <= end) {
          await new Promise((resolve) => setTimeout(resolve, wait))
          // A component that is gone still reads its properties from its parent, which may show another subject by now.
          if (!this.#gone) continue
        }
        // Only a node that has looked up the request id says something about earlier attempts.
        const settles = (error.kind === 'invalid' || error.kind === 'rejected') && error.code !== ''
        const isUnknown = last.isPerhapsDone && !settles
        this.running = false
        this.error = isUnknown ? new ApiError('unknown', error.message, error.code) : error
        return undefined
      }
    }
  }

  /** Forgets the error. */
  clear = (): void => {
    this.error = undefined
  }

  /** Stops to repeat the request: nobody sees its answer any more. */
  stop = (): void => {
    this.#gone = true
  }
}

/**
 * Prepares a change for a component. `send` gets a request id, the same for each repetition.
 *
 *     const publish = action((requestId) => flows.publishFlow({ flow: name, requestId }))
 *     <button onclick={publish.run} disabled={publish.running}>Publish</button> <ErrorNote action={publish} />
 */
export function action<Input extends unknown[], Output>(
  send: (requestId: string, ...input: Input) => Promise<Output>,
  options?: ActionOptions,
): Action<Input, Output> {
  const created = new Action(send, options)
  onDestroy(created.stop)
  return created
}

/** Runs something again and again, but only while the page is visible. */
class Rhythm {
  #abort = new AbortController()
  #timer = 0
  #pause = RETRY_FIRST
  #waiting: (() => void) | undefined
  readonly #turn = () => {
    if (document.hidden || !this.#waiting) return
    const waiting = this.#waiting
    this.#waiting = undefined
    waiting()
  }

  constructor() {
    document.addEventListener('visibilitychange', this.#turn)
  }

  /** Cancels the last request and returns the signal for the next one. */
  begin(): AbortSignal {
    this.pause()
    this.#abort = new AbortController()
    return this.#abort.signal
  }

  after(ms: number, run: () => void): void {
    this.succeeded()
    this.#later(ms, run)
  }

  /** Runs it again after a pause that grows with each failure. */
  retry(run: () => void, atLeast: number): void {
    this.#later(Math.max(this.#pause, atLeast), run)
    this.#pause = longer(this.#pause)
  }

  succeeded(): void {
    this.#pause = RETRY_FIRST
  }

  pause(): void {
    this.#abort.abort()
    clearTimeout(this.#timer)
    this.#waiting = undefined
  }

  end(): void {
    this.pause()
    document.removeEventListener('visibilitychange', this.#turn)
  }

  #later(ms: number, run: () => void): void {
    clearTimeout(this.#timer)
    this.#timer = window.setTimeout(() => {
      if (document.hidden) this.#waiting = run
      else run()
    }, ms)
  }
}

function longer(pause: number): number {
  return Math.min(pause * 2, RETRY_MAX)
}

/** Returns the error of a call. Mistakes of the console itself also go to the browser's log. */
function noted(reason: unknown): ApiError {
  if (reason instanceof TypeError || reason instanceof ReferenceError) console.error(reason)
  const error = apiError(reason)
  if (error.kind === 'not_signed_in') session.end()
  return error
}
