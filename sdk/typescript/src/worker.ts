import { randomUUID } from 'node:crypto'
import { hostname } from 'node:os'
import { create } from '@bufbuild/protobuf'
import { HelloSchema } from './generated/tidemill/v1/worker_pb.js'
import * as limits from './limits.js'
import { Nodes } from './nodes.js'
import { printWarning } from './options.js'
import { Settings, type ConnectionOptions } from './settings.js'
import { checked, type Handler, type Schema } from './worker/handler.js'
import { link } from './worker/link.js'
import { Retryable } from './worker/errors.js'
import { Session, type SessionOptions, type WorkerReport } from './worker/session.js'

export interface WorkerOptions extends ConnectionOptions {
  /** Shown to people. Default: host name and process id. */
  name?: string
  /** Number of tasks at the same time: 1 to 10,000. Default: 16. */
  concurrency?: number
  /** If this process dies, another worker gets its tasks after at most this time: 1 s to 1 h. Default: 30 s. */
  leaseMs?: number
  /** How long a graceful stop waits for functions. Default: 30 s. */
  drainTimeoutMs?: number
  /** For lines that break: the server asks whether the worker is there before it sends tasks. Default: false. */
  confirmDeliveries?: boolean
  /** For lines that break: `task.signal` is aborted only when the server reports the loss. Default: false. */
  keepRunning?: boolean
  /** Gets the worker's warnings, such as a lost connection. Default: prints them to stderr. */
  warn?: (text: string) => void
}

const STOP_SIGNALS = ['SIGINT', 'SIGTERM'] as const

/** Runs the steps of your components. */
export class Worker {
  readonly #settings: Settings
  readonly #options: Omit<SessionOptions, 'nodes' | 'find'>
  readonly #components = new Map<string, Map<string, Handler>>()
  #isRunning = false

  constructor(options: WorkerOptions | string = {}) {
    if (typeof options === 'string') options = { endpoints: options }
    const { name = `${hostname()}-${process.pid}`, leaseMs = limits.LEASE_DEFAULT_MS } = options
    const { concurrency = limits.CONCURRENCY_DEFAULT, drainTimeoutMs = limits.DRAIN_TIMEOUT_MS } = options
    limits.within('the length of name', [...name].length, 1, limits.WORKER_NAME_CHARS_MAX)
    this.#settings = new Settings(options)
    this.#options = {
      hello: create(HelloSchema, {
        worker: name,
        leaseMs: limits.within('leaseMs', leaseMs, limits.LEASE_MIN_MS, limits.LEASE_MAX_MS),
        environment: this.#settings.environment,
        answersPings: true,
        confirmsDeliveries: options.confirmDeliveries,
        firstSession: 1n,
      }),
      concurrency: limits.within('concurrency', concurrency, 1, limits.CONCURRENCY_MAX),
      drainTimeoutMs: limits.within('drainTimeoutMs', drainTimeoutMs, 0, Number.MAX_SAFE_INTEGER),
      keepRunning: options.keepRunning ?? false,
      warn: options.warn ?? printWarning,
    }
  }

  /** Serves a function of a component. The empty name stands for all functions without a handler of their own. */
  function<Data = unknown>(component: string, name: string, handler: Handler<Data>): this
  /** The same with a check of the data. If it does not match, the step fails for good with `INVALID_DATA`. */
  function<Data>(component: string, name: string, schema: Schema<Data>, handler: Handler<Data>): this
  function(component: string, name: string, first: Handler | Schema<unknown>, second?: Handler): this {
    if (this.#isRunning) throw new Error(`add ${component}/${name} before the worker runs`)
    const functions = this.#components.get(component) ?? new Map<string, Handler>()
    if (functions.has(name)) throw new Error(`${component}/${name} has a handler already`)
    functions.set(name, second ? checked(first as Schema<unknown>, second) : (first as Handler))
    this.#components.set(component, functions)
    return this
  }

  /**
   * Serves tasks until `signal` is aborted, or without one until SIGINT or SIGTERM. It then takes no more tasks,
   * finishes those that it has, and waits until their results are stored. A lost connection does not end it.
   */
  async run({ signal }: { signal?: AbortSignal } = {}): Promise<WorkerReport> {
    if (this.#components.size === 0) throw new Error('the worker has no function: add one with `worker.function`')
    if (this.#isRunning) throw new Error('the worker runs already')
    this.#isRunning = true
    const serves = [...this.#components].flatMap(([component, functions]) => {
      return [...functions.keys()].map((name) => ({ component, function: name }))
    })
    const { $typeName: _, ...given } = this.#options.hello
    const hello = create(HelloSchema, { ...given, serves, instance: randomUUID() })
    const nodes = new Nodes(this.#settings)
    const find = (task: { component: string; function: string }) => this.#find(task.component, task.function)
    const session = new Session({ ...this.#options, hello, nodes, find })

    const stop = () => {
      // A second signal ends the process at once.
      for (const name of STOP_SIGNALS) process.off(name, stop)
      signal?.removeEventListener('abort', stop)
      session.stop()
    }
    if (!signal) for (const name of STOP_SIGNALS) process.on(name, stop)
    else if (signal.aborted) stop()
    else signal.addEventListener('abort', stop)

    const ended = new AbortController()
    const housekeeping = setInterval(() => session.housekeep() && ended.abort(), limits.HOUSEKEEPING_INTERVAL_MS)
    try {
      await link(session, nodes, this.#options.warn, ended.signal)
    } finally {
      clearInterval(housekeeping)
      stop()
      nodes.close()
      this.#isRunning = false
    }
    return session.report
  }

  #find(component: string, name: string): Handler {
    const functions = this.#components.get(component)
    const missing = () => {
      throw new Retryable('FUNCTION_NOT_SERVED', `this worker does not serve ${component}/${name}`)
    }
    return functions?.get(name) ?? functions?.get('') ?? missing
  }
}
