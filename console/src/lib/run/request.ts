// Reads what the step of `http` or of a connector has sent, and what is known about the answer.

import type { Message } from '../../api/generated/tidemill/v1/common_pb'
import { readJson, writeTree } from '../json/tree'
import { duration } from './time-words'

export interface SentRequest {
  /** Such as `POST https://api.example/orders`. */
  line: string
  /** A connector has no body and no status: the message contains its evaluated fields. */
  isConnector: boolean
  /** The end of the request in words. May be empty. */
  end: string
  /** The beginning of the answer as JSON, if the output of the step does not contain it. */
  answer?: string
}

interface Facts {
  method: string
  url: string
  status?: number
  durationMs?: number
  /** Size of the body, if only its beginning is there. */
  bodyBytes?: number
  answer?: unknown
  /** What a connector says about its attempt. */
  remark?: string
}

/** Returns the facts about a request, which the server sends as a message. */
export function sentRequest({ metadata }: Message): SentRequest {
  const facts = JSON.parse(new TextDecoder().decode(metadata)) as Facts
  // The method of a connector is its function, such as `sql.query`.
  if (facts.method.includes('.')) {
    const took = facts.durationMs !== undefined && `Took ${duration(facts.durationMs)}`
    const size = facts.bodyBytes !== undefined && `The fields had ${facts.bodyBytes.toLocaleString('en-US')} bytes`
    const end = [took, size, facts.remark].filter(Boolean).join(' · ')
    return { line: `${facts.method} ${facts.url}`.trim(), isConnector: true, end }
  }
  const after = facts.durationMs === undefined ? '' : ` after ${duration(facts.durationMs)}`
  const end = facts.status === undefined ? `No answer${after}` : `Answered ${facts.status}${after}`
  const size = facts.bodyBytes === undefined ? '' : ` · the body had ${facts.bodyBytes.toLocaleString('en-US')} bytes`
  return {
    line: `${facts.method} ${facts.url}`,
    isConnector: false,
    end: end + size,
    answer: facts.answer === undefined ? undefined : JSON.stringify(facts.answer),
  }
}

/** Longer reasons are cut. An API may answer with a whole page. */
const REASON_MAX = 300

/** Returns the reason that an API gave when it rejected a request: the body in the details of the step's error. */
export function rejection(details: string): string {
  const json = readJson(details)
  const body = json?.kind === 'object' ? json.members.find(([name]) => name === 'body')?.[1] : undefined
  if (body === undefined) return ''
  const text = body.kind === 'string' ? body.text : writeTree(body)
  return text.length > REASON_MAX ? `${text.slice(0, REASON_MAX)}…` : text
}
