// Flows and schedules of the console without a server. Changes last until the page is loaded again.

import type { MessageInitShape } from '@bufbuild/protobuf'
import { timestampFromMs } from '@bufbuild/protobuf/wkt'
import { Code, ConnectError, type ServiceImpl } from '@connectrpc/connect'
import jsonata from 'jsonata'
import { parse } from 'yaml'
import { BadRequestSchema, ErrorInfoSchema } from '../api/generated/google/rpc/error_details_pb'
import type { CodeService } from '../api/generated/tidemill/v1/code_pb'
import { type FlowSchema, type FlowService, FlowStatus, Severity } from '../api/generated/tidemill/v1/flow_pb'
import { OccurrenceOutcome, type ScheduleService } from '../api/generated/tidemill/v1/schedule_pb'
import { isObject } from '../lib/graph/graph'
import { ms } from '../lib/time'
import { type ScheduleSpec, scheduleOf } from '../lib/schedule/spec'
import { FLOWS, type MockFlow } from './flows'

const MINUTE = 60_000
const DAY = 1440 * MINUTE
/** `?first` after the address shows the console of a new server. */
const isFirst = new URLSearchParams(location.search).has('first')
/** `?lossy` loses the first answer to each request that creates a flow. */
const isLossy = new URLSearchParams(location.search).has('lossy')
/** The names of the flows whose answer was lost, by request id. */
const lost = new Map<string, string>()

interface Stored extends MockFlow {
  /** Somebody has paused the schedule. */
  paused?: { at: number; reason: string }
  revision: bigint
  source: string
  versions: string[]
  changed: number
}

/** Sorts the keys of a document as the server does, because the console counts another order as a change. */
function canonical(document: unknown): string {
  return JSON.stringify(document, (key, value: unknown) =>
    isObject(value) && !['form', 'input', 'multipart', 'xml'].includes(key)
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value,
  )
}

const stored = new Map<string, Stored>()
for (const [index, flow] of (isFirst ? [] : FLOWS).entries()) {
  const versions = Array.from({ length: flow.version }, () => canonical(flow.document))
  stored.set(flow.name, {
    ...flow,
    revision: 4n,
    source: '',
    versions,
    changed: Date.now() - (index + 1) * 7 * 3_600_000,
  })
}

export const flowService: Partial<ServiceImpl<typeof FlowService>> = {
  listFlows({ nameContains, status, page, withDocuments }) {
    const wanted = nameContains.toLowerCase()
    const matching = [...stored.values()]
      .filter(({ name }) => name.toLowerCase().includes(wanted))
      .map((flow) => message(flow, withDocuments))
      .filter((flow) => !status || flow.status === status)
      .sort((a, b) => (a.name < b.name ? -1 : 1))
    const begin = Number(page?.token || 0)
    const end = begin + (page?.size || 50)
    return { flows: matching.slice(begin, end), nextToken: end < matching.length ? `${end}` : '' }
  },
  getFlow: ({ flow }) => ({ flow: message(find(flow), true) }),
  applyFlow({ document, flowId, expectedRevision, createOnly, requestId }) {
    const repeated = lost.get(requestId)
    if (repeated) return { flow: message(find(repeated), true), created: true, changed: true }
    const problems = problemsOf(document)
    if (problems.length > 0) {
      const fieldViolations = problems.map(({ pointer, message }) => ({ field: pointer, description: message }))
      throw invalid(`the document has ${problems.length} problems`, 'TM0002', fieldViolations)
    }
    const content = parse(document) as { name: string }
    const known = stored.get(flowId.replace('flw_', '') || content.name)
    if (known && createOnly) throw rejected(`the name ${content.name} is in use`, 'TM0111')
    if (known && expectedRevision && known.revision !== expectedRevision) {
      throw rejected(`the draft has revision ${known.revision}, not ${expectedRevision}`, 'TM0112')
    }
    const flow: Stored = known ?? {
      ...NEW,
      name: content.name,
      versions: [],
      revision: 0n,
      source: '',
      changed: 0,
      document: {},
    }
    const changed = canonical(flow.document) !== canonical(content)
    Object.assign(flow, { document: content, source: document, changed: Date.now() })
    if (changed) flow.revision += 1n
    stored.set(flow.name, flow)
    if (!known) FLOWS.push(flow)
    // Play runs the new draft.
    Object.assign(FLOWS.find(({ name }) => name === flow.name) ?? {}, { document: content })
    if (isLossy && !known) {
      lost.set(requestId, flow.name)
      throw new ConnectError('The server cannot be reached.', Code.Unknown)
    }
    return { flow: message(flow, true), created: !known, changed }
  },
  validateFlow({ document }) {
    const problems = problemsOf(document)
    return { valid: problems.length === 0, problems }
  },
  async evaluateExpression({ expression, message, fields }) {
    const read = (bytes?: Uint8Array) => JSON.parse(new TextDecoder().decode(bytes) || 'null') as unknown
    try {
      const result: unknown = await jsonata(expression).evaluate(read(message?.data), {
        fields: read(fields),
        headers: message?.headers,
      })
      return { result: new TextEncoder().encode(result === undefined ? '' : JSON.stringify(result)) }
    } catch (reason) {
      const { message, position } = reason as { message: string; position?: number }
      return { error: message, position }
    }
  },
  publishFlow({ flow }) {
    const found = find(flow)
    const document = canonical(found.document)
    const created = found.versions.at(-1) !== document
    if (created) found.versions.push(document)
    return { version: version(found, found.versions.length), created }
  },
  listFlowVersions({ flow }) {
    const found = find(flow)
    return { versions: found.versions.map((_, index) => version(found, index + 1)) }
  },
  getFlowVersion({ flow, version: number }) {
    const found = find(flow)
    const wanted = number || found.versions.length
    return { version: { ...version(found, wanted), document: found.versions[wanted - 1] } }
  },
  async startFlow({ flow, version: number }) {
    const found = find(flow)
    if (found.versions.length === 0) throw rejected('nothing is published yet', 'TM0113')
    await new Promise((resolve) => setTimeout(resolve, 400))
    const changed = !found.active
    Object.assign(found, { active: true, version: number || found.versions.length, reason: undefined })
    Object.assign(FLOWS.find(({ name }) => name === found.name) ?? {}, { active: true })
    return { flow: message(found), changed }
  },
  stopFlow({ flow }) {
    const found = find(flow)
    const changed = found.active
    found.active = false
    return { flow: message(found), changed }
  },
  deleteFlow({ flow }) {
    const found = find(flow)
    if (found.active) throw rejected(`the flow ${flow} is active: stop it first`, 'TM0115')
    stored.delete(found.name)
    return {}
  },
}

export const codeService: Partial<ServiceImpl<typeof CodeService>> = {
  getCodeSettings() {
    return { settings: [{ name: 'cursor', value: '48213', setByRun: true }] }
  },
}

export const scheduleService: Partial<ServiceImpl<typeof ScheduleService>> = {
  previewSchedule({ flow, schedule, from, count }) {
    const spec = flow ? scheduleOf(find(flow).document) : (JSON.parse(schedule) as ScheduleSpec)
    if (!spec) throw new ConnectError(`the flow ${flow} has no schedule`, Code.NotFound)
    if (spec.cron && spec.cron.trim().split(/\s+/).length < 5) {
      throw invalid('the schedule is invalid', 'TM0001', [{ field: '/cron', description: 'needs 5 fields' }])
    }
    let at = ms(from) ?? Date.now()
    const occurrences = Array.from({ length: Math.min(count || 10, spec.end?.after ?? Infinity) }, () => {
      at = next(spec, at)
      const nominal = new Date(at - new Date(at).getTimezoneOffset() * MINUTE).toISOString().slice(0, 19)
      return { nominal, at: timestampFromMs(at), fires: true }
    })
    return { occurrences: occurrences.reverse() }
  },
  getSchedule({ flow }) {
    const found = find(flow)
    const spec = scheduleOf(found.document)
    if (!spec || !found.active) throw new ConnectError(`the flow ${flow} has no schedule`, Code.NotFound)
    return { nextAt: timestampFromMs(next(spec, Date.now())), fired: 4711n }
  },
  listSchedules({ flowIds }) {
    const active = [...stored.values()].filter(({ name, active }) => {
      return active && (flowIds.length === 0 || flowIds.includes(`flw_${name}`))
    })
    const schedules = active.flatMap(({ name, document, paused }) => {
      const spec = scheduleOf(document)
      if (!spec) return []
      const nextAt = timestampFromMs(next(spec, Date.now()))
      const pausedAt = paused && timestampFromMs(paused.at)
      const one = { flowId: `flw_${name}`, flowName: name, schedule: JSON.stringify(spec), nextAt, fired: 4711n }
      return [{ ...one, pausedAt, pausedReason: paused?.reason }]
    })
    return { schedules }
  },
  pauseSchedule({ flow, reason }) {
    const found = find(flow)
    const changed = !found.paused
    found.paused ??= { at: Date.now(), reason }
    return { changed }
  },
  resumeSchedule({ flow }) {
    const found = find(flow)
    const changed = found.paused !== undefined
    found.paused = undefined
    return { changed }
  },
  listOccurrences({ flow }) {
    const spec = scheduleOf(find(flow).document)
    if (!spec) return {}
    let at = Date.now() - DAY
    const occurrences = Array.from({ length: 40 }, (_, index) => {
      at = next(spec, at)
      const outcome = index % 17 === 3 ? OccurrenceOutcome.SKIPPED : OccurrenceOutcome.FIRED
      return { at: timestampFromMs(at), outcome, reason: index % 17 === 3 ? 'the previous execution still ran' : '' }
    })
    return { occurrences }
  },
}

const NEW = { version: 0, active: false, rate: 0, takes: 900 }

/** Returns roughly when a schedule is due next: the server knows it exactly. */
function next({ cron, every }: ScheduleSpec, after: number): number {
  const [minute = '0', hour = '*'] = cron?.trim().split(/\s+/) ?? []
  const each = every ? Number.parseInt(every) : minute.startsWith('*/') ? Number(minute.slice(2)) : 0
  const length = (each || 60) * MINUTE
  if (each || hour === '*')
    return Math.floor(after / length + 1) * length + (each ? 0 : Number.parseInt(minute) * MINUTE)
  const day = new Date(after)
  day.setHours(Number.parseInt(hour), Number.parseInt(minute), 0, 0)
  return day.getTime() > after ? day.getTime() : day.getTime() + DAY
}

function find(flow: string): Stored {
  const found = stored.get(flow.replace(/^flw_/, ''))
  if (!found) throw new ConnectError(`there is no flow ${flow}`, Code.NotFound)
  return found
}

function message(flow: Stored, withDocument = false): MessageInitShape<typeof FlowSchema> & { name: string } {
  return {
    id: `flw_${flow.name}`,
    name: flow.name,
    description: (flow.document as { description?: string }).description,
    status: flow.active ? FlowStatus.ACTIVE : FlowStatus.INACTIVE,
    statusReason: flow.reason,
    draftRevision: flow.revision,
    latestVersion: flow.versions.length,
    activeVersion: flow.active ? flow.version : 0,
    partition: 1,
    createdAt: timestampFromMs(flow.changed - 30 * DAY),
    updatedAt: timestampFromMs(flow.changed),
    document: withDocument ? canonical(flow.document) : '',
    source: withDocument ? flow.source : '',
    owners: [{ type: 'tenant' }],
  }
}

function version(flow: Stored, number: number) {
  const publishedAt = timestampFromMs(flow.changed - (flow.versions.length - number) * DAY)
  return { flowId: `flw_${flow.name}`, version: number, publishedAt, contentHash: '5f'.repeat(32) }
}

function problemsOf(document: string) {
  const problem = (pointer: string, code: string, message: string) => {
    return { pointer, code, message, severity: Severity.ERROR }
  }
  try {
    const { name, graph } = (parse(document) ?? {}) as {
      name?: string
      graph?: { nodes?: { id: string }[]; edges?: object[] }
    }
    const nodes = graph?.nodes ?? []
    const edges = (graph?.edges ?? []) as { source: string; target: string }[]
    const unknown = edges.flatMap(({ source, target }, index) =>
      [source, target]
        .filter((id) => !nodes.some((node) => node.id === id))
        .map((id) => problem(`/graph/edges/${index}`, 'unknown_node', `there is no node ${JSON.stringify(id)}`)),
    )
    if (!name) unknown.unshift(problem('/name', 'missing', 'a flow needs a name'))
    if (nodes.length === 0) unknown.push(problem('/graph/nodes', 'missing', 'a flow needs at least one node'))
    return unknown
  } catch (error) {
    return [problem('', 'syntax', String(error).replace(/^\w+: /, ''))]
  }
}

function rejected(text: string, reason: string): ConnectError {
  const info = { desc: ErrorInfoSchema, value: { reason, domain: 'tidemill' } }
  return new ConnectError(text, Code.FailedPrecondition, undefined, [info])
}

function invalid(
  text: string,
  reason: string,
  fieldViolations: { field: string; description: string }[],
): ConnectError {
  const info = { desc: ErrorInfoSchema, value: { reason, domain: 'tidemill' } }
  return new ConnectError(text, Code.InvalidArgument, undefined, [
    info,
    { desc: BadRequestSchema, value: { fieldViolations } },
  ])
}
