// The message with which somebody has last played a flow. It may have personal data, so it goes with the tab.

import { session } from '../../api/session.svelte'

const PREFIX = 'tidemill-message-'
/** Larger messages are not kept: the browser has room for about 5 MB in all. */
const LENGTH_MAX = 200_000

/** Another person may log in in this tab. */
function keyOf(flow: string): string {
  return `${PREFIX}${session.principal} ${flow}`
}

/** Returns the JSON of the last used message, or an empty text. */
export function lastMessage(flow: string): string {
  try {
    return sessionStorage.getItem(keyOf(flow)) ?? ''
  } catch {
    return ''
  }
}

export function keepMessage(flow: string, json: string): void {
  try {
    if (json.length <= LENGTH_MAX) sessionStorage.setItem(keyOf(flow), json)
  } catch {
    // Then the message of the last execution is used.
  }
}

export function forgetMessages(): void {
  try {
    for (const key of Object.keys(sessionStorage)) if (key.startsWith(PREFIX)) sessionStorage.removeItem(key)
  } catch {
    // None was kept.
  }
}
