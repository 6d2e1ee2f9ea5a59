// Turns records of the journal into sentences about who has changed what.

import type { JournalRecord } from '../../api/generated/tidemill/v1/journal_pb'
import { idText } from '../../lib/id'

export interface Change {
  seq: bigint
  at: number
  person: string
  /** Id of the flow. Empty for other things. */
  flow: string
  /** Such as `published version 2`. */
  words: string
  /** The version whose difference can be shown; 0 if there is none. */
  version: number
  /** Number of records that this line stands for: a draft saves itself many times. */
  times: number
}

/** Returns what a record says, or `undefined` if it is not a change by somebody. */
export function wordsOf({ kind, version, detail }: JournalRecord): string | undefined {
  switch (kind) {
    case 'flow.created':
      return 'created it'
    case 'flow.modified':
      return 'edited the draft'
    case 'flow.published':
      return `published version ${version}`
    case 'flow.starting':
      return `deployed version ${version}`
    case 'flow.stopping':
      return 'stopped it'
    case 'flow.taken_back':
      return `took version ${version} back${detail && `: ${detail}`}`
    case 'flow.owners_changed':
      return 'changed its owners'
    case 'flow.deleted':
      return `deleted ${detail || 'it'}`
  }
  const [, thing, verb] = /^(\w+)\.(created|changed|deleted)$/.exec(kind) ?? []
  // Nobody makes keys, and each login makes a session.
  if (!thing || thing === 'seal' || thing === 'session') return undefined
  // The name stays in the words, because anybody could give such a name to another token.
  if (thing === 'token' && /^login-[\da-f]{24}$/.test(detail) && verb !== 'changed')
    return `${verb === 'created' ? 'logged in' : 'ended a login'} (token ${detail})`
  // The code itself is a part of the flow.
  if (thing === 'code') return `${verb === 'deleted' ? verb : 'changed'} the settings of the code ${detail}`
  return `${verb} the ${thing.replaceAll('_', ' ')} ${detail}`
}

/** Returns the changes in records, which are newest first. Edits in a row by one person on one day are one change. */
export function changesOf(records: readonly JournalRecord[]): Change[] {
  const changes: Change[] = []
  /** The oldest change so far of each flow. */
  const last = new Map<string, Change>()
  for (const record of records) {
    const words = wordsOf(record)
    if (words === undefined) continue
    const [at, flow] = [Number(record.atUs / 1000n), idText('flw', record.flowId)]
    const person = record.actor.replace(/^user:/, '')
    const later = record.kind === 'flow.modified' ? last.get(flow) : undefined
    if (later?.words === words && later.person === person && dayOf(later.at) === dayOf(at)) {
      later.times += 1
      continue
    }
    const version = record.kind === 'flow.published' ? record.version : 0
    const change = { seq: record.seq, at, person, flow, words, version, times: 1 }
    changes.push(change)
    last.set(flow, change)
  }
  return changes
}

const DAY = new Intl.DateTimeFormat('en-GB', { dateStyle: 'full' })

export function dayOf(at: number): string {
  return DAY.format(at)
}

/** Returns the end of a day such as `2026-03-24` in the browser's time zone. Any other text has no end. */
export function endOf(day: string): number {
  const date = new Date(`${day}T00:00`)
  return date.setDate(date.getDate() + 1) || Infinity
}
