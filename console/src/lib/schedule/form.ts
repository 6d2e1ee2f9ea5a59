// The fields of the schedule dialog, and the schedule that they stand for.

import { readCron } from './cron'
import type { CatchUp, Fold, Gap, Overlap, ScheduleSpec } from './spec'
import { isRun, two } from './words'

export type Repeat = 'minutes' | 'hourly' | 'daily' | 'weekly' | 'cron'

export interface ScheduleForm {
  automatic: boolean
  repeat: Repeat
  /** Minutes or hours between two runs. */
  every: number
  /** Minute of the hour, for `hourly`. */
  minute: number
  /** Such as `08:30`, for `daily` and `weekly`. */
  time: string
  /** 0 is Sunday; all seven mean every day. For `minutes`, `hourly` and `weekly`. */
  days: number[]
  /** A cron expression, or `every 90s` for what cron cannot say. */
  cron: string
  timezone: string
  end: 'never' | 'after' | 'at'
  endAfter: number
  /** RFC 3339. */
  endAt: string
  overlap: Overlap
  catchUp: CatchUp
  window: string
  gap: Gap
  fold: Fold
  jitter: string
}

export const EVERY_DAY = [0, 1, 2, 3, 4, 5, 6]
export const WEEKDAYS = [1, 2, 3, 4, 5]

/** Returns the fields for a schedule; `undefined` stands for a flow without one. */
export function readForm(spec: ScheduleSpec | undefined, zone: string): ScheduleForm {
  const catchUp = typeof spec?.catchUp === 'string' ? { policy: spec.catchUp } : spec?.catchUp
  const form: ScheduleForm = {
    automatic: spec !== undefined,
    repeat: 'minutes',
    every: 15,
    minute: 0,
    time: '08:00',
    days: EVERY_DAY,
    cron: '*/15 * * * *',
    timezone: spec === undefined ? zone : (spec.timezone ?? 'UTC'),
    end: spec?.end?.after !== undefined ? 'after' : spec?.end?.at !== undefined ? 'at' : 'never',
    endAfter: spec?.end?.after ?? 100,
    endAt: spec?.end?.at ?? '',
    overlap: spec?.overlap ?? 'allow',
    catchUp: catchUp?.policy ?? 'one',
    window: catchUp?.window ?? '1h',
    gap: spec?.dst?.gap ?? 'shift',
    fold: spec?.dst?.overlap ?? 'first',
    jitter: spec?.jitter ?? '',
  }
  if (spec === undefined) return form
  if (spec.every !== undefined) return { ...form, ...readEvery(spec) }
  return { ...form, cron: spec.cron ?? '', ...(readCronFields(spec.cron ?? '') ?? { repeat: 'cron' }) }
}

function readEvery({ every = '', anchor }: ScheduleSpec): Partial<ScheduleForm> {
  const whole = /^(\d+)(m|h)$/.exec(every.trim())
  const text = { repeat: 'cron', cron: `every ${every}` } as const
  if (whole === null || anchor !== undefined) return text
  return { ...text, repeat: whole[2] === 'm' ? 'minutes' : 'hourly', every: Number(whole[1]) }
}

function readCronFields(text: string): Partial<ScheduleForm> | undefined {
  const cron = readCron(text)
  if (cron === undefined || cron.day.kind !== 'all' || cron.month.kind !== 'all') return undefined
  const { minute, hour, weekday } = cron
  const days = weekday.kind === 'list' ? weekday.values : EVERY_DAY
  if (minute.kind !== 'list') {
    const every = minute.kind === 'all' ? 1 : minute.every
    return hour.kind === 'all' && 60 % every === 0 ? { repeat: 'minutes', every, days } : undefined
  }
  if (minute.values.length > 1) return undefined
  const [at] = minute.values
  if (hour.kind !== 'list') {
    const every = hour.kind === 'all' ? 1 : hour.every
    return 24 % every === 0 ? { repeat: 'hourly', every, minute: at, days } : undefined
  }
  if (hour.values.length > 1) return undefined
  const time = `${two(hour.values[0])}:${two(at)}`
  return weekday.kind === 'list' ? { repeat: 'weekly', time, days } : { repeat: 'daily', time }
}

/** Returns the fields that change with another way to repeat: 15 minutes must not become 15 hours. */
export function repeated(form: ScheduleForm, repeat: Repeat): Partial<ScheduleForm> {
  if (repeat === 'cron') {
    const times = formProblem(form) === '' ? timesOf(form) : {}
    return { repeat, cron: times.cron ?? (times.every ? `every ${times.every}` : form.cron) }
  }
  // One day of a weekly schedule would silently limit an hourly one.
  const keepsDays = form.repeat === 'minutes' || form.repeat === 'hourly'
  const days = repeat === 'weekly' ? [1] : keepsDays ? form.days : EVERY_DAY
  return { repeat, every: repeat === 'minutes' ? 15 : 1, days }
}

/** Returns what is wrong with the fields, in words; empty if nothing is. The server checks everything else. */
export function formProblem(form: ScheduleForm): string {
  if (!form.automatic) return ''
  const cronCanSay = form.repeat === 'minutes' ? 60 % form.every === 0 : 24 % form.every === 0
  if (form.repeat === 'minutes' || form.repeat === 'hourly') {
    if (!Number.isInteger(form.every) || form.every < 1) return 'The interval must be a whole number from 1.'
    if (!cronCanSay && form.days.length < 7) {
      const [unit, whole] = form.repeat === 'minutes' ? ['minutes', '60'] : ['hours', '24']
      return `Only intervals that divide ${whole} ${unit} can be limited to some days.`
    }
  }
  if (form.repeat !== 'daily' && form.repeat !== 'cron' && form.days.length === 0) return 'Choose at least one day.'
  if ((form.repeat === 'daily' || form.repeat === 'weekly') && form.time === '') return 'Choose a time.'
  if (form.end === 'after' && (!Number.isInteger(form.endAfter) || form.endAfter < 1))
    return 'The number of runs must be a whole number from 1.'
  if (form.end === 'at' && form.endAt === '') return 'Choose the date of the end.'
  return ''
}

/**
 * Returns the schedule that the fields stand for. Fields that show `original` unchanged return exactly it, and options
 * that the dialog does not have are kept.
 */
export function writeForm(
  form: ScheduleForm,
  original: ScheduleSpec | undefined,
  zone: string,
): ScheduleSpec | undefined {
  if (!form.automatic) return undefined
  const before = readForm(original, zone)
  if (original !== undefined && JSON.stringify(before) === JSON.stringify(form)) return original
  const keepsTimes =
    original !== undefined &&
    (['repeat', 'every', 'minute', 'time', 'cron'] as const).every((key) => before[key] === form[key]) &&
    before.days.join() === form.days.join()
  const times: ScheduleSpec = keepsTimes ? pick(original) : timesOf(form)
  const spec: ScheduleSpec = { ...times, timezone: form.timezone }
  if (original?.startAt !== undefined) spec.startAt = original.startAt
  if (original?.environments !== undefined) spec.environments = original.environments
  if (form.end === 'after') spec.end = { after: form.endAfter }
  if (form.end === 'at') spec.end = { at: form.endAt }
  if (form.overlap !== 'allow') spec.overlap = form.overlap
  if (form.catchUp !== 'one' || form.window !== '1h') {
    spec.catchUp = form.window === '1h' ? form.catchUp : { policy: form.catchUp, window: form.window }
  }
  if (form.gap !== 'shift' || form.fold !== 'first') spec.dst = { gap: form.gap, overlap: form.fold }
  if (form.jitter.trim() !== '') spec.jitter = form.jitter.trim()
  // `every` keeps its local time only in whole days, which a file may also give in hours.
  const hasZone =
    spec.every === undefined || spec.every.endsWith('d') || (keepsTimes && original.timezone !== undefined)
  if (!hasZone || spec.timezone === 'UTC') delete spec.timezone
  return spec
}

function pick({ cron, every, anchor }: ScheduleSpec): ScheduleSpec {
  return {
    ...(cron !== undefined && { cron }),
    ...(every !== undefined && { every }),
    ...(anchor !== undefined && { anchor }),
  }
}

function timesOf(form: ScheduleForm): ScheduleSpec {
  const { every, minute, days } = form
  const on = days.length === 7 ? '*' : daysText(days)
  const [hours, minutes] = form.time.split(':').map(Number)
  switch (form.repeat) {
    case 'minutes':
      if (60 % every !== 0) return { every: `${every}m` }
      return { cron: every === 60 ? `0 * * * ${on}` : `${every === 1 ? '*' : `*/${every}`} * * * ${on}` }
    case 'hourly': {
      if (24 % every === 0)
        return { cron: `${minute} ${every === 1 ? '*' : every === 24 ? '0' : `*/${every}`} * * ${on}` }
      return { every: `${every}h`, ...(minute > 0 && { anchor: `2026-01-01T00:${two(minute)}:00Z` }) }
    }
    case 'daily':
      return { cron: `${minutes} ${hours} * * *` }
    case 'weekly':
      return { cron: `${minutes} ${hours} * * ${on}` }
    case 'cron': {
      const interval = /^every\s+(\S+)$/i.exec(form.cron.trim())
      return interval ? { every: interval[1] } : { cron: form.cron.trim() }
    }
  }
}

/** Returns days as in cron: `1-5`, `0,6`. */
function daysText(days: number[]): string {
  const sorted = [...days].sort((a, b) => a - b)
  return sorted.length > 2 && isRun(sorted) ? `${sorted[0]}-${sorted[sorted.length - 1]}` : sorted.join(',')
}

/** Returns the time zone of a city, such as `Europe/Berlin` for `berlin`. Any other text stays as it is. */
export function zoneOf(text: string, zones: string[]): string {
  const city = `/${text.trim().replaceAll(' ', '_').toLowerCase()}`
  return zones.find((zone) => `/${zone.toLowerCase()}`.endsWith(city)) ?? text
}
