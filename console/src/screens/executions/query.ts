// Turns the filters of the list into a request to the server.

import { type Timestamp, timestampFromMs } from '@bufbuild/protobuf/wkt'
import { type Execution, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
import type { Range } from './range'
import type { Meaning } from './search'
import { causeOf } from './words'

export interface Query {
  request: {
    flow?: string
    environment?: string
    states: ExecutionState[]
    errorCode?: string
    failedNode?: string
    requestId?: string
    labelContains?: string
    from?: Timestamp
    to?: Timestamp
  }
  /** Applies the filters that the server does not support. */
  keep?: (execution: Execution) => boolean
}

/** The chips above the list. */
export const STATES = [
  { value: '', label: 'All', states: [] },
  { value: 'running', label: 'Running', states: [ExecutionState.RUNNING] },
  { value: 'failed', label: 'Failed', states: [ExecutionState.FAILED, ExecutionState.TIMED_OUT] },
  { value: 'succeeded', label: 'Succeeded', states: [ExecutionState.SUCCEEDED] },
  { value: 'cancelled', label: 'Cancelled', states: [ExecutionState.CANCELLED] },
] as const

/** The filters in the address, so that a shared link shows the same list. Unused filters are empty. */
export type Filters = Record<'state' | 'flow' | 'cause' | 'from' | 'to' | 'q' | 'environment', string>

/** Returns the query for these filters. All of them must match. */
export function queryOf(
  { state, flow, cause, environment }: Filters,
  { from, to, isLive }: Range,
  meaning: Meaning,
): Query {
  const failure = causeOf(cause)
  const states = STATES.find(({ value }) => value === state)?.states ?? []
  const request: Query['request'] = {
    flow: failure?.flow || flow || meaning.flow,
    states: failure ? [ExecutionState.FAILED, ExecutionState.TIMED_OUT] : [...states],
    errorCode: failure?.code || meaning.errorCode,
    failedNode: failure?.node,
    requestId: meaning.requestId,
    labelContains: meaning.labelContains,
  }
  // A request has started only one execution.
  if (!meaning.requestId) request.environment = environment
  if (!meaning.isAnyTime) {
    request.from = timestampFromMs(from)
    if (!isLive) request.to = timestampFromMs(to)
  }
  const isOutOfTime = failure?.code === ''
  const { keep } = meaning
  if (!isOutOfTime && !keep) return { request }
  return { request, keep: (one) => (!isOutOfTime || one.errorCode === '') && (keep?.(one) ?? true) }
}
