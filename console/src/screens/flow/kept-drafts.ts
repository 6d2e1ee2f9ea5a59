// Drafts that the server does not have yet. The browser keeps them, so that nothing is lost if the page closes.

import { session } from '../../api/session.svelte'

/** The text of a field that cannot be a part of the draft, because it is not JSON. */
export interface Unfinished {
  /** Id of the node. Empty for the settings of the flow. */
  node: string
  /** The label of the field. */
  label: string
  text: string
}

export interface KeptDraft {
  text: string
  /** The text from which somebody began, for the case that others have changed the draft meanwhile. */
  base: string
  /** Revision of `base`. */
  revision: bigint
  unfinished: Unfinished[]
}

/** Several people may use this browser. Each one has drafts of their own. */
function keyOf(flow: string): string {
  return `tidemill-draft ${session.principal} ${flow}`
}

/** Keeps a draft. Without room in the browser, the text is still in the open page. */
export function keep(flow: string, draft: KeptDraft): void {
  try {
    localStorage.setItem(keyOf(flow), JSON.stringify({ ...draft, revision: String(draft.revision) }))
  } catch {
    // Storage is full, or forbidden for this page.
  }
}

export function kept(flow: string): KeptDraft | undefined {
  try {
    const stored = localStorage.getItem(keyOf(flow))
    if (stored === null) return undefined
    const draft = JSON.parse(stored) as Omit<KeptDraft, 'revision'> & { revision: string }
    return { ...draft, revision: BigInt(draft.revision), unfinished: draft.unfinished ?? [] }
  } catch {
    return undefined
  }
}

/** Returns the ids of the flows of which this person has a kept draft. */
export function keptFlows(): string[] {
  const prefix = keyOf('')
  try {
    return Object.keys(localStorage).flatMap((key) => (key.startsWith(prefix) ? key.slice(prefix.length) : []))
  } catch {
    return []
  }
}

export function forget(flow: string): void {
  try {
    localStorage.removeItem(keyOf(flow))
  } catch {
    // It was never kept.
  }
}
