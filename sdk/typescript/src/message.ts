// Messages between steps, and their form on the wire.

import { create } from '@bufbuild/protobuf'
import * as wire from './generated/tidemill/v1/common_pb.js'
import { decode, encode, text } from './json.js'

/** The parts of a message beside its data. */
export interface MessageParts {
  metadata?: Record<string, unknown>
  /** Free texts, such as the headers of a webhook request. */
  headers?: Record<string, string>
  attachments?: Record<string, Uint8Array>
}

export interface Message extends Required<MessageParts> {
  data: unknown
  /** The data before parsing. Whole numbers above 2^53 are exact only here. */
  json: string
}

/** @internal A whole message may serve as `MessageParts`. */
export const MESSAGE_KEYS = ['metadata', 'headers', 'attachments', 'data', 'json']

/** @internal */
export function fromWire({ data, metadata, headers, attachments }: wire.Message): Message {
  const json = text(data) || 'null'
  const parsed = (decode(metadata) ?? {}) as Record<string, unknown>
  return { data: JSON.parse(json), json, metadata: parsed, headers, attachments }
}

/** @internal */
export function toWire(data: unknown, name: string, { metadata, headers, attachments }: MessageParts): wire.Message {
  // A wrong type would otherwise fail in the serializer, and take the other messages of the stream with it.
  for (const [key, value] of headers ? Object.entries(headers) : []) {
    if (typeof value !== 'string') throw new TypeError(`the header ${key} must be a string`)
  }
  for (const [key, value] of attachments ? Object.entries(attachments) : []) {
    if (!(value instanceof Uint8Array)) throw new TypeError(`the attachment ${key} must be a Uint8Array`)
  }
  return create(wire.MessageSchema, {
    data: encode(data, name),
    metadata: metadata && encode(metadata, 'metadata'),
    headers: { ...headers },
    attachments: { ...attachments },
  })
}
