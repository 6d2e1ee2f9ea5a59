// Interprets the text of the search as a flow, an execution, a request, an error, or a label.

import { executions, flows } from '../../api/client'
import type { Execution } from '../../api/generated/tidemill/v1/execution_pb'

/** The interpretation of a text. */
export interface Meaning {
  flow?: string
  errorCode?: string
  requestId?: string
  labelContains?: string
  /** Applies the filters that the server does not support. */
  keep?: (execution: Execution) => boolean
  /** The time range does not matter. */
  isAnyTime?: boolean
  /** Explains the interpretation to the person. */
  words: string
}

export const EVERYTHING: Meaning = { words: '' }

const FLOWS_MAX = 100
/** No label is longer, and the server rejects a longer text. */
const LABEL_CHARS_MAX = 100
/** A call examines a limited number of executions. The search for a label ends after these calls. */
const CALLS_MAX = 10

/** Asks the server for requests, errors, flows and labels that match the text. `flow` is empty for all flows. */
export async function understand(
  text: string,
  environment: string,
  flow: string,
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
  const only = names.find((name) => name === text) ?? (names.length === 1 ? names[0] : undefined)
  if (only !== undefined) return { flow: only, words: `Executions of ${only}` }
  if (failed.executions.length > 0) return { errorCode: text, words: `Failed with ${text}` }
  if (names.length > 0) {
    const wanted = new Set(names)
    return { keep: ({ flowName }) => wanted.has(flowName), words: `Executions of ${names.length} flows` }
  }
  for (let call = 0; call < CALLS_MAX && text.length <= LABEL_CHARS_MAX; call += 1) {
    const found = await executions.listExecutions({ labelContains: text, flow, environment, page }, { signal })
    if (found.executions.length > 0) return { labelContains: text, words: `With “${text}” in the label` }
    page.token = found.nextToken
    if (page.token === '') break
  }
  return byPart(text)
}

/** Looks for a part of an id, of a label, of an error's code, or of the node that failed. */
function byPart(text: string): Meaning {
  const part = text.replace(/^exe_/, '').toLowerCase()
  const has = (value: string) => value.toLowerCase().includes(part)
  return {
    keep: ({ id, label, errorCode, failedNode }) => has(id.slice(4)) || has(label) || has(errorCode) || has(failedNode),
    words: `With “${part}” in the id, the label or the error`,
  }
}
