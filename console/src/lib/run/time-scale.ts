// Maps times to places on the timeline. Long parts without a change are cut short: a flow may wait for days.

import type { Run } from './run'

/** A part of the time axis. */
interface Piece {
  from: number
  to: number
  left: number
  right: number
  /** Nothing changed in this time. */
  isGap: boolean
}

export interface Tick {
  x: number
  label: string
}

export interface TimeScale {
  start: number
  end: number
  width: number
  pieces: Piece[]
  ticks: Tick[]
}

const BUCKETS = 240
/** Number of steps in which gaps are looked for first. */
const SAMPLE = 2000
const GAP_WIDTH = 34
/** Gaps are cut if they take more than this share of the axis. */
const GAP_SHARE = 0.25
/** Shorter gaps are never cut, in ms. */
const GAP_MIN = 10_000
const TICK_WIDTH = 120
const LABEL_WIDTH = 46

/** Returns the end of the axis for an execution that runs: it grows in steps, so that the picture stands still. */
export function roomFor(length: number): number {
  const needed = Math.max(length * 1.08, 1000)
  const power = 10 ** Math.floor(Math.log10(needed))
  return [1, 1.5, 2, 3, 4, 6, 8, 10].map((factor) => factor * power).find((room) => room >= needed) ?? needed
}

/** Returns the scale for an execution on an axis of `width` px. */
export function timeScale(run: Run, start: number, end: number, width: number): TimeScale {
  end = Math.max(end, start + 1)
  // More steps only fill gaps. So a sample without gaps saves a look at all steps, each time one of them changes.
  const stride = Math.ceil(run.steps.length / SAMPLE)
  const mayHaveGaps = width > 300 && (stride <= 1 || findGaps(run, start, end, stride).length > 0)
  const gaps = mayHaveGaps ? findGaps(run, start, end, 1) : []
  const busy = end - start - gaps.reduce((sum, gap) => sum + gap[1] - gap[0], 0)
  const perMs = Math.max(0, width - gaps.length * GAP_WIDTH) / busy
  const pieces: Piece[] = []
  let [at, left] = [start, 0]
  const add = (to: number, isGap: boolean) => {
    if (to <= at) return
    const right = left + (isGap ? GAP_WIDTH : (to - at) * perMs)
    pieces.push({ from: at, to, left, right, isGap })
    ;[at, left] = [to, right]
  }
  for (const [from, to] of gaps) {
    add(from, false)
    add(to, true)
  }
  add(end, false)
  // A label at the end of the axis would leave it.
  const shown = ticks(pieces, start, perMs).map((tick) =>
    tick.x > width - LABEL_WIDTH ? { ...tick, label: '' } : tick,
  )
  return { start, end, width, pieces, ticks: shown }
}

/** Returns whether two scales give each time the same place. */
export function isSameScale(a: TimeScale, b: TimeScale): boolean {
  return (
    a.start === b.start &&
    a.end === b.end &&
    a.width === b.width &&
    a.pieces.length === b.pieces.length &&
    a.pieces.every(({ from, to }, index) => from === b.pieces[index].from && to === b.pieces[index].to)
  )
}

/** Returns the place of a time on the axis, in px. */
export function placeOf({ pieces, start, width }: TimeScale, time: number): number {
  if (time <= start) return 0
  for (const { from, to, left, right } of pieces) {
    if (time < to) return left + ((time - from) / (to - from)) * (right - left)
  }
  return width
}

/** Returns the time at a place on the axis. */
export function timeAt({ pieces, start, end }: TimeScale, x: number): number {
  if (x <= 0) return start
  for (const { from, to, left, right } of pieces) {
    if (x < right) return from + ((x - left) / (right - left)) * (to - from)
  }
  return end
}

/**
 * Finds long times in which no worker runs and nothing changes, by dividing the axis into equal parts. Built-in
 * components have no worker: a `wait` of a day is such a time.
 */
function findGaps(run: Run, start: number, end: number, stride: number): [number, number][] {
  const part = (end - start) / BUCKETS
  if (part * BUCKETS * GAP_SHARE < GAP_MIN) return []
  // Grows where something begins and shrinks behind its end, so the sum shows how much happens in each part.
  const changes = new Int32Array(BUCKETS + 2)
  const index = (time: number) => Math.max(0, Math.min(BUCKETS, Math.floor((time - start) / part)))
  const mark = (from: number, to: number) => {
    changes[index(from)] += 1
    changes[index(to) + 1] -= 1
  }
  // Plain loops, because this runs when one of 100,000 steps changes.
  // They go backwards to the first step: the first and the last one are always among those that are looked at.
  for (let number = run.steps.length - 1; number > -stride; number -= stride) {
    const step = run.steps[Math.max(0, number)]
    if (step === undefined) continue
    mark(step.created, step.created)
    for (let at = 0; at < step.attempts.length; at += 1) {
      const { started, ended = end, worker } = step.attempts[at]
      if (worker === '') mark(ended, ended)
      mark(started, worker === '' ? started : ended)
    }
  }
  const gaps: [number, number][] = []
  let [first, busy] = [-1, 0]
  for (let bucket = 0; bucket < BUCKETS; bucket += 1) {
    busy += changes[bucket]
    if (busy === 0) {
      if (first < 0) first = bucket
      continue
    }
    if (first > 0 && bucket - first > BUCKETS * GAP_SHARE) {
      gaps.push([start + (first + 0.5) * part, start + (bucket - 0.5) * part])
    }
    first = -1
  }
  return gaps
}

/** Distances of ticks: 1, 2 and 5 below a minute, then those of a clock. */
const SECOND = 1000
const STEPS = [
  ...[1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000, 20_000, 30_000],
  ...[60, 120, 300, 600, 1200, 1800, 3600, 7200, 21_600, 43_200, 86_400, 172_800, 604_800].map((s) => s * SECOND),
]

function ticks(pieces: Piece[], start: number, perMs: number): Tick[] {
  const step = STEPS.find((length) => length * perMs >= TICK_WIDTH) ?? STEPS[STEPS.length - 1]
  const found: Tick[] = []
  for (const { from, to, left, isGap } of pieces) {
    if (isGap) continue
    for (let time = Math.ceil((from - start) / step) * step; start + time <= to; time += step) {
      const x = left + (start + time - from) * perMs
      if (found.length === 0 || x - found[found.length - 1].x > TICK_WIDTH * 0.6)
        found.push({ x, label: tickWords(time) })
    }
  }
  return found
}

/** Returns a time after the start: `200 ms`, `1.5 s`, `1:05`, `1:05.2`, `3:20:00`. */
export function tickWords(time: number): string {
  if (time > 0 && time < SECOND) return `${time} ms`
  if (time < 60 * SECOND) return `${time / SECOND} s`
  const seconds = Math.floor(time / SECOND)
  const two = (value: number) => String(value).padStart(2, '0')
  const [hours, minutes] = [Math.floor(seconds / 3600), Math.floor(seconds / 60) % 60]
  if (hours >= 48) return `${Math.floor(hours / 24)} d ${hours % 24} h`
  // Behind a gap, ticks can be less than a second apart.
  const rest = two(seconds % 60) + String((time % SECOND) / SECOND).slice(1)
  return hours > 0 ? `${hours}:${two(minutes)}:${rest}` : `${minutes}:${rest}`
}
