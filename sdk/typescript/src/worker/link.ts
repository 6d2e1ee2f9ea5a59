// Keeps one stream to some node open. Tasks and renewals share it, so a worker cannot look alive while it gets nothing.

import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { create } from '@bufbuild/protobuf'
import { backoffMs } from '../backoff.js'
import { classify, ClientError } from '../error.js'
import { WorkerService, WorkRequestSchema } from '../generated/tidemill/v1/worker_pb.js'
import { ATTEMPT_TIMEOUT_MS, BACKOFF_MAX_MS, DENIED_PAUSE_MAX_MS, OUTAGE_LOGGED_EVERY_MS } from '../limits.js'
import type { Node, Nodes } from '../nodes.js'
import type { Session } from './session.js'

/** Returns when `ended` is aborted. */
export async function link(session: Session, nodes: Nodes, warn: (text: string) => void, ended: AbortSignal) {
  let pauses = 0
  let warned: { kind: string; at: number } | undefined
  while (!ended.aborted) {
    const node = nodes.current
    const begun = performance.now()
    let pauseMaxMs = BACKOFF_MAX_MS
    try {
      await stream(session, nodes, node, ended, () => {
        pauses = 0
        warned = undefined
      })
    } catch (thrown) {
      if (ended.aborted) return
      const { kind, message } = classify(thrown, node.address)
      const now = performance.now()
      if (kind !== warned?.kind || now > warned.at + OUTAGE_LOGGED_EVERY_MS) {
        warned = { kind, at: now }
        warn(`the worker has no connection and tries again: ${message}`)
      }
      if (kind === 'not_signed_in') nodes.settings.readTokenAgain()
      if (kind === 'not_allowed') pauseMaxMs = DENIED_PAUSE_MAX_MS
      if (now - begun > BACKOFF_MAX_MS) pauses = 0
    }
    nodes.leave(node)
    await sleep(backoffMs(pauses++, pauseMaxMs), undefined, { signal: ended }).catch(() => {})
  }
}

/** Returns when the node is draining, and throws after any other end. */
async function stream(session: Session, nodes: Nodes, node: Node, ended: AbortSignal, onMessage: () => void) {
  const transport = await node.connect()
  ended.throwIfAborted()
  const closer = new AbortController()
  const close = () => closer.abort()
  ended.addEventListener('abort', close)
  const opening = setTimeout(() => closer.abort(new Error('it did not open a stream in time')), ATTEMPT_TIMEOUT_MS)
  try {
    const [input, headers] = [requests(session, closer.signal), nodes.settings.headers()]
    const responses = await transport.stream(WorkerService.method.work, closer.signal, undefined, headers, input)
    clearTimeout(opening)
    session.connected()
    void nodes.refresh(node, transport)
    for await (const response of responses.message) {
      session.receive(response)
      if (response.draining) return
      onMessage()
    }
    throw new ClientError('unavailable', 'UNAVAILABLE', `${node.address} has ended the stream`)
  } finally {
    clearTimeout(opening)
    ended.removeEventListener('abort', close)
    close()
    session.disconnected()
    session.wake()
  }
}

/** The transport asks for a message only after it has written the previous one, so batches grow with the load. */
async function* requests(session: Session, closed: AbortSignal) {
  if (closed.aborted) return
  yield create(WorkRequestSchema, { hello: session.hello(), credits: 0 })
  while (!closed.aborted) {
    if (!session.wantsToWrite) {
      await new Promise<void>((resolve) => (session.wake = resolve))
      continue
    }
    // Functions that end in this turn of the event loop share the message.
    await nextTurn()
    if (!closed.aborted) yield session.write()
  }
}
