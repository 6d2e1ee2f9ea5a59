// Starts executions by hand: of the active version, or of the draft.

import { create } from '@bufbuild/protobuf'
import { executions } from '../../api/client'
import { ApiError, apiError } from '../../api/error'
import { type Message, MessageSchema } from '../../api/generated/tidemill/v1/common_pb'
import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { askHere } from '../../lib/ask.svelte'
import { reference } from '../../lib/environment'
import { readGraph } from '../../lib/graph/graph'
import { readJson, writeTree } from '../../lib/json/tree'
import type { Draft } from './draft.svelte'
import { keepMessage, lastMessage } from './used-messages'

export interface Play {
  /** Play the draft, without publishing it. Otherwise the active version runs. */
  draft: boolean
  /** By default, the first message of `like`, or else the one that was used last. */
  message?: Message
  /** Id of the execution that the page shows. */
  like?: string
  /** Play only this node of the draft. */
  node?: string
}

/** The components that reach no other system. `table` does so only with a connection, and the server says that. */
const HARMLESS = ['transform', 'wait', 'respond', 'log', 'table']
/** A question shows this much of a message. */
const SHOWN_BYTES = 16 * 1024
const NAMED_MAX = 5

/**
 * Starts an execution and returns its id, or `undefined` if the person has refused. A draft that acts on other systems
 * asks first. For the active version, the caller has asked.
 */
export async function play(
  flow: Flow,
  draft: Draft | undefined,
  requestId: string,
  wish: Play,
): Promise<string | undefined> {
  const ask = askHere()
  const received = draft?.receivedRevision
  const message = wish.message ?? (await usualMessage(reference(flow), wish.like))
  if (!wish.draft) {
    const answer = await executions.startExecution({ flow: reference(flow), message, requestId, byHand: true })
    return answer.executionId
  }
  if (draft && !(await draft.flush())) {
    throw new ApiError('invalid', `The draft cannot be played yet: ${draft.reason || 'it could not be saved.'}`)
  }
  // The page may have fetched the draft again since the click.
  if (draft?.receivedRevision !== received) throw new ApiError('rejected', 'Somebody else has changed the draft.')
  const { draftRevision: expectedRevision, document } = draft?.flow ?? flow
  // The message may come from the check of `code push`. With its header, a trial only loads the code.
  const { 'x-tidemill-install': _, ...headers } = message.headers
  const trial = {
    flow: reference(flow),
    message: { ...message, headers },
    requestId,
    expectedRevision,
    node: wish.node,
  }
  // The server asks only about its own components, but workers do their real work too.
  const acting = readGraph(JSON.parse(document))
    .nodes.filter(({ id, component }) => (wish.node ?? id) === id && !HARMLESS.includes(component))
    .map(({ id }) => id)
  if (acting.length === 0) {
    try {
      return (await executions.startTrial(trial)).executionId
    } catch (reason) {
      // The server has started nothing.
      if (apiError(reason).at('call_apis') === undefined) throw reason
    }
  }
  const names = acting.slice(0, NAMED_MAX).join(', ') + (acting.length > NAMED_MAX ? ' …' : '')
  const text = `This trial acts on other systems as the published flow would${names && `, in ${names}`}. It begins with this data:`
  if (!(await ask({ title: 'Send real requests?', text, data: shownData(message), verb: 'Send them' })))
    return undefined
  return (await executions.startTrial({ ...trial, callApis: true })).executionId
}

/** Returns the data of a message for a question. */
export function shownData({ data }: Message): string {
  const text = new TextDecoder().decode(data.subarray(0, SHOWN_BYTES))
  if (data.length > SHOWN_BYTES) return `${text}\n… of ${Math.round(data.length / 1024)} KB`
  const json = readJson(text)
  return json ? writeTree(json) : text || 'No data'
}

/** Returns a message with JSON data, and remembers it for the next time. */
export function messageOf(flow: string, json: string): Message {
  keepMessage(flow, json)
  return create(MessageSchema, { data: new TextEncoder().encode(json) })
}

async function usualMessage(flow: string, like: string | undefined): Promise<Message> {
  return (like && (await firstMessage(like))) || messageOf(flow, lastMessage(flow) || '{}')
}

/** Returns the message with which an execution began. */
export async function firstMessage(executionId: string): Promise<Message | undefined> {
  const { steps } = await executions.listSteps({ executionId, number: 0, withMessages: true })
  // An execution that has not had its turn has no steps.
  if (steps.length === 0) return (await executions.getExecution({ executionId, withMessage: true })).message
  return steps[0].input[0]
}
