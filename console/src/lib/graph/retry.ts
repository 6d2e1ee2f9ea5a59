// The retry policy of a node in a flow document.

import { RETRY_DEFAULT, type RetryPlan } from '../run/attempts'
import { isObject, listOf } from './graph'

const UNITS: Record<string, number> = { w: 604_800_000, d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 }

/** Returns a duration such as `1h30m` in ms, or `undefined` if the text is none. */
export function readDuration(text: string): number | undefined {
  if (!/^\s*(\d+(ms|[wdhms]))+\s*$/.test(text)) return undefined
  return [...text.matchAll(/(\d+)(ms|[wdhms])/g)].reduce(
    (sum, [, number, unit]) => sum + Number(number) * UNITS[unit],
    0,
  )
}

/** Returns the retry policy of a node with the server's defaults. */
export function retryPlan(document: unknown, id: string): RetryPlan {
  const node = listOf(document, 'nodes').find((each) => isObject(each) && each.id === id)
  return readRetry(isObject(node) ? node.retry : undefined)
}

/** Returns a retry policy with the server's defaults. */
export function readRetry(retry: unknown): RetryPlan {
  if (!isObject(retry)) return RETRY_DEFAULT
  const number = (value: unknown, other: number) => (typeof value === 'number' ? value : other)
  const length = (value: unknown, other: number) => (typeof value === 'string' ? (readDuration(value) ?? other) : other)
  return {
    maxAttempts: number(retry.maxAttempts, RETRY_DEFAULT.maxAttempts),
    initialDelay: length(retry.initialDelay, RETRY_DEFAULT.initialDelay),
    multiplier: number(retry.multiplier, RETRY_DEFAULT.multiplier),
    maxDelay: length(retry.maxDelay, RETRY_DEFAULT.maxDelay),
  }
}
