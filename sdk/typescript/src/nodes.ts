// The nodes of a cluster, and the retry rule of all calls.

import { setTimeout as sleep } from 'node:timers/promises'
import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from '@bufbuild/protobuf'
import type { Transport } from '@connectrpc/connect'
import { createGrpcTransport, Http2SessionManager } from '@connectrpc/connect-node'
import { backoffMs } from './backoff.js'
import { classify, ClientError, isPassing } from './error.js'
import { ClusterService } from './generated/tidemill/v1/cluster_pb.js'
import * as limits from './limits.js'
import type { Settings } from './settings.js'

export interface CallOptions {
  /** Time for the call with its retries. */
  timeoutMs: number
  /** How long the server may wait on purpose before it answers. */
  waitMs?: number
  /** Set for changes, and the same as in the request. */
  requestId?: string
  signal?: AbortSignal
}

/** A node, and the connection to it. An idle connection does not keep the process alive. */
export class Node {
  readonly address: string
  readonly #settings: Settings
  #line?: { session: Http2SessionManager; transport: Transport }

  constructor(address: string, settings: Settings) {
    this.address = address
    this.#settings = settings
  }

  /** Connects before a request is sent, so that a failure here proves that nothing has happened. */
  async connect(): Promise<Transport> {
    const line = (this.#line ??= this.#newLine())
    let timer
    const late = new Promise((resolve) => (timer = setTimeout(resolve, limits.CONNECT_TIMEOUT_MS)))
    const state = await Promise.race([line.session.connect(), late])
    clearTimeout(timer)
    if (state === 'open' || state === 'idle') return line.transport
    const error = line.session.error() as { rawMessage?: string } | undefined
    if (this.#line === line) this.close()
    const reason = error?.rawMessage || 'it does not answer'
    throw new ClientError('unreachable', 'UNAVAILABLE', `cannot connect to ${this.address}: ${reason}`)
  }

  close(): void {
    this.#line?.session.abort()
    this.#line = undefined
  }

  #newLine() {
    // Without pings, a stream to a node that has vanished would hang for ever.
    const pings = { pingIntervalMs: limits.PING_INTERVAL_MS, pingTimeoutMs: limits.PING_TIMEOUT_MS }
    const settings = this.#settings
    const session = new Http2SessionManager(this.address, pings, {
      // A getter, because the session also connects again by itself.
      get ca() {
        return settings.readCa()
      },
    })
    const options = { baseUrl: this.address, readMaxBytes: limits.ANSWER_BYTES_MAX, acceptCompression: [] }
    return { session, transport: createGrpcTransport({ ...options, sessionManager: session }) }
  }
}

/** The seeds that the caller gave, and the members that the cluster has reported. */
export class Nodes {
  readonly settings: Settings
  #all: Node[]
  #current: Node
  #refreshedAt = -Infinity

  constructor(settings: Settings) {
    this.settings = settings
    this.#all = settings.seeds.map((address) => new Node(address, settings))
    this.#current = this.#all[0]!
  }

  get current(): Node {
    return this.#current
  }

  /** Switches from a failed node to the next one, unless another call has already done so. */
  leave(node: Node): void {
    if (node === this.#current) this.#current = this.#all[(this.#all.indexOf(node) + 1) % this.#all.length]!
  }

  close(): void {
    for (const node of this.#all) node.close()
  }

  /** Sends a request, which must be safe to repeat, until a node answers it. */
  async call<I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O>,
    request: MessageInitShape<I>,
    { timeoutMs, waitMs = 0, requestId = '', signal }: CallOptions,
  ): Promise<MessageShape<O>> {
    const deadline = performance.now() + timeoutMs + waitMs
    let [perhapsDone, hasReadToken, pauses] = [false, false, 0]
    for (let attempt = 1; ; attempt++) {
      signal?.throwIfAborted()
      const node = this.#current
      let error
      try {
        const transport = await node.connect()
        const ms = Math.ceil(Math.max(1, Math.min(limits.ATTEMPT_TIMEOUT_MS + waitMs, deadline - performance.now())))
        const { message } = await transport.unary(method, signal, ms, this.settings.headers(), request)
        if (attempt > 1 || this.#refreshedAt < 0) void this.refresh(node, transport)
        return message
      } catch (thrown) {
        signal?.throwIfAborted()
        error = classify(thrown, node.address)
      }
      perhapsDone ||= error.kind === 'unknown'
      // Without a node's code, this may come from a proxy that has passed the request on.
      perhapsDone ||= error.kind === 'unavailable' && !error.code.startsWith('TM')
      if (error.kind === 'not_signed_in' && !hasReadToken) {
        hasReadToken = true
        if (this.settings.readTokenAgain()) continue
      }
      if (!isPassing(error)) {
        // The server looks the request id up first, so its answer covers earlier attempts, unless it refuses the caller.
        // A flow that has become private is not found. A proxy without a route says UNIMPLEMENTED.
        const settles = ['invalid', 'rejected'].includes(error.kind) && error.code !== 'UNIMPLEMENTED'
        throw outcome(error, requestId, perhapsDone && !settles)
      }
      this.leave(node)
      // A failed connection costs little, so pause only after all nodes have had their turn.
      const hurries = error.kind === 'unreachable' && attempt % this.#all.length !== 0
      const pause = hurries ? 0 : Math.max(error.retryAfterMs ?? 0, backoffMs(pauses++))
      if (performance.now() + pause >= deadline) throw outcome(error, requestId, perhapsDone)
      await sleep(pause, undefined, { signal }).catch(() => {})
    }
  }

  /** Asks a node for the members. Never fails: the known nodes then stay. */
  async refresh(node: Node, transport: Transport): Promise<void> {
    const { settings } = this
    if (!settings.discover || performance.now() < this.#refreshedAt + limits.MEMBERS_REFRESH_INTERVAL_MS) return
    this.#refreshedAt = performance.now()
    const { getStatus } = ClusterService.method
    const asked = transport.unary(getStatus, undefined, limits.ATTEMPT_TIMEOUT_MS, settings.headers(), {})
    const status = await asked.catch(() => undefined)
    if (!status) return
    const members: string[] = []
    for (const member of status.message.members.slice(0, limits.NODES_MAX)) {
      try {
        members.push(settings.address(member.grpc))
      } catch {
        // The other members suffice to reach the cluster.
      }
    }
    // Through a tunnel, the members' loopback addresses are those of another machine. Here, anybody may listen on them.
    const isDirect = members.some((member) => place(member) === place(node.address))
    const usable = members.filter((member) => isDirect || !isLoopback(member))
    const addresses = new Set([...settings.seeds, this.#current.address, ...usable])
    const known = new Map(this.#all.map((node) => [node.address, node]))
    this.#all = [...addresses].map((address) => known.get(address) ?? new Node(address, settings))
  }
}

/** Returns the host and the port of an address, in one spelling. */
function place(address: string): string {
  return new URL(address.replace(/^https:/, 'http:')).host.replace(/^localhost(?=:|$)/, '127.0.0.1')
}

function isLoopback(address: string): boolean {
  return /^(127(\.\d+){3}|\[::1\])(:|$)/.test(place(address))
}

/** Returns the caller's error: the last attempt's, unless an earlier attempt may have succeeded. */
function outcome(last: ClientError, requestId: string, perhapsDone: boolean): ClientError {
  let error = last
  if (!requestId && last.kind === 'unknown') {
    // A read cannot change anything; it only counts that no node responded.
    error = new ClientError('unreachable', last.code, last.message)
  } else if (requestId && perhapsDone) {
    const message = `the outcome is unknown, repeat the call with the request id ${requestId}: ${last.message}`
    error = new ClientError('unknown', last.code, message)
  }
  error.requestId = requestId
  return error
}
