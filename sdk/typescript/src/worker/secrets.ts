// Hides the secrets of a task's connection in the texts that the server stores.

import type { Task } from '../generated/tidemill/v1/worker_pb.js'
import { SECRET_CHARS_MIN } from '../limits.js'

/** Call this before the text is cut, which could leave a part of a secret. */
export function hide(text: string, { credentials }: Task): string {
  // Programs print the lines of a key one after the other.
  const lines = (credentials?.secrets ?? []).flatMap((secret) => [secret, ...secret.trim().split(/\r?\n/)])
  const secrets = [...new Set(lines)].filter(({ length }) => length >= SECRET_CHARS_MIN)
  const forms = [...new Set(secrets.flatMap(encodings))].sort((a, b) => b.length - a.length)
  const hidden = forms.reduce((rest, form) => rest.replaceAll(form, '***'), text)
  return hidden.includes('%') ? secrets.reduce(hideInUrls, hidden) : hidden
}

/** Hides a secret of which any bytes are written as `%2F`. Each part of a URL encodes others. */
function hideInUrls(text: string, secret: string): string {
  const [bytes, wanted] = [text, secret].map((one) => Buffer.from(one).toString('latin1')) as [string, string]
  // Where the decoded text has a byte that was encoded.
  const escapes: number[] = []
  const decoded = bytes.replace(/%([0-9a-f]{2})/gi, (_, digits: string, at: number) => {
    escapes.push(at - 2 * escapes.length)
    return String.fromCharCode(parseInt(digits, 16))
  })
  let [kept, copied, passed] = ['', 0, 0]
  const place = (at: number) => {
    while ((escapes[passed] ?? at) < at) passed++
    return at + 2 * passed
  }
  for (let at = decoded.indexOf(wanted); at >= 0; at = decoded.indexOf(wanted, at + wanted.length)) {
    kept += `${bytes.slice(copied, place(at))}***`
    copied = place(at + wanted.length)
  }
  return Buffer.from(kept + bytes.slice(copied), 'latin1').toString()
}

/** Returns a copy of a JSON value without secrets in its texts and keys. */
export function hideInJson(value: unknown, task: Task): unknown {
  if (typeof value === 'string') return hide(value, task)
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map((item) => hideInJson(item, task))
  return Object.fromEntries(Object.entries(value).map(([key, field]) => [hide(key, task), hideInJson(field, task)]))
}

/** Returns a secret as it appears in JSON, in printed objects and in URLs. */
function encodings(secret: string): string[] {
  const [json, component] = [JSON.stringify(secret).slice(1, -1), encodeURIComponent(secret)]
  const form = String(new URLSearchParams({ '': secret })).slice(1)
  return [secret, json, json.replaceAll('\\"', '"'), encodeURI(secret), component, form]
}
