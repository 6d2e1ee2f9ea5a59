import { describe, expect, it } from 'vitest'
import { clockChange } from './clock-change'
import { type Repeat, formProblem, readForm, repeated, writeForm, zoneOf } from './form'
import { type ScheduleSpec, firesIn, scheduleOf } from './spec'
import { ordinal, scheduleWords } from './words'

const ZONE = 'Europe/Berlin'

it.each([
  ['*/15 * * * 1-5', 'Every 15 min, Mon–Fri'],
  ['* * * * *', 'Every minute'],
  ['*/15 8-17 * * 1-5', 'Every 15 min, 08:00–17:59, Mon–Fri'],
  ['@hourly', 'Hourly'],
  ['5 * * * *', 'Hourly at :05'],
  ['5 */2 * * sat,sun', 'Every 2 h at :05, Sat, Sun'],
  ['30 2 * * *', 'Daily at 02:30'],
  ['0 8,12,16 * * 1-7', 'Daily at 08:00, 12:00 and 16:00'],
  ['0 8 * * 1,3', 'Mon, Wed at 08:00'],
  ['0 8 * * 5-7', 'Fri–Sun at 08:00'],
  ['0 6 1 * *', 'Monthly on the 1st at 06:00'],
  ['0 6 L * *', 'Cron 0 6 L * *'],
  ['*/7 * * * *', 'Cron */7 * * * *'],
  ['0 5 1-7 * */7', 'Cron 0 5 1-7 * */7'],
  ['0 0 0 * * *', 'Cron 0 0 0 * * *'],
])('%s is "%s"', (cron, words) => {
  expect(scheduleWords({ cron })).toBe(words)
})

it('the words name another time zone if there are times of day', () => {
  expect(scheduleWords({ cron: '30 2 * * *' }, ZONE)).toBe('Daily at 02:30 (UTC)')
  expect(scheduleWords({ cron: '30 2 * * *', timezone: 'America/New_York' }, ZONE)).toBe('Daily at 02:30 (New York)')
  expect(scheduleWords({ cron: '*/5 * * * *' }, ZONE)).toBe('Every 5 min')
  expect(scheduleWords({ every: '1h30m' }, ZONE)).toBe('Every 1 h 30 min')
})

it('a flow of the Open Integration Hub has its schedule at the top', () => {
  expect(scheduleOf({ cron: '* * * * *' })).toEqual({ cron: '* * * * *' })
  expect(scheduleOf({ trigger: { schedule: { every: '5m' } } })).toEqual({ every: '5m' })
  expect(scheduleOf({ trigger: { webhook: {} } })).toBeUndefined()
})

describe('the fields of the dialog', () => {
  const specs: ScheduleSpec[] = [
    { cron: '*/15 * * * 1-5', timezone: ZONE, end: { after: 500 } },
    { cron: '0 6 L * *' },
    {
      cron: '0 8 * * 1-5',
      timezone: ZONE,
      dst: { gap: 'skip' },
      catchUp: 'all',
      jitter: '30s',
      startAt: '2027-01-01T00:00:00Z',
    },
    { every: '90s' },
    { every: '5m', anchor: '2027-01-01T00:00:10Z' },
    { every: '7m' },
    { cron: '@daily', end: { at: '2027-12-31T00:00:00Z' } },
  ]

  it.each(specs)('leave %o as it is until somebody changes them', (spec) => {
    expect(writeForm(readForm(spec, ZONE), spec, ZONE)).toBe(spec)
  })

  it.each(specs)('keep the times of %o if only another option changes', (spec) => {
    const changed = writeForm({ ...readForm(spec, ZONE), overlap: 'skip' }, spec, ZONE)
    expect([changed?.cron, changed?.every, changed?.anchor, changed?.startAt]).toEqual([
      spec.cron,
      spec.every,
      spec.anchor,
      spec.startAt,
    ])
    expect(changed?.overlap).toBe('skip')
  })

  const write = (changes: Partial<ReturnType<typeof readForm>>) =>
    writeForm({ ...readForm(undefined, ZONE), automatic: true, ...changes }, undefined, ZONE)

  it('write cron where it can say it, and an interval elsewhere', () => {
    expect(write({})).toEqual({ cron: '*/15 * * * *', timezone: ZONE })
    expect(write({ every: 60 })).toEqual({ cron: '0 * * * *', timezone: ZONE })
    expect(write({ every: 7 })).toEqual({ every: '7m' })
    expect(write({ repeat: 'hourly', every: 5, minute: 10 })).toEqual({ every: '5h', anchor: '2026-01-01T00:10:00Z' })
    expect(write({ repeat: 'hourly', every: 24, minute: 10 })).toEqual({ cron: '10 0 * * *', timezone: ZONE })
    expect(write({ repeat: 'weekly', days: [5, 1], time: '07:05' })).toEqual({ cron: '5 7 * * 1,5', timezone: ZONE })
    expect(write({ repeat: 'cron', cron: 'every 90s' })).toEqual({ every: '90s' })
    expect(write({ automatic: false })).toBeUndefined()
  })

  it('read what they have written', () => {
    for (const form of [
      { repeat: 'minutes', every: 5, days: [1, 2, 3, 4, 5] },
      { repeat: 'hourly', every: 2, minute: 30 },
      { repeat: 'daily', time: '02:30' },
      { repeat: 'weekly', time: '02:30', days: [0, 6] },
    ] as const) {
      const spec = write(form as Partial<ReturnType<typeof readForm>>)
      expect(readForm(spec, ZONE)).toMatchObject(form)
    }
  })

  it('say what cannot be', () => {
    const form = { ...readForm(undefined, ZONE), automatic: true }
    expect(formProblem(form)).toBe('')
    expect(formProblem({ ...form, every: 7, days: [1] })).toContain('divide 60 minutes')
    expect(formProblem({ ...form, every: 0 })).toContain('whole number')
    expect(formProblem({ ...form, repeat: 'weekly', days: [] })).toContain('one day')
  })
})

it('clocks go forward in Berlin on 28 March 2027', () => {
  const [from, to] = [Date.parse('2027-03-24T10:00:00Z'), Date.parse('2027-04-24T10:00:00Z')]
  expect(clockChange(ZONE, from, to)).toEqual({ at: Date.parse('2027-03-28T01:00:00Z'), forward: true })
  expect(clockChange('UTC', from, to)).toBeUndefined()
  expect(clockChange(ZONE, from, from + 86_400_000)).toBeUndefined()
})

it('changed schedule keeps its environments', () => {
  const original = { cron: '30 6 * * *', environments: ['default'] }
  const changed = writeForm({ ...readForm(original, ZONE), time: '07:00' }, original, ZONE)
  expect(changed).toEqual({ cron: '0 7 * * *', environments: ['default'] })
  expect([firesIn(original, 'default'), firesIn(original, 'staging')]).toEqual([true, false])
  expect(firesIn({ cron: '30 6 * * *' }, 'staging')).toBe(true)
})

it('ordinals have their endings', () => {
  expect([1, 2, 3, 4, 11, 12, 13, 21, 500, 1002].map(ordinal).join(' ')).toBe(
    '1st 2nd 3rd 4th 11th 12th 13th 21st 500th 1,002nd',
  )
})

it('begins each way to repeat with what people mean by it', () => {
  const crons = (...ways: Repeat[]) => {
    const form = { ...readForm(undefined, 'UTC'), automatic: true }
    return ways.map((way) => writeForm(Object.assign(form, repeated(form, way)), undefined, 'UTC')?.cron)
  }
  expect(crons('hourly', 'weekly', 'cron', 'minutes')).toEqual(['0 * * * *', '0 8 * * 1', '0 8 * * 1', '*/15 * * * *'])
})

it('finds the time zone of a city', () => {
  const zones = ['America/New_York', 'Europe/Berlin']
  const found = ['berlin', 'New York', 'York', ''].map((text) => zoneOf(text, zones))
  expect(found).toEqual(['Europe/Berlin', 'America/New_York', 'York', ''])
})

it('interval of whole days keeps its time zone', () => {
  for (const every of ['14d', '48h']) {
    const original = { every, anchor: '2027-01-04T05:00:00Z', timezone: 'Europe/Berlin' }
    const form = { ...readForm(original, 'UTC'), jitter: '1m' }
    expect(writeForm(form, original, 'UTC')).toEqual({ ...original, jitter: '1m' })
  }
})
