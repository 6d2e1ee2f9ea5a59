import { create, toBinary } from '@bufbuild/protobuf'
import { beforeEach, expect, test, vi } from 'vitest'
import { JournalEntrySchema, JournalRecordSchema } from '../../api/generated/tidemill/v1/journal_pb'
import { Tail } from './tail.svelte'

const { journal, follow } = vi.hoisted(() => ({
  journal: { getHeads: vi.fn(), readJournal: vi.fn() },
  follow: vi.fn((_open: (signal: AbortSignal) => AsyncIterable<unknown>, _: { take(message: unknown): void }) => ({})),
}))
vi.mock('../../api/rare-clients', () => ({ journal }))
vi.mock('../../lib/data.svelte', () => ({ follow }))
vi.stubGlobal('window', globalThis)
vi.useFakeTimers()
beforeEach(() => void vi.clearAllMocks())

const HIDDEN = create(JournalEntrySchema)
const own = (seq: bigint) =>
  create(JournalEntrySchema, { record: toBinary(JournalRecordSchema, create(JournalRecordSchema, { seq })) })

function tailOf(seq: bigint, { removedSeq = 0n, flow = '' } = {}): Tail {
  journal.getHeads.mockResolvedValue({ heads: [{ partition: 1, seq, cut: { removedSeq } }] })
  return new Tail(() => ({ partition: 1, execution: '', flow, paused: false }))
}

/** Opens the stream, in which the server sends these messages. Returns the number that the page has asked for. */
async function read(...messages: (typeof HIDDEN)[][]): Promise<bigint> {
  journal.readJournal.mockReturnValue(messages.map((entries) => ({ entries })))
  const [open, { take }] = follow.mock.lastCall!
  for await (const message of open(new AbortController().signal)) take(message)
  return journal.readJournal.mock.lastCall![0].fromSeq
}

test('new stream continues after the records of other tenants', async () => {
  tailOf(1000n)
  expect(await read([HIDDEN, HIDDEN], [HIDDEN])).toBe(801n)
  expect(await read([own(804n), HIDDEN])).toBe(804n)
  expect(await read()).toBe(806n)
})

test('filtered stream continues after its last record', async () => {
  tailOf(1000n, { flow: 'flw_1' })
  expect(await read([own(7n), own(90n)])).toBe(1n)
  expect(await read()).toBe(91n)
})

test('page begins after the removed records', async () => {
  tailOf(1000n, { removedSeq: 950n })
  expect(await read()).toBe(951n)
  tailOf(1000n, { removedSeq: 10n })
  expect(await read()).toBe(801n)
})

test('error of the stream stays until the next one opens', async () => {
  const tail = tailOf(5n)
  const error = new Error('removed')
  follow.mock.results[0].value.error = error
  expect(tail.error).toBe(error)
  await read()
  expect(tail.error).toBeUndefined()
})
