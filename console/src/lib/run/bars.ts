// The bars of a line of the timeline: the steps of a node under each other, thin while they wait, thick while they run.

import type { Colour } from '../../ui/state'
import type { Attempt, RunStep } from './step'
import { type TimeScale, placeOf } from './time-scale'

/** SVG paths by colour. `waiting` is a thin line. */
export type Paths = Record<Colour | 'waiting', string>

export interface Bars {
  height: number
  paths: Paths
  /** Those of the selected step. */
  chosen?: Paths
}

/** Height of a line with one lane. */
export const LINE_HEIGHT = 17
const LANES_MAX = 6
const LANES_FIXED = 3
const BAR_WIDTH_MIN = 2
/** Number of steps between two looks at the clock. */
const PART = 2000

/**
 * Returns the bars of steps, which are sorted by number. Steps share a lane if they do not overlap. With `fixed`, all lines
 * are equally high, so that a line's height is known before its bars.
 */
export function barsOf(steps: readonly RunStep[], scale: TimeScale, chosen?: number, fixed = false): Bars {
  const work = barsInParts(steps, scale, chosen, fixed)
  for (;;) {
    const { done, value } = work.next()
    if (done) return value
  }
}

/** Works like `barsOf`, but pauses after each part: a node can have 100,000 steps, which take longer than a frame. */
export function* barsInParts(
  steps: readonly RunStep[],
  scale: TimeScale,
  chosen: number | undefined,
  fixed: boolean,
): Generator<void, Bars> {
  const ends: number[] = []
  const most = fixed ? LANES_FIXED : LANES_MAX
  const [rest, own] = [new Pen(), new Pen()]
  for (let index = 0; index < steps.length; index += 1) {
    if (index > 0 && index % PART === 0) yield
    const step = steps[index]
    const from = placeOf(scale, step.created)
    const to = step.ended === undefined ? scale.width : Math.max(placeOf(scale, step.ended), from + BAR_WIDTH_MIN)
    const lane = laneFor(from, ends, most)
    ends[lane] = Math.max(ends[lane] ?? 0, to + 1)
    draw(step, from, step.number === chosen && steps.length > 1 ? own : rest, lane, scale)
  }
  const count = Math.max(1, ends.length)
  const thick = count === 1 ? 9 : count === 2 ? 6 : 3
  const height = fixed ? LINE_HEIGHT : Math.max(LINE_HEIGHT, count * (thick + 1) + 5)
  const top = (height - count * (thick + 1) + 1) / 2
  return { height, paths: rest.paths(thick, top), chosen: own.isUsed ? own.paths(thick, top) : undefined }
}

/** Returns the first free lane, a new one, or the one that is free first. `ends` has the end of each lane. */
function laneFor(from: number, ends: number[], most: number): number {
  let first = 0
  for (let lane = 0; lane < ends.length; lane += 1) {
    if (ends[lane] < from) return lane
    if (ends[lane] < ends[first]) first = lane
  }
  return ends.length < most ? ends.length : first
}

function draw(step: RunStep, created: number, pen: Pen, lane: number, scale: TimeScale): void {
  const { attempts } = step
  let from = created
  for (let index = 0; index < attempts.length; index += 1) {
    const attempt = attempts[index]
    const start = placeOf(scale, attempt.started)
    const end = attempt.ended === undefined ? scale.width : placeOf(scale, attempt.ended)
    pen.wait(from, start, lane)
    pen.bar(colourOf(attempt, step), start, Math.max(end, start + BAR_WIDTH_MIN), lane)
    from = end
  }
  if (step.ended === undefined && attempts.at(-1)?.ended !== undefined) pen.wait(from, scale.width, lane)
  if (attempts.length === 0) pen.wait(from, step.ended === undefined ? scale.width : placeOf(scale, step.ended), lane)
}

function colourOf({ ended, error, pause }: Attempt, step: RunStep): Colour {
  if (ended === undefined) return 'running'
  if (error !== undefined) return 'failed'
  return pause || step.state === 'cancelled' || step.state === 'skipped' ? 'idle' : 'done'
}

const COLOURS: readonly Colour[] = ['done', 'running', 'failed', 'idle']

/** A bar, or a thin line. */
interface Bar {
  from: number
  to: number
  lane: number
}

/** Collects bars. Joins those that touch, so that 100,000 steps give a short path. */
class Pen {
  isUsed = false
  readonly #waits: Bar[] = []
  readonly #bars: Record<Colour, Bar[]> = { running: [], done: [], failed: [], idle: [] }
  /** The last bar of each colour in each lane. It can still grow. */
  readonly #open: (Bar | undefined)[] = []
  /** The end of the last thin line in each lane. */
  readonly #waited: number[] = []

  wait(from: number, to: number, lane: number): void {
    const begin = Math.max(from, this.#waited[lane] ?? 0)
    if (to - begin < 0.5) return
    this.#waited[lane] = to
    this.#waits.push({ from: begin, to, lane })
  }

  bar(colour: Colour, from: number, to: number, lane: number): void {
    this.isUsed = true
    const place = lane * COLOURS.length + COLOURS.indexOf(colour)
    const open = this.#open[place]
    if (open !== undefined && from <= open.to + 0.3 && from >= open.from && to - from < 3) {
      if (to > open.to) open.to = to
      return
    }
    const bar = { from, to, lane }
    this.#open[place] = bar
    this.#bars[colour].push(bar)
  }

  /** Returns the paths for lanes of this thickness, of which the first one begins at `top`. */
  paths(thick: number, top: number): Paths {
    const topOf = (lane: number) => top + lane * (thick + 1)
    const path = (colour: Colour) => this.#bars[colour].map((bar) => rounded(bar, topOf(bar.lane), thick)).join('')
    const waiting = this.#waits.map(({ from, to, lane }) => `M${one(from)} ${topOf(lane) + thick / 2}H${one(to)}`)
    return {
      waiting: waiting.join(''),
      running: path('running'),
      done: path('done'),
      failed: path('failed'),
      idle: path('idle'),
    }
  }
}

/** Returns the path of a bar with round corners. */
function rounded({ from, to }: Bar, top: number, height: number): string {
  const width = to - from
  const corner = Math.min(2, width / 2, height / 2)
  const [h, v] = [one(width - 2 * corner), one(height - 2 * corner)]
  const turn = (x: number, y: number) => `a${one(corner)} ${one(corner)} 0 0 1 ${one(x * corner)} ${one(y * corner)}`
  return (
    `M${one(from + corner)} ${one(top)}h${h}${turn(1, 1)}v${v}` +
    `${turn(-1, 1)}h-${h}${turn(-1, -1)}v-${v}${turn(1, -1)}z`
  )
}

function one(value: number): number {
  return Math.round(value * 10) / 10
}
