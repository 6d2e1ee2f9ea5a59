// Runs many failed executions again, or starts them anew. It continues while somebody looks at other pages of the console.

import { executions, flows } from '../../api/client'
import { type ApiError, apiError } from '../../api/error'
import { type Execution, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { announce } from '../../lib/announce.svelte'
import { Action } from '../../lib/data.svelte'
import { counted } from '../../lib/run/time-words'
import { firstMessage } from '../flow/play'
import type { Unwanted } from './callers'
import { anewId, flowOf, laterCopy, unknownStep, unlessStartedAnew } from './control'
import { oldestFirst } from './oldest-first'
import type { Query } from './query'

/** Number of requests at the same time. Browsers open six connections to a server, and the page needs some of them. */
const PARALLEL = 3

type Outcome = 'done' | 'skipped' | 'unknown' | 'copied' | Unwanted

class RunAgain {
  /** The cause that the failed executions share, as in the address. */
  cause = $state.raw('')
  running = $state.raw(false)
  /** Why it has stopped before its end. */
  error = $state.raw<ApiError>()
  /** The version with which the executions start anew. 0 if they continue with their dead steps. */
  #version = $state.raw(0)
  #counts = $state<Partial<Record<Outcome, number>>>({})
  /** The flow of the cause. */
  #flow: Flow | undefined
  /** Whether a version of that flow has `concurrency`, by its number. */
  #turns = new Map<number, boolean>()

  /** Says what has happened so far. */
  get words(): string {
    const { done = 0, skipped = 0, unknown = 0, copied = 0, ...unwanted } = this.#counts
    const number = (count: number) => count.toLocaleString('en-US')
    return [
      `${counted(done, 'execution')} ${this.#version ? 'started anew' : 'run again'}${this.running ? ' so far' : ''}`,
      skipped > 0 && `${number(skipped)} ${this.#version ? 'started before, or gone' : 'did not have to'}`,
      copied > 0 && `${number(copied)} left out because the message was already started anew`,
      unknown > 0 && `${number(unknown)} left out because another step may have taken effect`,
      ...Object.entries(unwanted).map(([reason, count]) => `${number(count)} left out because a caller ${reason}`),
    ]
      .filter(Boolean)
      .join(', ')
  }

  /**
   * Handles all failed executions of a query, from old to new. It does not return to one that fails once more, and
   * a second call continues where the first one has stopped.
   */
  async start(cause: string, { request, keep }: Query, version = 0): Promise<void> {
    if (this.running) return
    Object.assign(this, { cause, running: true, error: undefined })
    this.#version = version
    this.#counts = {}
    this.#flow = undefined
    this.#turns.clear()
    try {
      for await (const found of oldestFirst({ ...request, states: [ExecutionState.FAILED] })) {
        if (found.length > 0) this.#flow ??= await flowOf(found[0])
        // The number on the button does not count trials, and their messages may be invented.
        await this.#each(found.filter((one) => one.flowVersion > 0 && (keep?.(one) ?? true)))
      }
    } catch (reason) {
      this.error = apiError(reason)
    }
    this.running = false
    announce(this.words, { always: true })
  }

  async #each(found: Execution[]): Promise<void> {
    const work = async () => {
      for (let one = found.shift(); one !== undefined; one = found.shift()) {
        const change = new Action((requestId, execution: Execution) => this.#one(requestId, execution))
        const outcome = await change.run(one)
        // Somebody else has run it again, or deleted it. A rejected start would be rejected for all others too.
        const isLate = change.error?.kind === 'not_found' || (change.error?.kind === 'rejected' && !this.#version)
        const key = outcome ?? 'skipped'
        if (outcome || isLate) this.#counts[key] = (this.#counts[key] ?? 0) + 1
        else {
          found.length = 0
          throw change.error
        }
      }
    }
    // Executions take turns in the order of these requests, and the API does not show their keys.
    const length = (await this.#takeTurns(found)) ? 1 : PARALLEL
    await Promise.all(Array.from({ length }, work))
  }

  /** Returns whether any of these executions will run on a version with `concurrency`. */
  async #takeTurns(found: Execution[]): Promise<boolean> {
    for (const { flowId, flowVersion } of found) {
      const version = this.#version || flowVersion
      if (!this.#turns.has(version)) this.#turns.set(version, !this.#flow || (await hasConcurrency(flowId, version)))
      if (this.#turns.get(version)) return true
    }
    return false
  }

  async #one(requestId: string, one: Execution): Promise<Outcome> {
    // The question has warned only if this is the error of the first dead step.
    if (one.stepsDead > 1 && (await unknownStep(one.id, { confirmed: one.errorCode }))) return 'unknown'
    // The server lets a message start anew after its copy has failed. But only the cause of that copy tells whether this
    // is safe: its outcome may be unknown.
    const copy = await laterCopy(one, this.#flow)
    if (copy) return copy.flowVersion === this.#version ? 'skipped' : 'copied'
    if (one.parentExecutionId) {
      const { unwanted } = await import('./callers')
      const reason = await unwanted(one)
      if (reason) return reason
    }
    if (!this.#version) {
      const redriven = await executions.redriveExecution({ executionId: one.id, requestId }).catch(unlessStartedAnew)
      return redriven ? 'done' : 'copied'
    }
    const message = await firstMessage(one.id)
    if (!message) return 'skipped'
    const request = { flow: one.flowId, message, requestId: anewId(one, this.#version), byHand: true }
    const started = await executions.startExecution(request).catch(unlessStartedAnew)
    if (!started) return 'copied'
    return started.created ? 'done' : 'skipped'
  }
}

/** Also returns true if the version cannot be read: the order costs only time. */
async function hasConcurrency(flow: string, version: number): Promise<boolean> {
  try {
    const answer = await flows.getFlowVersion({ flow, version })
    return Boolean(JSON.parse(answer.version?.document ?? '').concurrency)
  } catch {
    return true
  }
}

export const runAgain = new RunAgain()
