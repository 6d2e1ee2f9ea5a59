// The last records of a partition's journal, and new ones as they come.

import type { ApiError } from '../../api/error'
import { journal } from '../../api/rare-clients'
import { type Followed, follow } from '../../lib/data.svelte'
import { type Line, lineOf } from './chain'

/** Number of records that the page keeps. */
export const LINES_MAX = 500
/** Number of records before the newest one with which the page begins. */
const FIRST = 200n
/** A busy partition writes thousands of records a second. The page shows them together, after this time in ms. */
const TOGETHER = 200

export interface Filter {
  partition: number
  /** Ids; empty for all. */
  execution: string
  flow: string
  paused: boolean
}

interface Part {
  lines: Line[]
  /** Number of the last of these records. */
  last: bigint
}

export class Tail {
  /** Newest first. */
  lines = $state.raw<Line[]>([])
  #new: Line[] = []
  #timer = 0
  #last = 0n
  readonly #stream: Followed

  /** Follows the journal while a component lives. */
  constructor(filter: () => Filter) {
    let shown = ''
    this.#stream = follow(
      (signal) => {
        const { partition, execution, flow, paused } = filter()
        const subject = `${partition} ${execution} ${flow}`
        if (subject !== shown) this.#clear()
        shown = subject
        // A quiet journal sends no message that would end the error.
        this.#stream.error = undefined
        return paused ? undefined : this.#read({ partition, executionId: execution, flowId: flow }, signal)
      },
      { take: (part) => this.#add(part) },
    )
  }

  /** Why no more records arrive. */
  get error(): ApiError | undefined {
    return this.#stream.error
  }

  /** Returns the kept records in the order of the journal. */
  inOrder(): Line[] {
    return this.lines.toReversed()
  }

  async *#read(
    request: { partition: number; executionId: string; flowId: string },
    signal: AbortSignal,
  ): AsyncIterable<Part> {
    let last = this.#last
    const isFiltered = request.executionId || request.flowId
    if (last === 0n && !isFiltered) {
      const { heads } = await journal.getHeads({}, { signal })
      const head = heads.find(({ partition }) => partition === request.partition)
      const [seq, removed] = [head?.seq ?? 0n, head?.cut?.removedSeq ?? 0n]
      last = seq - FIRST > removed ? seq - FIRST : removed
    }
    for await (const { entries } of journal.readJournal({ ...request, fromSeq: last + 1n, follow: true }, { signal })) {
      const lines = entries.map(lineOf)
      // A record of another tenant hides its number. It comes only without a filter, where the numbers have no gaps.
      for (const { record } of lines) last = record?.seq ?? last + 1n
      yield { lines, last }
    }
  }

  #add({ lines, last }: Part): void {
    this.#new.push(...lines)
    this.#last = last
    if (this.#new.length > LINES_MAX) this.#new = this.#new.slice(-LINES_MAX)
    this.#timer ||= window.setTimeout(() => {
      this.lines = [...this.#new.reverse(), ...this.lines].slice(0, LINES_MAX)
      this.#new = []
      this.#timer = 0
    }, TOGETHER)
  }

  #clear(): void {
    clearTimeout(this.#timer)
    this.#timer = 0
    this.#new = []
    this.#last = 0n
    this.lines = []
  }
}
