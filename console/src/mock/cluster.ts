// The cluster, its workers, its journal and the person, for the console without a server.

import { create, toBinary } from '@bufbuild/protobuf'
import type { ServiceImpl } from '@connectrpc/connect'
import type { ClusterService } from '../api/generated/tidemill/v1/cluster_pb'
import { type JournalRecord, JournalRecordSchema, type JournalService } from '../api/generated/tidemill/v1/journal_pb'
import type { WorkerService } from '../api/generated/tidemill/v1/worker_pb'
import { sha256 } from '../lib/sha256'
import { FLOWS } from './flows'
import { findChoices } from '../screens/flow/choices'

let leaders = [1n, 1n, 2n, 3n, 1n, 2n, 3n, 2n, 3n]

export const clusterService: Partial<ServiceImpl<typeof ClusterService>> = {
  getStatus() {
    const applied = BigInt(Math.floor(Date.now() / 400) % 10_000_000)
    return {
      cluster: 'shop',
      nodeId: 1n,
      version: '0.1.0',
      members: [1, 2, 3].map((id) => ({
        id: BigInt(id),
        peer: `10.0.0.${id}:7460`,
        grpc: `10.0.0.${id}:7450`,
        http: `10.0.0.${id}:7480`,
        voter: true,
        reachable: id !== 3,
      })),
      problems: [{ name: 'node_unreachable', text: 'node 3 does not answer the other nodes', remedy: 'start it' }],
      partitions: leaders.map((leader, id) => ({
        id,
        leader,
        term: 4n,
        lastLogIndex: applied,
        appliedIndex: id === 4 ? applied - 812n : applied,
        snapshotIndex: applied - 90_000n,
      })),
    }
  },
  transferLeadership({ partition, to }) {
    leaders = leaders.map((leader, id) => (partition === undefined || partition === id ? to : leader))
    return {}
  },
}

const SERVED = 'shop.getOrders files.put warehouse.reserve warehouse.backorder crm.upsert leads.score'
// With `?demo` after the address, the server has no connectors.
const isDemo = new URLSearchParams(location.search).has('demo')
const BUILT_IN = findChoices('', []).flatMap(({ name }) =>
  !name || (isDemo && /^(sql|file|table|mail)\./.test(name)) ? [] : name,
)

function served(name: string) {
  const [component, action] = name.split('.')
  return { component, function: action }
}

export const workerService: Partial<ServiceImpl<typeof WorkerService>> = {
  listComponents() {
    const functions = SERVED.split(' ').map((name, index) => ({
      ...served(name),
      workers: name === 'crm.upsert' ? 2 : 1,
      pending: BigInt((index * 5) % 7),
    }))
    const workers = [...new Set(SERVED.split(' ').map((name) => name.split('.')[0]))].map((component, index) => ({
      name: `${component}-1`,
      serves: SERVED.split(' ')
        .filter((name) => name.startsWith(`${component}.`))
        .map(served),
      tasks: BigInt((index * 3) % 5),
      instance: BigInt(index + 1),
    }))
    const missing = { component: 'erp', function: 'listPaid', workers: 0, pending: 12n }
    return {
      functions: [...BUILT_IN.map((name) => ({ ...served(name), builtIn: true })), ...functions, missing],
      workers: [...workers, { ...workers[3], name: 'crm-2', instance: 99n }],
    }
  },
}

const KINDS =
  'execution.started step.succeeded step.succeeded step.failed step.retried step.succeeded execution.succeeded'

function hash(...parts: Uint8Array[]): Uint8Array {
  return sha256(new Uint8Array(parts.flatMap((part) => [...part])))
}

/** Returns a record of the journal. Each partition has 200 of them, and a new one each second. */
function record(partition: number, seq: number): JournalRecord {
  const kind = partition === 0 ? 'flow.published' : KINDS.split(' ')[seq % 7]
  return create(JournalRecordSchema, {
    seq: BigInt(seq),
    atUs: BigInt(begun + (seq - 200) * 1000) * 1000n,
    partition,
    kind,
    actor: partition === 0 ? 'user:ada' : kind.startsWith('step') ? 'worker:crm-1' : 'system',
    flowId: new Uint8Array(16).fill(FLOWS.length),
    executionId: partition === 0 ? undefined : new Uint8Array(16).fill(Math.floor(seq / 7) % 256),
    step: kind.startsWith('step') ? (seq % 7) + 1 : 0,
    node: kind.startsWith('step') ? 'push' : '',
    attempt: kind.startsWith('step') ? 1 : 0,
    version: 7,
    detail: kind === 'step.failed' ? 'RATE_LIMITED' : '',
  })
}

const begun = Date.now()
const last = () => 200 + Math.floor((Date.now() - begun) / 1000)

export const journalService: Partial<ServiceImpl<typeof JournalService>> = {
  getHeads() {
    return { nodeId: 1n, heads: [0, 1, 2].map((partition) => ({ partition, seq: BigInt(last()) })) }
  },
  async *readJournal({ partition, fromSeq, follow, limit }, { signal }) {
    let seq = Math.max(1, Number(fromSeq))
    let previous: Uint8Array = new Uint8Array(32)
    for (let sent = 0; !signal.aborted && (limit === 0n || sent < Number(limit));) {
      if (seq > last()) {
        if (!follow) return
        await new Promise((resolve) => setTimeout(resolve, 200))
        continue
      }
      const bytes = toBinary(JournalRecordSchema, record(partition, seq))
      previous = hash(previous, hash(bytes))
      yield { entries: [{ record: bytes, hash: previous }] }
      seq += 1
      sent += 1
    }
  },
}
