// The tasks and completions of a worker. They outlive the streams, which link.ts opens.
// crates/sdk/src/worker/session.rs keeps the same promises; sdk/scenarios tests both.

import { create } from '@bufbuild/protobuf'
import * as wire from '../generated/tidemill/v1/worker_pb.js'
import * as limits from '../limits.js'
import type { Nodes } from '../nodes.js'
import { ServerCheckpoints } from './checkpoints.js'
import { runHandler, type Handler } from './handler.js'
import { Lease } from './lease.js'
import { Outbox } from './outbox.js'
import type { Host } from './task.js'

/** A warning names at most this many tasks. */
const TASKS_LISTED_MAX = 10

/** Counts from a worker's start to its end. */
export interface WorkerReport {
  /** Tasks received. */
  taken: number
  /** Completions that took effect. */
  accepted: number
  /** Completions that the server had already got. */
  already: number
  /** Tasks whose lease was lost. */
  lost: number
  /** Completions that the server rejected because of their content. */
  invalid: number
  /** Completions without an answer at the end. Other workers get their steps. */
  unanswered: number
  /** Functions that still ran when the drain time was up. Other workers get their steps. */
  abandoned: number
  /** Streams opened. */
  connections: number
}

/** @internal */
export interface SessionOptions {
  nodes: Nodes
  hello: wire.Hello
  concurrency: number
  drainTimeoutMs: number
  keepRunning: boolean
  find(task: wire.Task): Handler
  warn(text: string): void
}

interface Running extends Host {
  name: string
  leaseMs: number
  renewedAt: number
  renewsNow: boolean
}

/** @internal */
export class Session {
  readonly report: WorkerReport = {
    taken: 0,
    accepted: 0,
    already: 0,
    lost: 0,
    invalid: 0,
    unanswered: 0,
    abandoned: 0,
    connections: 0,
  }
  /** Called when there may be something to send. */
  wake = () => {}

  readonly #options: SessionOptions
  readonly #running = new Map<string, Running>()
  /** Running tasks that the server does not count against the credits: those of earlier streams, and lost ones. */
  readonly #uncounted = new Set<string>()
  readonly #outbox = new Outbox()
  /** Progress texts by task. */
  readonly #renewals = new Map<string, string>()
  #isConnected = false
  /** The credits that the server of the current stream knows. */
  #creditsSent = 0
  #owesPong = false
  /** A task that was given up has ended since the last hello. */
  #gaveUp = false
  #keptAt = performance.now()
  #stopping?: { drainUntil: number; zeroCreditsSince?: number; flushUntil?: number }

  constructor(options: SessionOptions) {
    this.#options = options
  }

  /** Returns the hello of a new stream. The previous one is closed, so no further task can arrive on it. */
  hello(): wire.Hello {
    const { hello } = this.#options
    hello.session++
    if (this.#running.size + this.#outbox.size > limits.HOLDS_MAX) {
      // An incomplete list would give up the missing tasks. With none, the leases stay valid until they expire.
      return { ...hello, instance: '', session: 0n, firstSession: 0n }
    }
    const running = [...this.#running]
    // Otherwise, the server would take the tasks that were given up as not begun.
    if (this.#gaveUp || running.some(([, { lease }]) => lease.isGivenUp)) hello.firstSession = hello.session
    this.#gaveUp = false
    const holds = running.filter(([, { lease }]) => !lease.isDropped).map(([taskId]) => taskId)
    return { ...hello, holds: [...holds, ...this.#outbox.taskIds()] }
  }

  /** The last renewals and completions may be lost with the old stream, so the new one repeats them. */
  connected(): void {
    this.report.connections++
    this.#isConnected = true
    this.#owesPong = false
    this.#renewals.clear()
    for (const [taskId, running] of this.#running) {
      this.#uncounted.add(taskId)
      running.renewsNow = true
      // The server restores the lease, or answers the renewal with its loss.
      running.lease.regain()
    }
    this.#outbox.queueDue(Infinity)
    this.wake()
  }

  disconnected(): void {
    this.#isConnected = false
    this.#creditsSent = 0
  }

  get wantsToWrite(): boolean {
    const hasNews = this.#owesPong || this.#outbox.isReady || this.#renewals.size > 0
    return this.#isConnected && (hasNews || this.#credits() !== this.#creditsSent)
  }

  /** Returns one message with everything that is due, within its limits. */
  write(): wire.WorkRequest {
    const request = create(wire.WorkRequestSchema)
    const credits = this.#credits()
    if (credits !== this.#creditsSent) request.credits = this.#creditsSent = credits
    request.pong = this.#owesPong
    this.#owesPong = false
    request.completions = this.#outbox.batch(performance.now())
    for (const [taskId, progress] of this.#renewals) {
      if (request.renewals.length === limits.RENEWALS_PER_MESSAGE_MAX) break
      request.renewals.push(create(wire.RenewalSchema, { taskId, progress }))
      this.#renewals.delete(taskId)
    }
    return request
  }

  receive({ ping, results, lostLeases, tasks }: wire.WorkResponse): void {
    const { concurrency, warn } = this.#options
    this.#owesPong ||= ping
    for (const result of results) this.#settle(result)
    for (const taskId of lostLeases) {
      const running = this.#running.get(taskId)
      if (!running) continue
      this.#uncounted.add(taskId)
      running.lease.refuse()
    }
    for (const task of tasks) {
      // The server pushes a task again if it does not know that the task runs here, or did not get its completion.
      if (this.#running.has(task.id) || this.#outbox.resend(task.id)) continue
      if (this.#running.size < 2 * concurrency) void this.#run(task)
      else warn(`ignored the task ${task.id}, which exceeds the credits`)
    }
    this.wake()
  }

  /** Begins a graceful stop. */
  stop(): void {
    this.#stopping ??= { drainUntil: performance.now() + this.#options.drainTimeoutMs }
    this.wake()
  }

  /** Renews, resends and expires. Returns whether a graceful stop is complete. */
  housekeep(): boolean {
    const now = performance.now()
    this.#warnIfBlocked(now)
    if (this.#isConnected) this.#outbox.queueDue(now)
    for (const [taskId, running] of this.#running) {
      if (running.lease.isDropped) continue
      const age = now - running.renewedAt
      if (!this.#isConnected) {
        if (age >= running.leaseMs && !this.#options.keepRunning) running.lease.lose()
      } else if (running.renewsNow || running.progress !== undefined || age >= running.leaseMs / 3) {
        this.#renewals.set(taskId, running.progress ?? this.#renewals.get(taskId) ?? '')
        Object.assign(running, { renewedAt: now, renewsNow: false, progress: undefined })
      }
    }
    this.wake()
    return this.#hasFinished(now)
  }

  #credits(): number {
    const { concurrency } = this.#options
    if (this.#stopping || this.#outbox.size >= limits.UNANSWERED_PER_PLACE * concurrency) return 0
    return Math.max(0, concurrency - this.#uncounted.size)
  }

  async #run(task: wire.Task): Promise<void> {
    const lease = new Lease()
    const running: Running = {
      lease,
      checkpoints: new ServerCheckpoints(this.#options.nodes, task.id, lease),
      warn: this.#options.warn,
      progress: undefined,
      name: `${task.component}/${task.function}`,
      leaseMs: task.leaseMs,
      renewedAt: performance.now(),
      renewsNow: false,
    }
    this.report.taken++
    this.#running.set(task.id, running)
    const completion = await runHandler(this.#options.find(task), task, running)
    if (!this.#running.delete(task.id)) return
    const isCounted = !this.#uncounted.delete(task.id)
    if (lease.isDropped) {
      this.#gaveUp ||= lease.isGivenUp
      this.#lost(task.id)
      // Only the call for a checkpoint has reported the loss. The stream frees the place when it refuses a renewal.
      if (isCounted && lease.isRefused) this.#renewals.set(task.id, '')
    } else {
      this.#outbox.put(completion)
    }
    this.wake()
  }

  #settle({ taskId, status, message }: wire.CompletionResult): void {
    const { ACCEPTED, ALREADY, LEASE_LOST, INVALID } = wire.CompletionStatus
    if (status !== ACCEPTED && status !== ALREADY && status !== LEASE_LOST && status !== INVALID) {
      this.#outbox.retry(taskId, performance.now())
      return
    }
    if (!this.#outbox.answered(taskId)) return
    if (status === ACCEPTED) this.report.accepted++
    if (status === ALREADY) this.report.already++
    if (status === LEASE_LOST) this.#lost(taskId)
    if (status === INVALID) {
      this.report.invalid++
      this.#options.warn(`the result of the task ${taskId} was rejected: ${message}`)
    }
  }

  #lost(taskId: string): void {
    this.report.lost++
    this.#options.warn(`lost the lease of the task ${taskId}, so its result does not count`)
  }

  #warnIfBlocked(now: number): void {
    const blockedMs = Math.round(now - this.#keptAt)
    this.#keptAt = now
    if (blockedMs < this.#options.hello.leaseMs / 2) return
    const names = new Set([...this.#running.values()].map(({ name }) => name))
    const suspects = names.size > 0 ? ` (running now: ${[...names].join(', ')})` : ''
    const advice = 'compute in a worker thread, or raise leaseMs'
    this.#options.warn(`the event loop stood still for ${blockedMs} ms and renewed no lease${suspects}: ${advice}`)
  }

  #hasFinished(now: number): boolean {
    const stopping = this.#stopping
    if (!stopping) return false
    if (this.#creditsSent === 0) stopping.zeroCreditsSince ??= now
    if (this.#running.size > 0) {
      if (now < stopping.drainUntil) {
        // A task may arrive after the stop. Its completion also needs the whole time for an answer.
        stopping.flushUntil = undefined
        return false
      }
      this.#options.warn(`gave up ${this.#running.size} tasks, because the drain time is up`)
      this.report.abandoned += this.#running.size
      for (const { lease } of this.#running.values()) lease.lose()
      this.#running.clear()
      this.#gaveUp = true
    }
    stopping.flushUntil ??= now + limits.FLUSH_TIMEOUT_MS
    this.report.unanswered = this.#outbox.size
    const hasLingered = now >= (stopping.zeroCreditsSince ?? Infinity) + limits.STOP_LINGER_MS
    if (now < stopping.flushUntil) return this.#outbox.size === 0 && hasLingered
    if (this.#outbox.size > 0) this.#warnOfUnanswered()
    return true
  }

  #warnOfUnanswered(): void {
    const taskIds = this.#outbox.taskIds()
    const listed = taskIds.slice(0, TASKS_LISTED_MAX).join(', ') + (taskIds.length > TASKS_LISTED_MAX ? ', …' : '')
    this.#options.warn(
      `the server has not confirmed ${taskIds.length} results, so their steps may run again: ${listed}`,
    )
  }
}
