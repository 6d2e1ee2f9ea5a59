// Runs many failed executions again, or starts them anew. It continues while somebody looks at other pages of the console.

import { executions } from '../../api/client'
import { type ApiError, apiError } from '../../api/error'
import { type Execution, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { announce } from '../../lib/announce.svelte'
import { Action } from '../../lib/data.svelte'
import { counted } from '../../lib/run/time-words'
import { firstMessage } from '../flow/play'
import { anewId, flowOf, isUnknown, laterCopy, unknownStep, unlessStartedAnew } from './control'
import type { Query } from './query'

/** Number of requests at the same time. Browsers open six connections to a server, and the page needs some of them. */
const PARALLEL = 3
const PAGE = 200

type Outcome = 'done' | 'skipped' | 'unknown' | 'copied'

class RunAgain {
  /** The cause that the failed executions share, as in the address. */
  cause = $state.raw('')
  running = $state.raw(false)
  /** Why it has stopped before its end. */
  error = $state.raw<ApiError>()
  /** The version with which the executions start anew. 0 if they continue with their dead steps. */
  #version = $state.raw(0)
  #counts = $state<Record<Outcome, number>>({ done: 0, skipped: 0, unknown: 0, copied: 0 })
  /** The flow of the cause. */
  #flow: Flow | undefined

  /** Says what has happened so far. */
  get words(): string {
    const { done, skipped, unknown, copied } = this.#counts
    const number = (count: number) => count.toLocaleString('en-US')
    return [
      `${counted(done, 'execution')} ${this.#version ? 'started anew' : 'run again'}${this.running ? ' so far' : ''}`,
      skipped > 0 && `${number(skipped)} ${this.#version ? 'started before, or gone' : 'did not have to'}`,
      copied > 0 && `${number(copied)} left out because the message was already started anew`,
      unknown > 0 && `${number(unknown)} left out because the outcome of a step is unknown`,
    ]
      .filter(Boolean)
      .join(', ')
  }

  /**
   * Handles all failed executions of a query, from new to old. So it does not return to one that fails once more, and
   * a second call continues where the first one has stopped.
   */
  async start(cause: string, { request, keep }: Query, version = 0): Promise<void> {
    if (this.running) return
    Object.assign(this, { cause, running: true, error: undefined })
    this.#version = version
    this.#counts = { done: 0, skipped: 0, unknown: 0, copied: 0 }
    try {
      let token = ''
      do {
        const page = { size: PAGE, token }
        const answer = await executions.listExecutions({ ...request, states: [ExecutionState.FAILED], page })
        if (token === '' && answer.executions.length > 0) this.#flow = await flowOf(answer.executions[0])
        // The number on the button does not count trials, and their messages may be invented.
        await this.#each(answer.executions.filter((one) => one.flowVersion > 0 && (keep?.(one) ?? true)))
        token = answer.nextToken
      } while (token !== '')
    } catch (reason) {
      this.error = apiError(reason)
    }
    this.running = false
    announce(this.words, { always: true })
  }

  async #each(found: Execution[]): Promise<void> {
    const work = async () => {
      for (let one = found.pop(); one !== undefined; one = found.pop()) {
        const change = new Action((requestId, execution: Execution) => this.#one(requestId, execution))
        const outcome = await change.run(one)
        // Somebody else has run it again, or deleted it. A rejected start would be rejected for all others too.
        const isLate = change.error?.kind === 'not_found' || (change.error?.kind === 'rejected' && !this.#version)
        if (outcome || isLate) this.#counts[outcome ?? 'skipped'] += 1
        else {
          found.length = 0
          throw change.error
        }
      }
    }
    await Promise.all(Array.from({ length: PARALLEL }, work))
  }

  async #one(requestId: string, one: Execution): Promise<Outcome> {
    // The question has warned only if this is the error of the first dead step.
    if (one.stepsDead > 1 && !isUnknown(one.errorCode) && (await unknownStep(one.id))) return 'unknown'
    // The server lets a message start anew after its copy has failed. But only the cause of that copy tells whether this
    // is safe: its outcome may be unknown.
    const copy = await laterCopy(one, this.#flow)
    if (copy) return copy.flowVersion === this.#version ? 'skipped' : 'copied'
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

export const runAgain = new RunAgain()
