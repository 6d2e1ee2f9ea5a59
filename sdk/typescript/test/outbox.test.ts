import assert from 'node:assert/strict'
import { test } from 'node:test'
import { create } from '@bufbuild/protobuf'
import { CompletionSchema } from '#generated/tidemill/v1/worker_pb.js'
import { Outbox } from '#worker/outbox.js'

test('a larger completion waits longer after RETRY, but at most 5 seconds', () => {
  const outbox = new Outbox()
  for (const [taskId, bytes] of Object.entries({ huge: 4_000_000, large: 1_000_000, small: 100 })) {
    const messages = [{ message: { data: new Uint8Array(bytes) } }]
    outbox.put(create(CompletionSchema, { taskId, outcome: { case: 'success', value: { messages } } }))
    outbox.batch(0)
    outbox.retry(taskId, 0)
  }
  const sentAt = (now: number) => {
    outbox.queueDue(now)
    return outbox.batch(now).map(({ taskId }) => taskId)
  }
  assert.deepEqual([sentAt(49), sentAt(51)], [[], ['small']])
  assert.deepEqual([sentAt(2_000), sentAt(2_100)], [[], ['large']])
  assert.deepEqual([sentAt(4_999), sentAt(5_000)], [[], ['huge']])
})
