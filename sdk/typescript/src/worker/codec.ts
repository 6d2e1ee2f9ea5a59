// The checkpoint of a durable step is its result as JSON. If the step has sent messages, it is
// `{"$tidemill": {"sent": messages}, "result": …}`, with `null` for messages that were too large.

import { fromJson, toJson, type JsonValue } from '@bufbuild/protobuf'
import { OutputMessageSchema, type OutputMessage } from '../generated/tidemill/v1/worker_pb.js'
import { decode, encode, text } from '../json.js'
import { SAVED_MESSAGES_BYTES_MAX } from '../limits.js'

const PREFIX = '{"$tidemill":'

/** Writes and reads the checkpoints of one attempt. */
export class Codec {
  #room = SAVED_MESSAGES_BYTES_MAX

  write(result: Uint8Array, sent: OutputMessage[]): Uint8Array {
    if (sent.length === 0 && !hasPrefix(result)) return result
    const messages = sent.map((message) => toJson(OutputMessageSchema, message))
    const notes = { sent: this.#reserve(messages) ? messages : null }
    return Buffer.from(`${PREFIX}${JSON.stringify(notes)},"result":${text(result)}}`)
  }

  read(value: Uint8Array): { result: unknown; sent: OutputMessage[] | null } {
    if (!hasPrefix(value)) return { result: decode(value), sent: [] }
    const { result, $tidemill: notes } = decode(value) as { result: unknown; $tidemill: { sent: JsonValue[] | null } }
    this.#reserve(notes.sent ?? [])
    return { result, sent: notes.sent && notes.sent.map((message) => fromJson(OutputMessageSchema, message)) }
  }

  #reserve(messages: JsonValue[]): boolean {
    return messages.length === 0 || (this.#room -= encode(messages, 'messages').length) >= 0
  }
}

const hasPrefix = (value: Uint8Array) => text(value.subarray(0, PREFIX.length)) === PREFIX
