// Converts messages into what workflows receive, and their results into messages, by the rules of convert.py.
//
// The runner for Node.js has four files: convert.cjs, load.cjs, steps.cjs and main.cjs. The host joins them into one, in this
// order. It supports Node.js 26 and later, and uses no package. The host knows only the codes of Python, and renames them.
'use strict'

/** A file, a result or a setting that cannot be used, with the code of the failure. */
class Refused extends Error {
  constructor(message, code = 'PYTHON_RESULT') {
    super(message)
    this.code = code
  }
}

const isRecord = (value) => typeof value === 'object' && value !== null && !Array.isArray(value)
const isBytes = (value) => value instanceof Uint8Array || value instanceof ArrayBuffer
const number = (count) => count.toLocaleString('en-US')

/** Returns the `request` of a workflow: the headers, and over them the files and the keys of the body. */
function requestOf(headers, data, attachments, declared) {
  const isBodyFree = data === null || isRecord(data)
  // The flow's `input` has checked only the body.
  const unchecked = [
    ...Object.entries(headers).map(([name, value]) => [usualName(name), value]),
    ...attachments.map(([name, content]) => [name === 'payload' && isBodyFree ? 'body' : name, content]),
  ]
  return Object.fromEntries([
    ...unchecked.filter(([name]) => !declared.includes(name)),
    ...(isBodyFree ? Object.entries(data ?? {}) : [['body', data]]),
  ])
}

/** Returns `Content-Type` for `content-type`. Messages have lower-case names. */
function usualName(header) {
  const usual = (part) => (part === 'github' ? 'GitHub' : part.charAt(0).toUpperCase() + part.slice(1))
  return header.split('-').map(usual).join('-')
}

/** The last three come from AWS Lambda, and are ignored. */
const ANSWER_KEYS = ['headers', 'body', 'isBase64Encoded', 'statusDescription', 'multiValueHeaders', 'cookies']

/** Returns status, headers and body of the answer that a workflow has returned. */
function answerOf(result, limits) {
  const key = isRecord(result) && ['status_code', 'statusCode'].find((name) => Object.hasOwn(result, name))
  if (!key) return [200, {}, result]
  const status = typeof result[key] === 'string' ? Number(result[key]) : result[key]
  if (!Number.isInteger(status) || status < 200 || status > 599) {
    throw new Refused(`$.${key}: must be a whole number from 200 to 599`)
  }
  const other = Object.keys(result).find((name) => name !== key && !ANSWER_KEYS.includes(name))
  if (other !== undefined) {
    // Probably data of an API or a caller. It would be lost, and whoever has sent `body` would choose the whole result.
    const reason = `an object with \`${key}\` is an answer, so put your data into its \`body\``
    throw new Refused(`${member('$', other)}: would be lost: ${reason}`)
  }
  let body = result.body
  if (result.isBase64Encoded === true && typeof body === 'string') {
    if (/[^\w+/=\s-]/.test(body)) throw new Refused('$.body: must be Base64, because isBase64Encoded is true')
    body = Buffer.from(body, 'base64')
  }
  return [status, headersOf(result.headers ?? {}, limits), body]
}

function headersOf(headers, limits) {
  if (!isRecord(headers)) throw new Refused('$.headers: must be an object with texts')
  const found = new Map()
  // `Headers` and `Map` are iterable.
  for (const [name, value] of Symbol.iterator in headers ? headers : Object.entries(headers)) {
    const path = member('$.headers', name)
    if (typeof name !== 'string' || !/^[\w.-]+$/.test(name) || name.length > limits.name_chars) {
      throw new Refused(`${path}: is no name of a header: letters, digits, \`-\`, \`_\` and \`.\``)
    }
    if (limits.reserved_headers.includes(name.toLowerCase()) || value === null || value === undefined) continue
    if (typeof value !== 'string' && typeof value !== 'number') throw new Refused(`${path}: must be a text`)
    const text = String(value)
    if (text.length > limits.header_chars || /[^\t\x20-\x7e]/.test(text)) {
      throw new Refused(`${path}: must be printable ASCII, at most ${limits.header_chars} characters`)
    }
    found.set(name.toLowerCase(), text)
  }
  if (found.size > limits.headers) throw new Refused(`$.headers: has more than ${limits.headers} headers`)
  if ([...found].flat().join('').length > limits.headers_bytes) {
    throw new Refused(`$.headers: has more than ${limits.headers_bytes} characters`)
  }
  return Object.fromEntries(found)
}

/** Returns a body as JSON and attachments. Bytes become the attachment `payload`, and are sent unchanged. */
function payloadOf(body, headers, limits) {
  // Such a text is JSON already. As data, it would reach the caller in quotation marks.
  const isRaw = isBytes(body) || (typeof body === 'string' && /json/i.test(headers['content-type'] ?? ''))
  const data = Buffer.from(isRaw ? 'null' : encode(body))
  const attachments = isRaw ? [['payload', Buffer.from(body)]] : []
  const size = attachments.reduce((sum, [, content]) => sum + content.length, data.length)
  if (size > limits.result_bytes) {
    throw new Refused(`the result has ${number(size)} bytes, at most ${number(limits.result_bytes)} are allowed`)
  }
  return [data, attachments]
}

/** Returns each setting as JSON text, to find out later which ones a run has changed. */
function textsOf(settings) {
  const present = Object.entries(settings).filter(([, value]) => value !== undefined)
  return new Map(present.map(([name, value]) => [name, encode(value, `setting ${name}`, 'PYTHON_SETTINGS')]))
}

/** Returns the settings that a run has written, and the names of those that it has removed. */
function changesOf(settings, before, secrets, limits) {
  const after = textsOf(settings)
  const written = [...after].filter(([name, text]) => text !== before.get(name))
  const changed = Object.fromEntries(written.map(([name, text]) => [name, JSON.parse(text)]))
  const removed = [...before.keys()].filter((name) => !after.has(name))
  const secret = secrets.find((name) => after.get(name) !== before.get(name))
  if (secret !== undefined) {
    const message = `setting ${secret}: is a secret, and runs cannot change secrets: what they write is not encrypted`
    throw new Refused(message, 'PYTHON_SETTINGS')
  }
  const [size, most] = [Buffer.byteLength(JSON.stringify([changed, removed])), limits.settings_bytes]
  if (size > most) {
    const message = `the run has written settings of ${number(size)} bytes, at most ${number(most)} are allowed`
    throw new Refused(message, 'PYTHON_SETTINGS')
  }
  return { changed, removed }
}

/** Returns a value as JSON. Refuses what `JSON.stringify` would lose without a word, and names its place after `root`. */
function encode(value, root = '$', code = 'PYTHON_RESULT') {
  // The objects around the present value, each with its key.
  const around = []
  return JSON.stringify(value ?? null, function (key, part) {
    while (around.length > 0 && around.at(-1).part !== this) around.pop()
    around.push({ key: Array.isArray(this) ? Number(key) : key, part })
    // `toJSON` has already turned an invalid Date into null.
    const isInvalidDate = part === null && this[key] instanceof Date
    const flaw = isInvalidDate ? 'an invalid Date is no JSON' : (flawOf(key) ?? flawOf(part) ?? flawOfNesting(around))
    if (flaw === undefined) return part
    throw new Refused(`${around.slice(1).reduce((path, { key }) => member(path, key), root)}: ${flaw}`, code)
  })
}

/** Returns why a value, without its content, is no JSON. */
function flawOf(value) {
  switch (typeof value) {
    case 'number':
      return Number.isFinite(value) ? undefined : `${value} is no JSON`
    case 'string':
      return value.isWellFormed() ? undefined : 'the text contains a lone surrogate, which UTF-8 does not allow'
    case 'bigint':
    case 'function':
    case 'symbol':
      return `a ${typeof value} is no JSON`
    case 'object': {
      // Such as `Map`, `Promise` and `Error`, whose content is in no property
      const kind = Object.prototype.toString.call(value).slice('[object '.length, -1)
      if (kind === 'Object') return flawOfInstance(value)
      if (kind === 'Array' || kind === 'Null') return undefined
      return `${/^[AEIO]/.test(kind) ? 'an' : 'a'} ${kind} is no JSON`
    }
  }
}

/** Rejects an instance that JSON would turn into `{}`. Unlike the SDK, accepts an instance that has public data. */
function flawOfInstance(value) {
  // No comparison with `Object.prototype`: each context of `node:vm` has its own.
  const prototype = Object.getPrototypeOf(value)
  if (!prototype || !Object.getPrototypeOf(prototype) || Object.keys(value).length > 0) return undefined
  const advice = 'convert it to a plain object, or give the class a method `toJSON`'
  return `an instance of ${value.constructor?.name || 'a class'} has no public data, so its JSON would be empty: ${advice}`
}

function flawOfNesting(around) {
  const { part } = around.at(-1)
  if (typeof part !== 'object' || part === null) return undefined
  if (around.findIndex((outer) => outer.part === part) < around.length - 1) return 'contains itself'
  // The host reads 128 levels, and its frames need some.
  return around.length > 120 ? 'is nested too deeply' : undefined
}

function member(path, key) {
  if (typeof key === 'number') return `${path}[${key}]`
  return /^[\w-]{1,100}$/.test(key) ? `${path}.${key}` : `${path}[${JSON.stringify(String(key).slice(0, 100))}]`
}
