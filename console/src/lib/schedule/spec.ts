// A schedule as in flow documents, at `trigger.schedule`.

import { isObject } from '../graph/graph'

export type Overlap = 'allow' | 'skip' | 'queueOne' | 'cancelPrevious'
export type CatchUp = 'one' | 'all' | 'none'
export type Gap = 'shift' | 'skip'
export type Fold = 'first' | 'both' | 'last'

/** Exactly one of `cron` and `every` is set. The other members are optional and have defaults. */
export interface ScheduleSpec {
  cron?: string
  every?: string
  anchor?: string
  timezone?: string
  startAt?: string
  end?: { after?: number; at?: string }
  overlap?: Overlap
  catchUp?: CatchUp | { policy?: CatchUp; window?: string }
  dst?: { gap?: Gap; overlap?: Fold }
  jitter?: string
  /** The schedule runs only in these environments. By default, it runs wherever the flow runs. */
  environments?: string[]
}

/** Returns whether a schedule runs in an environment, such as `default`. */
export function firesIn({ environments }: ScheduleSpec, environment: string): boolean {
  // A draft can have anything here.
  return !Array.isArray(environments) || environments.length === 0 || environments.includes(environment)
}

/** Returns the schedule of a flow document, also if it is written as in the Open Integration Hub. */
export function scheduleOf(document: unknown): ScheduleSpec | undefined {
  if (!isObject(document)) return undefined
  const { trigger, cron } = document
  if (isObject(trigger) && isObject(trigger.schedule)) return trigger.schedule as ScheduleSpec
  return typeof cron === 'string' && cron !== '' ? { cron } : undefined
}
