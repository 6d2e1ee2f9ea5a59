// Interprets the text of the search as a flow, an execution, a request, or an error.

import { executions, flows } from '../../api/client'
import type { Execution } from '../../api/generated/tidemill/v1/execution_pb'

/** The interpretation of a text. */
export interface Meaning {
  flow?: string
  errorCode?: string
  requestId?: string
  /** Applies the filters that the server does not support. */
  keep?: (execution: Execution) => boolean
  /** The time range and the environment do not matter: there is only one such execution. */
  isAnyTime?: boolean
  /** Explains the interpretation to the person. */
  words: string
}

export const EVERYTHING: Meaning = { words: '' }

const FLOWS_MAX = 100

/** Asks the server for requests, errors and flows that match the text. */
export async function understand(
  text: string,
  environment: string,
  mayReadFlows: boolean,
  signal: AbortSignal,
): Promise<Meaning> {
  if (text === '') return EVERYTHING
  if (text.startsWith('exe_')) return byPart(text)
  const page = { size: 1, token: '' }
  const [started, failed, named] = await Promise.all([
    executions.listExecutions({ requestId: text, page }, { signal }),
    executions.listExecutions({ errorCode: text, environment, page }, { signal }),
    mayReadFlows
      ? flows.listFlows({ nameContains: text, environment, page: { size: FLOWS_MAX, token: '' } }, { signal })
      : undefined,
  ])
  if (started.executions.length > 0) {
    return { requestId: text, isAnyTime: true, words: `Started by the request ${text}` }
  }
  const names = named?.flows.map(({ name }) => name) ?? []
  const flow = names.find((name) => name === text) ?? (names.length === 1 ? names[0] : undefined)
  if (flow !== undefined) return { flow, words: `Executions of ${flow}` }
  if (failed.executions.length > 0) return { errorCode: text, words: `Failed with ${text}` }
  if (names.length > 0) {
    const wanted = new Set(names)
    return { keep: ({ flowName }) => wanted.has(flowName), words: `Executions of ${names.length} flows` }
  }
  return byPart(text)
}

/** Looks for a part of an id, of an error's code, or of the node that failed. */
function byPart(text: string): Meaning {
  const part = text.replace(/^exe_/, '').toLowerCase()
  const has = (value: string) => value.toLowerCase().includes(part)
  return {
    keep: ({ id, errorCode, failedNode }) => has(id.slice(4)) || has(errorCode) || has(failedNode),
    words: `With “${part}” in the id or the error`,
  }
}
