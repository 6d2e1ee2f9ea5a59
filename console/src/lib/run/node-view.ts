// Computes the look of a flow node in a run: its sign, its colour, its one fact and the bar below it.

import type { NodeAt } from './state-at'
import { type Colour, LOOKS } from '../../ui/state'
import { type Calls, type StepState, awaitsAnswer, isLive, sleepAt, timeTaken } from './step'
import { duration } from './time-words'

/** A part of the bar below a node. */
export interface Part {
  colour: Colour
  /** The part breathes (a step runs) or is hatched (a step waits). */
  style: 'plain' | 'breathing' | 'hatched'
  /** Number of steps that the part stands for. */
  steps: number
  /** Each step is drawn by itself. */
  isSplit: boolean
}

export interface NodeView {
  /** The state that decides about the icon and the colour. */
  state: StepState | 'none'
  /** The fact on the right of the node. */
  fact: string
  /** The fact is a number of steps that failed. */
  isFailure: boolean
  /** How far the calls of a loop are, such as `42 of 120`. */
  progress?: string
  parts: Part[]
  /** State in words, for people who do not see the colours. */
  words: string
}

/** More steps share the bar in proportion. */
const SPLIT_MAX = 60

const NOT_REACHED: NodeView = {
  state: 'none',
  fact: '',
  isFailure: false,
  parts: [],
  words: 'not reached',
}

/** The order in which states decide about a node: live, then dead, then succeeded, then the rest. */
const BY_WEIGHT: StepState[] = [
  'running',
  'retry_wait',
  'pending',
  'dead',
  'succeeded',
  'failed',
  'cancelled',
  'skipped',
]

/** The order of the parts in the bar. */
const BY_PLACE: [StepState, Part['style']][] = [
  ['succeeded', 'plain'],
  ['skipped', 'plain'],
  ['cancelled', 'plain'],
  ['failed', 'plain'],
  ['dead', 'plain'],
  ['running', 'breathing'],
  ['retry_wait', 'hatched'],
  ['pending', 'hatched'],
]

/**
 * Returns the view of a node. `now` is the moment that the canvas shows, for steps that still run then. With `countsCalls`,
 * a node with one step shows the calls of that step.
 */
export function nodeView(node: NodeAt | undefined, now: number, countsCalls = false): NodeView {
  if (node === undefined) return NOT_REACHED
  const { counts, steps } = node
  const state = BY_WEIGHT.find((state) => counts[state] > 0) ?? 'none'
  const live = counts.running + counts.retry_wait + counts.pending
  const ended = steps - live
  let fact = steps === 1 ? onlyTime(node, now) : `×${steps}`
  let isFailure = false
  if (live > 0) {
    if (steps > 1) fact = `${ended} of ${steps}`
  } else if (counts.dead > 0) {
    fact = `${counts.dead} dead`
    isFailure = true
  } else if (counts.failed > 0) {
    fact = `${counts.failed} failed`
    isFailure = true
  }
  const view: NodeView = { state, fact, isFailure, parts: parts(node), words: words(node, state, ended) }
  if (steps > 1) return view
  if (sleepAt(node.first, now)) return { ...view, fact: 'sleeps', words: 'sleeps' }
  if (awaitsAnswer(node.first, now)) {
    const signal = node.first.wait?.signal
    if (signal) return { ...view, fact: 'needs signal', words: `waits for the signal ${signal}` }
    return { ...view, fact: 'needs answer', words: 'waits for an answer' }
  }
  return countsCalls && node.first.calls ? withCalls(view, node.first.calls) : view
}

/** Lets the view of a loop count its calls instead of its only step. */
function withCalls(view: NodeView, { total, succeeded, failed }: Calls): NodeView {
  const [ended, isSplit] = [succeeded + failed, total <= SPLIT_MAX]
  const all: Part[] = [
    { colour: 'done', style: 'plain', steps: succeeded, isSplit },
    { colour: 'failed', style: 'plain', steps: failed, isSplit },
    { colour: isLive(view.state) ? 'running' : 'idle', style: 'hatched', steps: total - ended, isSplit },
  ]
  return {
    ...view,
    ...(failed > 0 && { fact: `${failed} failed`, isFailure: true }),
    progress: ended < total ? `${ended} of ${total}` : `×${total}`,
    parts: total === 0 ? view.parts : all.filter(({ steps }) => steps > 0),
    words: `${view.words}, ${ended} of ${total} calls ended${failed > 0 ? `, ${failed} failed` : ''}`,
  }
}

/** Returns the time of a node's only step, up to its end or the moment shown. */
function onlyTime(node: NodeAt, now: number): string {
  const { first, counts } = node
  if (counts.pending > 0) return 'waiting'
  const end = first.ended !== undefined && first.ended <= now ? first.ended : now
  return duration(timeTaken({ ...first, ended: end }, now))
}

function parts({ counts, steps }: NodeAt): Part[] {
  const isSplit = steps <= SPLIT_MAX
  return BY_PLACE.flatMap(([state, style]) => {
    return counts[state] === 0 ? [] : { colour: LOOKS[state].colour, style, steps: counts[state], isSplit }
  })
}

function words({ counts, steps }: NodeAt, state: StepState | 'none', ended: number): string {
  const { word } = LOOKS[state]
  if (steps === 1) return word
  const count = isLive(state) ? `${ended} of ${steps} done` : `${steps} steps`
  const failures = (['dead', 'failed'] as const).flatMap((kind) => (counts[kind] > 0 ? `${counts[kind]} ${kind}` : []))
  return [word, count, ...failures].join(', ')
}
