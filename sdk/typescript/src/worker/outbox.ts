import type { Completion } from '../generated/tidemill/v1/worker_pb.js'
import {
  COMPLETION_BYTES_PER_MESSAGE,
  COMPLETIONS_PER_MESSAGE_MAX,
  RESEND_AFTER_MS,
  RETRY_PAUSE_MS,
  RETRY_PAUSE_MS_MAX,
  RETRY_PAUSE_MS_PER_BYTE,
} from '../limits.js'
import { sizeOf } from './handler.js'

/** The completions without a final answer. They are sent as often as necessary, on any stream. */
export class Outbox {
  readonly #queued = new Map<string, Completion>()
  readonly #sent = new Map<string, { completion: Completion; dueAt: number }>()

  get size(): number {
    return this.#queued.size + this.#sent.size
  }

  get isReady(): boolean {
    return this.#queued.size > 0
  }

  taskIds(): string[] {
    return [...this.#queued.keys(), ...this.#sent.keys()]
  }

  put(completion: Completion): void {
    this.#queued.set(completion.taskId, completion)
  }

  /** Returns the completions for one message. Each becomes due again if no answer comes. */
  batch(now: number): Completion[] {
    const batch = []
    let bytes = 0
    for (const [taskId, completion] of this.#queued) {
      bytes += sizeOf(completion)
      if (batch.length === COMPLETIONS_PER_MESSAGE_MAX) break
      if (batch.length > 0 && bytes > COMPLETION_BYTES_PER_MESSAGE) break
      batch.push(completion)
      this.#queued.delete(taskId)
      this.#sent.set(taskId, { completion, dueAt: now + RESEND_AFTER_MS })
    }
    return batch
  }

  queueDue(now: number): void {
    for (const [taskId, { completion, dueAt }] of this.#sent) {
      if (dueAt > now) continue
      this.#sent.delete(taskId)
      this.put(completion)
    }
  }

  /** Resends a completion after a pause. A large one waits longer, so that small ones do not queue behind it. */
  retry(taskId: string, now: number): void {
    const sent = this.#sent.get(taskId)
    if (!sent) return
    const pause = RETRY_PAUSE_MS + sizeOf(sent.completion) * RETRY_PAUSE_MS_PER_BYTE
    sent.dueAt = now + Math.min(pause, RETRY_PAUSE_MS_MAX)
  }

  /** Resends a completion at once. Returns false if there is none for the task. */
  resend(taskId: string): boolean {
    const sent = this.#sent.get(taskId)
    if (sent) sent.dueAt = 0
    return sent !== undefined || this.#queued.has(taskId)
  }

  /** Removes a completion after the server's final answer. Returns false if it was not there. */
  answered(taskId: string): boolean {
    return this.#sent.delete(taskId) || this.#queued.delete(taskId)
  }
}
