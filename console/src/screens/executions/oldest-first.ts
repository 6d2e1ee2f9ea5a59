// Reads a search for executions from old to new, although the server lists them from new to old.

import type { Timestamp } from '@bufbuild/protobuf/wkt'
import { executions } from '../../api/client'
import type { Execution } from '../../api/generated/tidemill/v1/execution_pb'
import { ms } from '../../lib/time'
import type { Query } from './query'

const PAGE = 200

const start = ({ startedAt }: Execution) => ms(startedAt) ?? 0
/** The items of a list can have the same time, and their request ids differ only in the number at the end. */
const call = ({ requestId }: Execution) => (requestId.startsWith('call/') ? requestId : '')

/**
 * Yields the executions of a search, oldest first and about one page at a time.
 *
 * The search first goes back in time, and keeps only the instant at which each page ends. Then it reads the spans between
 * these instants again. Spans do not overlap, so no execution comes twice. The tokens of pages would not do: a page
 * reaches further back once some of its executions no longer match.
 */
export async function* oldestFirst(request: Query['request']): AsyncGenerator<Execution[]> {
  const ends: (Timestamp | undefined)[] = [request.to]
  let { from } = request
  let found: Execution[] = []
  let token = ''
  let newest: number | undefined
  while (ends.length > 0) {
    const to = ends.at(-1)
    const answer = await executions.listExecutions({ ...request, from, to, page: { size: PAGE, token } })
    if (answer.executions.length > 0) newest ??= Math.floor(start(answer.executions[0]))
    found.push(...answer.executions)
    token = answer.nextToken
    if (token === '') {
      // Executions that have started since, such as the copies, could keep the search from ever ending.
      const old = found.filter((one) => Math.floor(start(one)) <= (newest ?? 0))
      // The server sorts by id, and the ids of one millisecond are in random order.
      yield old.reverse().sort((a, b) => start(a) - start(b) || call(a).localeCompare(call(b), 'en', { numeric: true }))
      if (old.length < found.length) return
      found = []
      from = ends.pop()
      continue
    }
    // A span cannot be divided within a millisecond. Then its next page is read.
    const middle = ms(answer.examinedTo) ?? 0
    if (middle > (ms(from) ?? 0) && middle < (ms(to) ?? Infinity)) {
      ends.push(answer.examinedTo)
      found = []
      token = ''
    }
  }
}
