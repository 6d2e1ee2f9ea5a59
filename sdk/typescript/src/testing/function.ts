import { create } from '@bufbuild/protobuf'
import { TaskSchema } from '../generated/tidemill/v1/worker_pb.js'
import { decode, encode } from '../json.js'
import { CHECKPOINT_BYTES_MAX, CHECKPOINTS_MAX } from '../limits.js'
import { fromWire, toWire, type Message, type MessageParts } from '../message.js'
import { printWarning } from '../options.js'
import { runHandler, type Handler } from '../worker/handler.js'
import { Lease } from '../worker/lease.js'
import { Fatal } from '../worker/errors.js'
import type { Credentials } from '../worker/task.js'

export interface FunctionInput extends MessageParts {
  fields?: Record<string, unknown>
  state?: unknown
  credentials?: Partial<Credentials>
  /** The results of durable steps that count as done, such as `checkpoints` of an earlier run. */
  checkpoints?: Record<string, unknown>
}

export interface FunctionRun {
  messages: (Message & { targets?: string[] })[]
  /** The data of the first message. */
  data: unknown
  /** The node's state after the run. */
  state: unknown
  /** `null` unless the function has failed. */
  error: { code: string; message: string; fatal: boolean; details: unknown } | null
  /** Set after `task.runLater`. */
  runLaterMs?: number
  /** The durable sleeps that were skipped, also those of `task.retry`. */
  sleeps: { name: string; ms: number }[]
  checkpoints: Record<string, unknown>
  log: string
}

/**
 * Runs a function as a worker does, but with checkpoints in memory. After a durable sleep, it runs the function again
 * at once. It does not repeat a function that has failed.
 */
export async function runFunction<Data>(
  handler: Handler<Data>,
  data: Data,
  input: FunctionInput = {},
): Promise<FunctionRun> {
  const stored = new Map(Object.entries(input.checkpoints ?? {}).map(([name, value]) => [name, encode(value, name)]))
  const list = async () => [...stored].map(([name, value]) => ({ name, value }))
  const save = async (name: string, value: Uint8Array) => {
    const bytes = [...stored.values()].reduce((sum, { length }) => sum + length, value.length)
    if (stored.size === CHECKPOINTS_MAX || bytes > CHECKPOINT_BYTES_MAX) {
      throw new Fatal('CHECKPOINT_REJECTED', `a step may have ${CHECKPOINTS_MAX} checkpoints with 4 MiB in total`)
    }
    stored.set(name, value)
  }
  const state = input.state ?? null
  const run: FunctionRun = { messages: [], data: undefined, state, error: null, sleeps: [], checkpoints: {}, log: '' }
  for (let attempt = stored.size > 0 ? 2 : 1; ; attempt++) {
    const task = create(TaskSchema, {
      id: `exe_test/0/${attempt}`,
      attempt,
      idempotencyKey: 'test',
      input: [toWire(data, 'data', input)],
      fields: encode(input.fields, 'fields'),
      nodeState: encode(state, 'state'),
      credentials: input.credentials,
      checkpoints: stored.size,
    })
    const host = { lease: new Lease(), checkpoints: { list, save }, warn: printWarning }
    const { outcome, log } = await runHandler(handler as Handler, task, host)
    run.log += log && `${log}\n`
    if (outcome.case === 'rebound' && outcome.value.checkpoint) {
      run.sleeps.push({ name: outcome.value.checkpoint, ms: Number(outcome.value.afterMs) })
      await save(outcome.value.checkpoint, encode(null, 'sleep'))
      continue
    }
    if (outcome.case === 'rebound') run.runLaterMs = Number(outcome.value.afterMs)
    if (outcome.case === 'error') {
      const { code, message, fatal, details } = outcome.value
      run.error = { code, message, fatal, details: decode(details) }
    }
    if (outcome.case === 'success') {
      run.messages = outcome.value.messages.map(({ message, targets, noTarget }) => {
        return { ...fromWire(message!), targets: noTarget || targets.length > 0 ? targets : undefined }
      })
      run.data = run.messages[0]?.data
      if (outcome.value.nodeState) run.state = decode(outcome.value.nodeState)
    }
    run.checkpoints = Object.fromEntries([...stored].map(([name, value]) => [name, decode(value)]))
    return run
  }
}
