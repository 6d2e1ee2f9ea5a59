// Finds real messages for a node or an edge of the draft. They come from an execution, and pass through the `transform`
// nodes and the conditions on their way. The server only computes these, so nothing runs.

import { SvelteMap } from 'svelte/reactivity'
import { create } from '@bufbuild/protobuf'
import { executions, flows } from '../../../api/client'
import { type Message, MessageSchema } from '../../../api/generated/tidemill/v1/common_pb'
import { type Step, StepState } from '../../../api/generated/tidemill/v1/execution_pb'
import { session } from '../../../api/session.svelte'
import { reference } from '../../../lib/environment'
import { type FlowEdge, type FlowNode, isObject, listOf } from '../../../lib/graph/graph'
import { readJson, writeTree } from '../../../lib/json/tree'
import { writeJson } from '../../../lib/json/write'
import type { Draft } from '../draft.svelte'
import type { WatchedRun } from '../watched-run.svelte'

/** Maximum numbers of steps that are offered, of their messages, and of nodes that are followed backwards. */
const STEPS_MAX = 200
const MESSAGES_MAX = 20
const NODES_MAX = 20

export type Origin = { label: string } & ({ execution: string; step: number; isOutput: boolean } | { json: string })

export type Stage =
  | { kind: 'join' }
  | { kind: 'condition'; expression: string }
  | { kind: 'transform'; expression: string; items: boolean; fields: string }

export interface Way {
  origins: Origin[]
  stages: Stage[]
  /** The messages come from a node that somebody has just played. */
  isFresh?: boolean
  /** Without origins: the node that would return messages if somebody played it. */
  toPlay?: FlowNode
}

/** Trials of single nodes, each with the execution that the page showed at that time. */
const trials = new SvelteMap<string, { execution: string; shown: string }>()
/** The first messages that somebody has written as examples, by flow. */
const examples = new SvelteMap<string, string>()

export class Samples {
  constructor(
    readonly draft: Draft,
    readonly watched: WatchedRun,
  ) {}

  get #flow(): string {
    return this.draft.flow ? reference(this.draft.flow) : ''
  }

  get example(): string {
    return examples.get(this.#flow) ?? ''
  }

  set example(json: string) {
    examples.set(this.#flow, json)
  }

  /** Returns the last trial of a node, unless somebody has turned to another execution since. */
  trialOf(node: string): string | undefined {
    const [trial, shown] = [trials.get(`${this.#flow} ${node}`), this.watched.execution?.id ?? '']
    const isValid = trial?.shown === shown || [...trials.values()].some(({ execution }) => execution === shown)
    return isValid ? trial?.execution : undefined
  }

  played(node: string, execution: string): void {
    trials.set(`${this.#flow} ${node}`, { execution, shown: this.watched.execution?.id ?? '' })
  }

  /** Returns the way of the messages that arrive at a node. */
  into(node: FlowNode, seen = new Set<string>()): Way {
    const edges = this.draft.graph.edges.filter(({ target }) => target === node.key)
    const ways = edges.map((edge) => {
      const way = this.before(edge, seen)
      return edge.condition ? then(way, { kind: 'condition', expression: edge.condition }) : way
    })
    if (edges.length === 0 && readJson(this.example))
      ways.push({ origins: [{ label: 'your example', json: this.example }], stages: [], isFresh: true })
    const own: Way = { origins: this.#steps(node.id, false), stages: [] }
    const way = ways.find(({ isFresh }) => isFresh) ?? [own, ...ways].find(({ origins }) => origins.length > 0)
    return way && node.joinsAll ? then(way, { kind: 'join' }) : (way ?? ways[0] ?? own)
  }

  /** Returns the way of the messages that the condition of an edge gets. */
  before(edge: FlowEdge, seen = new Set<string>()): Way {
    const node = this.draft.graph.nodes.find(({ key }) => key === edge.source)
    if (!node || edge.on === 'error' || seen.has(node.key) || seen.size >= NODES_MAX) return { origins: [], stages: [] }
    seen.add(node.key)
    const written = listOf(this.draft.source.value, 'nodes')[node.index]
    const fields = isObject(written) && isObject(written.fields) ? written.fields : {}
    const input = node.component === 'transform' ? this.into(node, seen) : undefined
    if (input?.origins.length) {
      const [expression, items] = [String(fields.expression), fields.items === true]
      return then(input, { kind: 'transform', expression, items, fields: writeJson(fields) })
    }
    const execution = this.trialOf(node.id)
    if (execution)
      return { origins: [{ label: node.id, execution, step: 0, isOutput: true }], stages: [], isFresh: true }
    const origins = this.#steps(node.id, true)
    return {
      origins,
      stages: [],
      toPlay: origins.length > 0 ? undefined : ((input ?? this.into(node, seen)).toPlay ?? node),
    }
  }

  /** Returns the steps of a node in the shown execution, with the first dead one before the others. */
  #steps(node: string, isOutput: boolean): Origin[] {
    void this.watched.round
    if (!session.can('executions.data', this.draft.flow?.environment)) return []
    const execution = this.watched.execution?.id ?? ''
    const all = this.watched.run.of(node)
    const dead = isOutput ? undefined : all.find(({ state }) => state === 'dead')
    const others = all.slice(0, STEPS_MAX).filter((step) => step !== dead && (!isOutput || step.outputs > 0))
    return [...(dead ? [dead] : []), ...others].map(({ number, state }) => {
      const label = `${isOutput ? `${node}, ` : ''}step ${number}${state === 'dead' ? ', dead' : ''}`
      return { label, execution, step: number, isOutput }
    })
  }
}

function then(way: Way, stage: Stage): Way {
  return { ...way, stages: [...way.stages, stage] }
}

const decode = (bytes: Uint8Array) => new TextDecoder().decode(bytes)
const encode = (text: string) => new TextEncoder().encode(text)

/** Returns a step with its messages, as soon as it has a result or an error, or waits for something. */
export async function settledStep(executionId: string, number: number, signal?: AbortSignal): Promise<Step> {
  for (let pause = 100; ; pause = Math.min(pause * 2, 2000)) {
    const [step] = (await executions.listSteps({ executionId, number, withMessages: true }, { signal })).steps
    const isBusy = !step || [StepState.PENDING, StepState.RUNNING].includes(step.state)
    if (!isBusy || step?.wait?.until || step?.dueAt) return step
    await new Promise((resolve) => setTimeout(resolve, pause))
  }
}

/** Returns the first messages at the end of a way, and the error that has stopped others. */
export async function messagesOf(origin: Origin, stages: Stage[], signal?: AbortSignal) {
  let messages: Message[]
  let error = ''
  if ('json' in origin) messages = [create(MessageSchema, { data: encode(origin.json) })]
  else if (origin.isOutput) {
    const step = await settledStep(origin.execution, origin.step, signal)
    ;[messages, error] = [step.output, step.error?.message ?? '']
  } else {
    const request = { executionId: origin.execution, number: origin.step, withMessages: true }
    messages = (await executions.listSteps(request, { signal })).steps[0]?.input ?? []
  }
  for (const stage of stages) {
    if (stage.kind === 'join') {
      const data = encode(`[${messages.map((message) => decode(message.data) || 'null').join(',')}]`)
      messages = messages.length === 0 ? [] : [create(MessageSchema, { data })]
      continue
    }
    const next: Message[] = []
    for (const message of messages.slice(0, MESSAGES_MAX)) {
      const fields = encode(stage.kind === 'transform' ? stage.fields : '{}')
      const answer = await flows.evaluateExpression({ expression: stage.expression, message, fields }, { signal })
      error ||= answer.error
      const text = decode(answer.result)
      if (stage.kind === 'condition') next.push(...(text === 'true' ? [message] : []))
      else next.push(...resultsOf(text, stage.items).map((data) => ({ ...message, data: encode(data) })))
    }
    messages = next
  }
  return { messages: messages.slice(0, MESSAGES_MAX), error }
}

function resultsOf(text: string, items: boolean): string[] {
  if (text === '' || (items && text === 'null')) return []
  const json = items ? readJson(text) : undefined
  return json?.kind === 'list' ? json.items.slice(0, MESSAGES_MAX).map((item) => writeTree(item)) : [text]
}
