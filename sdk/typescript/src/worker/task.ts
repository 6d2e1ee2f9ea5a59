// A task as its function sees it.

import { createHash } from 'node:crypto'
import { create } from '@bufbuild/protobuf'
import * as wire from '../generated/tidemill/v1/worker_pb.js'
import { decode, encode, truncate } from '../json.js'
import { LOG_BYTES_MAX, PROGRESS_BYTES_MAX } from '../limits.js'
import { fromWire, MESSAGE_KEYS, toWire, type Message, type MessageParts } from '../message.js'
import { checkOptions } from '../options.js'
import { toMs, type Duration } from './duration.js'
import type { Lease } from './lease.js'
import { hide } from './secrets.js'
import { never, Steps, type Checkpoints, type Ending, type RetryPolicy, type Step } from './steps.js'

/** The part of a connection that a call needs. Do not store it: each attempt gets the current values. */
export interface Credentials {
  connection: string
  baseUrl: string
  headers: Record<string, string>
  query: Record<string, string>
  username: string
  password: string
}

export interface SendOptions extends MessageParts {
  /** The next steps that get the message. Empty means none. Default: each one whose condition is true. */
  targets?: readonly string[]
}

/** The worker's side of a task. */
export interface Host {
  lease: Lease
  checkpoints: Checkpoints
  warn(text: string): void
  /** The latest progress text that was not sent yet. */
  progress?: string
}

/** One attempt of one step. Its secrets are getters, so that printing a task does not show them. */
export class Task {
  /** `exe_…/step/attempt` */
  readonly id: string
  readonly component: string
  readonly function: string
  /** Id of the flow's node. */
  readonly node: string
  readonly environment: string
  /** Number of the attempt, from 1. Each durable sleep ends an attempt. */
  readonly attempt: number
  /** How often the step has asked to run again later. */
  readonly rebounds: number
  /** An earlier attempt has ended without a result, and may have done its work. */
  readonly mayHaveRun: boolean
  /** The input: one message, or with `join: all` every message that arrived. */
  readonly messages: Message[]
  /** With `join: all`: the source node of each message. */
  readonly inputNodes: string[]
  /** The nodes to which the step can send messages. */
  readonly targets: string[]
  /** The trace context of the execution's caller. */
  readonly trace: { traceparent: string; tracestate: string } | undefined

  readonly #raw: wire.Task
  readonly #host: Host
  readonly #steps: Steps
  readonly #success = create(wire.SuccessSchema)
  #fields?: Record<string, unknown>
  #state?: unknown
  #log = ''
  #logBytes = 0
  #hasSucceeded = false

  /** @internal */
  constructor(raw: wire.Task, host: Host, onEnd: (ending: Ending) => void) {
    this.id = raw.id
    this.component = raw.component
    this.function = raw.function
    this.node = raw.node
    this.environment = raw.environment || 'default'
    this.attempt = raw.attempt
    this.rebounds = raw.rebounds
    this.mayHaveRun = raw.mayHaveRun
    this.messages = raw.input.map(fromWire)
    this.inputNodes = raw.inputNodes
    this.targets = raw.targets
    this.trace = raw.trace
    this.#raw = raw
    this.#host = host
    this.#steps = new Steps(this, host.checkpoints, onEnd)
  }

  /** The same for every attempt. Inside a durable step, it is that step's key. Pass it to the systems that you call. */
  get idempotencyKey(): string {
    return this.#steps.currentKey()
  }

  /** The `fields` of the flow's node. */
  get fields(): Record<string, unknown> {
    return (this.#fields ??= (decode(this.#raw.fields) ?? {}) as Record<string, unknown>)
  }

  get nodeSettings(): Record<string, unknown> {
    return (decode(this.#raw.nodeSettings) ?? {}) as Record<string, unknown>
  }

  /** The state of the flow's node, which survives executions. `null` at first. `setState` does not change this copy. */
  get state(): unknown {
    return (this.#state ??= decode(this.#raw.nodeState))
  }

  /** Set if the flow's node names a connection. */
  get credentials(): Credentials | undefined {
    return this.#raw.credentials
  }

  /** Set if the flow's node has `waitFor`: the address at which the step takes its answer. Do not log it. */
  get callbackUrl(): string | undefined {
    return this.#raw.callbackUrl || undefined
  }

  /** Aborted when the lease is lost, such as after a cancel. Stop then: the result is ignored. */
  get signal(): AbortSignal {
    return this.#host.lease.signal
  }

  /** Shows a text in `tidemill execution steps`, at most 1 KiB. */
  progress(text: string): void {
    this.#host.progress = truncate(hide(String(text), this.#raw), PROGRESS_BYTES_MAX)
  }

  /** Adds a line to the log of the attempt, which is cut off at 256 KiB. Hides the connection's secrets. */
  log(text: string): void {
    const line = `${this.#log && '\n'}${hide(String(text), this.#raw)}`
    if (this.#logBytes < LOG_BYTES_MAX) this.#log += truncate(line, LOG_BYTES_MAX - this.#logBytes)
    this.#logBytes += Buffer.byteLength(line)
  }

  /** Adds a copy of a message to the result. It is sent only if this attempt succeeds. */
  send(data: unknown, options: SendOptions = {}): void {
    if (this.#hasSucceeded) return this.warnLate('send')
    checkOptions(options, ['targets', ...MESSAGE_KEYS])
    const { messages } = this.#success
    const message = toWire(data, messages.length === 0 ? 'result' : `result[${messages.length}]`, options)
    const targets = options.targets?.map(String)
    const output = create(wire.OutputMessageSchema, { message, targets, noTarget: targets?.length === 0 })
    messages.push(output)
    const step = this.#steps.current()
    if (step === 'uncertain') {
      this.warn('cannot tell which step calls `send`, so the message is lost if a later attempt skips that step')
    } else step?.sent.push(output)
  }

  /**
   * Sets the node's state, at most 256 KiB. It is stored only if this attempt succeeds. With `ifUnchanged`, the step
   * runs again if another one has changed the state since this attempt began.
   */
  setState(state: unknown, options: { ifUnchanged?: boolean } = {}): void {
    if (this.#hasSucceeded) return this.warnLate('setState')
    checkOptions(options, ['ifUnchanged'])
    const { ifUnchanged } = options
    if (this.#steps.current()) {
      // It is not saved with the step, because a replay would overwrite newer state.
      this.warn('`setState` inside a step is lost if a later attempt skips the step: call it outside')
    }
    this.#success.nodeState = encode(state, 'state')
    const revision = ifUnchanged ? createHash('sha256').update(this.#raw.nodeState).digest() : new Uint8Array()
    this.#success.nodeStateRevision = revision
  }

  /** Ends this attempt, and never resolves. The step runs again after this time, at most 20 times in a row. */
  runLater(after: Duration): Promise<never> {
    this.#steps.end({ sleep: '', ms: toMs(after) })
    return never()
  }

  /** Runs a function and records its result. Later attempts get the recorded result instead. */
  readonly step = ((name, run) => this.#steps.step(name, run)) as Step

  /** Ends this attempt and frees the worker. After the time, the function runs again, and this call returns at once. */
  readonly sleep = (name: string, duration: Duration): Promise<void> => this.#steps.sleep(name, duration)

  /** Returns a `step` that is tried again after durable sleeps, unless its error is `Fatal`. */
  readonly retry = (policy: RetryPolicy | number = {}): { step: Step } => {
    if (typeof policy === 'number') policy = { attempts: policy }
    checkOptions(policy, ['attempts', 'delay', 'factor', 'maxDelay'])
    const tries = this.#steps.retry(policy)
    return { step: ((name, run) => this.#steps.step(name, run, tries)) as Step }
  }

  /** @internal */
  get raw(): wire.Task {
    return this.#raw
  }

  /** @internal Adds the messages of a recorded step. */
  resend(messages: wire.OutputMessage[]): void {
    for (const message of messages) this.#success.messages.push(message)
  }

  /** @internal */
  succeed(): wire.Success {
    this.#hasSucceeded = true
    return this.#success
  }

  /** @internal */
  get logged(): string {
    return this.#log
  }

  /** @internal */
  end(ending: Ending): void {
    this.#steps.end(ending)
  }

  /** @internal Only warns, because an exception in code that nobody awaits would end the process. */
  warnLate(call: string): void {
    this.#host.warn(`${this.id}: \`${call}\` after the function has returned is lost`)
  }

  /** @internal */
  warn(text: string): void {
    if (!this.#log.includes(text)) this.log(`Warning: ${text}`)
  }
}
