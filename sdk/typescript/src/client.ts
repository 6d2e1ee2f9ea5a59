// Starts executions, and waits for their results.

import { randomBytes } from 'node:crypto'
import { ClientError } from './error.js'
import { ExecutionService, ExecutionState } from './generated/tidemill/v1/execution_pb.js'
import { encode } from './json.js'
import { CALL_TIMEOUT_MS, WAIT_POLL_MS, within } from './limits.js'
import { fromWire, MESSAGE_KEYS, toWire, type Message, type MessageParts } from './message.js'
import { Nodes } from './nodes.js'
import { checkOptions } from './options.js'
import { Settings, type ConnectionOptions } from './settings.js'

const { startExecution, waitExecution, cancelExecution, sendSignal } = ExecutionService.method

export interface ClientOptions extends ConnectionOptions {
  /** Time for a call with its retries. Default: 30 s. */
  timeoutMs?: number
}

export interface StartOptions extends MessageParts {
  /** Makes the start safe to repeat, also after a crash of your program. Default: a new id for each call. */
  requestId?: string
  /** The caller's W3C trace context, such as `task.trace`. */
  trace?: { traceparent: string; tracestate?: string }
}

export interface SignalOptions {
  /** The value of `waitFor.key`. */
  key?: string
  data?: unknown
  /** How long the signal is kept if no step waits, such as `2d`. Default: 1 hour. */
  keep?: string
  requestId?: string
}

/** The output of an execution that has succeeded. */
export interface Result {
  /** The messages of the steps without successors. */
  messages: Message[]
  /** The data of the first message; `undefined` if there is none. */
  data: unknown
}

/** An execution has ended without success. */
export class ExecutionFailed extends Error {
  override name = 'ExecutionFailed'
  constructor(
    readonly executionId: string,
    readonly state: 'failed' | 'cancelled' | 'timed_out',
    /** Code of the dead step's error. Empty unless the state is `failed`. */
    readonly code: string,
    /** The flow node that has failed, or that still ran when the time was up. */
    readonly node: string,
    reason: string,
  ) {
    super(`the execution ${executionId} has the state ${state}${reason && `: ${reason}`}`)
  }
}

/** An execution has not ended in the time that the caller would wait. It continues. */
export class StillRunning extends Error {
  override name = 'StillRunning'
}

/** Calls a cluster. Use one for the whole program. It connects at its first call, and needs no closing. */
export class Client {
  readonly #nodes: Nodes
  readonly #timeoutMs: number

  constructor(options: ClientOptions | string = {}) {
    if (typeof options === 'string') options = { endpoints: options }
    this.#nodes = new Nodes(new Settings(options))
    this.#timeoutMs = within('timeoutMs', options.timeoutMs ?? CALL_TIMEOUT_MS, 1, 2 ** 30)
  }

  /** Starts an execution of an active flow. Resolves when a majority of the nodes has it on disk. */
  async start(flow: string, data: unknown = {}, options: StartOptions = {}): Promise<Execution> {
    checkOptions(options, ['requestId', 'trace', ...MESSAGE_KEYS])
    const requestId = options.requestId || newRequestId()
    const message = toWire(data, 'data', options)
    const request = { flow: this.#inEnvironment(flow), message, requestId, trace: options.trace }
    const started = await this.#nodes.call(startExecution, request, { timeoutMs: this.#timeoutMs, requestId })
    return new Execution(this.#nodes, this.#timeoutMs, started.executionId, started.created)
  }

  /** Returns an execution by its id, without a call. */
  execution(id: string): Execution {
    return new Execution(this.#nodes, this.#timeoutMs, id, false)
  }

  /** Answers the steps of a flow that wait for a signal. Resolves to false if none waits: the signal is then kept. */
  async signal(flow: string, name: string, options: SignalOptions = {}): Promise<boolean> {
    checkOptions(options, ['key', 'data', 'keep', 'requestId'])
    const { key, keep, data = {} } = options
    const requestId = options.requestId || newRequestId()
    const request = { flow: this.#inEnvironment(flow), name, key, keep, data: encode(data, 'data'), requestId }
    return (await this.#nodes.call(sendSignal, request, { timeoutMs: this.#timeoutMs, requestId })).delivered
  }

  /** Any other end than these may be part of a plain name, and a client for `staging` must never act on production. */
  #inEnvironment(flow: string): string {
    const { environment } = this.#nodes.settings
    if (environment === '' || environment === 'default' || /^flw_[0-9a-z]{26}$/.test(flow)) return flow
    return flow.endsWith(`@${environment}`) || flow.endsWith('@default') ? flow : `${flow}@${environment}`
  }
}

export class Execution {
  readonly id: string
  /** Whether the call that returned this object has started the execution. False after a repeated request. */
  readonly created: boolean
  readonly #nodes: Nodes
  readonly #timeoutMs: number

  /** @internal */
  constructor(nodes: Nodes, timeoutMs: number, id: string, created: boolean) {
    this.#nodes = nodes
    this.#timeoutMs = timeoutMs
    this.id = id
    this.created = created
  }

  /** Waits for the end, by default without a limit. Rejects with `ExecutionFailed`, `StillRunning` or `ClientError`. */
  async result(options: { timeoutMs?: number; signal?: AbortSignal } = {}): Promise<Result> {
    checkOptions(options, ['timeoutMs', 'signal'])
    const { timeoutMs = Infinity, signal } = options
    const deadline = performance.now() + timeoutMs
    do {
      const waitMs = Math.ceil(Math.max(1, Math.min(WAIT_POLL_MS, deadline - performance.now())))
      const request = { executionId: this.id, timeoutMs: waitMs, withOutput: true }
      const answer = await this.#nodes.call(waitExecution, request, { timeoutMs: this.#timeoutMs, waitMs, signal })
      if (!answer.ended || !answer.execution) continue
      const { state, errorCode, failedNode, reason } = answer.execution
      if (state !== ExecutionState.SUCCEEDED) {
        throw new ExecutionFailed(this.id, ENDS[state] ?? 'failed', errorCode, failedNode, reason)
      }
      if (answer.outputTruncated) {
        const message = `${this.id} has succeeded, but its result is too large for an answer: read its steps`
        throw new ClientError('rejected', 'OUTPUT_TOO_LARGE', message)
      }
      const messages = answer.output.map(fromWire)
      return { messages, data: messages[0]?.data }
    } while (performance.now() < deadline)
    throw new StillRunning(`the execution ${this.id} has not ended within ${timeoutMs} ms, and continues`)
  }

  /** Cancels the execution. Resolves to false if it had already ended. */
  async cancel(reason = ''): Promise<boolean> {
    const requestId = newRequestId()
    const request = { executionId: this.id, reason, requestId }
    return (await this.#nodes.call(cancelExecution, request, { timeoutMs: this.#timeoutMs, requestId })).changed
  }
}

const ENDS: Partial<Record<ExecutionState, ExecutionFailed['state']>> = {
  [ExecutionState.CANCELLED]: 'cancelled',
  [ExecutionState.TIMED_OUT]: 'timed_out',
}

/** Begins with the time, because ascending ids are cheaper for a sorted store. */
function newRequestId(): string {
  return `req_${Date.now().toString(16).padStart(12, '0')}${randomBytes(10).toString('hex')}`
}
