import { expect, it, vi } from 'vitest'
import { barsOf } from './bars'
import { Drawing } from './drawing'
import { Run } from './run'
import type { RunStep } from './step'
import { placeOf, roomFor, timeAt, timeScale, tickWords } from './time-scale'

function step(number: number, created: number, ended?: number): RunStep {
  const attempts = [{ number: 1, worker: '', started: created, ended }]
  const state = ended === undefined ? 'running' : 'succeeded'
  return {
    number,
    node: 'a',
    state,
    attempt: 1,
    attempts,
    worker: '',
    created,
    ended,
    from: [],
    outputs: 0,
    progress: '',
  }
}

function run(...steps: RunStep[]): Run {
  const created = new Run()
  created.add(steps)
  return created
}

it('a place on the axis leads back to its time', () => {
  const scale = timeScale(run(step(0, 0, 1000)), 0, 1000, 500)
  expect(placeOf(scale, 250)).toBe(125)
  expect([0, 125, 400, 500].map((x) => timeAt(scale, x))).toEqual([0, 250, 800, 1000])
  expect(scale.ticks.map((tick) => tick.label)).toEqual(['0 s', '500 ms', ''])
})

it('a long wait takes little room', () => {
  const DAY = 86_400_000
  const scale = timeScale(run(step(0, 0, 10_000), step(1, DAY, DAY + 10_000)), 0, DAY + 10_000, 800)
  expect(scale.pieces.map((piece) => piece.isGap)).toEqual([false, true, false])
  const back = timeAt(scale, placeOf(scale, DAY + 5000))
  expect(Math.abs(back - DAY - 5000)).toBeLessThan(1)
  const steady = timeScale(
    run(...Array.from({ length: 50 }, (_, n) => step(n, n * 1000, n * 1000 + 900))),
    0,
    50_000,
    800,
  )
  expect(steady.pieces).toHaveLength(1)
})

it('the axis of a running execution grows in steps', () => {
  expect([0, 900, 950, 1300, 5540, 70_000].map(roomFor)).toEqual([1000, 1000, 1500, 1500, 6000, 80_000])
})

it('steps that overlap have lanes of their own', () => {
  const steps = [step(0, 0, 500), step(1, 100, 600), step(2, 700, 900)]
  const scale = timeScale(run(...steps), 0, 1000, 1000)
  const { paths, height } = barsOf(steps, scale)
  expect(paths.done.match(/M/g)).toHaveLength(3)
  expect(new Set(paths.done.match(/(?<=M\S+ )\S+?(?=h)/g)).size).toBe(2)
  expect(height).toBeGreaterThan(17)
  expect(barsOf(steps, scale, 1).chosen?.done.match(/M/g)).toHaveLength(1)
})

it('a row with 100,000 steps has a short path', () => {
  const steps = Array.from({ length: 100_000 }, (_, number) => step(number, number, number + 1))
  const { paths } = barsOf(steps, timeScale(run(...steps), 0, 100_000, 1000))
  expect(paths.done.length).toBeLessThan(200_000)
})

it('each line gets new bars in its turn when there is no time for all, and a line without a change keeps them', () => {
  let time = 0
  // After each look at the clock, there is time for one line.
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => (time += 5))
  const steps = [step(0, 0, 500)]
  const shown = run(...steps)
  const scale = timeScale(shown, 0, 1000, 1000)
  const drawing = new Drawing()
  const frame = (changed: RunStep[]) => {
    drawing.begin(shown)
    return ['a', 'b', 'c'].map((key) => drawing.bars(key, changed, scale, undefined, true))
  }
  const drawn = [1, 2, 3].map(() => frame([...steps]).filter(({ paths }) => paths.done !== '').length)
  clock.mockReturnValue(time)
  const last = frame(steps)
  const next = frame(steps)
  clock.mockRestore()
  expect(drawn).toEqual([1, 2, 3])
  expect(next.every((bars, index) => bars === last[index])).toBe(true)
  expect(drawing.isLate).toBe(false)
})

it('draws a long line over several frames, and ends with its newest steps', () => {
  let time = 0
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => (time += 5))
  const many = (length: number) => Array.from({ length }, (_, number) => step(number, number / 20, number / 20 + 1))
  const [earlier, newest] = [many(10_000), many(19_000)]
  const shown = run(...newest)
  const scale = timeScale(shown, 0, 1000, 1000)
  const drawing = new Drawing()
  const frame = (steps: RunStep[]) => {
    drawing.begin(shown)
    return drawing.bars('a', steps, scale, undefined, true)
  }
  let bars = frame(earlier)
  expect(bars.paths.done).toBe('')
  for (let frames = 0; drawing.isLate && frames < 100; frames += 1) bars = frame(newest)
  clock.mockRestore()
  expect(bars).toEqual(barsOf(newest, scale, undefined, true))
})

it('ticks within one second have different labels', () => {
  expect([132_000, 132_500, 3_600_020].map(tickWords)).toEqual(['2:12', '2:12.5', '1:00:00.02'])
})
