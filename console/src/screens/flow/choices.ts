// The list of *Add node*: things that people want to do, with the words by which they look for them.

import type { ServedFunction } from '../../api/generated/tidemill/v1/worker_pb'
import { APPROVAL, type NewNode } from '../../lib/document/graph-edit'
import { UNFINISHED, writeFilter } from '../../lib/expression/rules'

export interface Choice {
  title: string
  /** One line below the title. */
  does: string
  /** Further words that find it. */
  words: string
  /** The function, such as `sql.query`. Only the plain form of a function has it. */
  name?: string
  /** The new node, or the place to go to instead. */
  result: NewNode | 'condition' | 'schedule' | 'settings'
  hasNoWorker?: boolean
}

export function nodeOf(name: string, more: Partial<NewNode> = {}): NewNode {
  const dot = name.lastIndexOf('.')
  return { componentId: name.slice(0, dot), function: name.slice(dot + 1) || 'run', ...more }
}

function plain(name: string, title: string, does: string, words: string, more?: Partial<NewNode>): Choice {
  return { name, title, does, words, result: nodeOf(name, more) }
}
function preset(name: string, title: string, does: string, words: string, more: Partial<NewNode>): Choice {
  return { title, does, words, result: nodeOf(name, more) }
}

const TRANSFORM = 'transform.jsonata'
const SQL = 'postgres postgresql mysql mariadb db'
const FILES = 'sftp ftp s3 bucket azure folder'
const TABLES = 'xlsx spreadsheet sheet'
const PATH = '{% path %}'
const WHOLE = '{% $ %}'
const COPY = { fields: { path: PATH, to: { path: 'done/{% name %}' } } }

const CODE = 'python.workflow'
const JAVASCRIPT = 'export default async function (request) {\n  return { hello: request.name ?? "world" }\n}\n'
const PYTHON = 'def workflow(request):\n    return {"hello": request.get("name", "world")}\n'

const BUILT_IN: Choice[] = [
  plain('http.request', 'HTTP request', 'Call an API', 'get post put patch delete fetch rest url curl send', {}),
  preset(TRANSFORM, 'Filter', 'Keep only the items that meet a condition', 'where if', {
    id: 'filter',
    fields: { expression: writeFilter('', UNFINISHED), items: true },
  }),
  preset(TRANSFORM, 'Split a list', 'Run the next nodes for each item', 'out loop over items array iterate', {
    id: 'split',
    fields: { expression: '$', items: true },
  }),
  { title: 'If', does: 'Go on only if a condition holds', words: 'else switch branch router', result: 'condition' },
  preset(TRANSFORM, 'Set fields', 'Build a new message from fields', 'edit map rename', {
    id: 'set',
    fields: { expression: '{}' },
  }),
  plain(TRANSFORM, 'Expression', 'Change a message with JSONata', 'code function sort', {
    fields: { expression: '$' },
  }),
  preset(TRANSFORM, 'Merge', 'Wait for all messages, and go on with one list', 'join aggregate collect combine', {
    id: 'merge',
    join: 'all',
    fields: { expression: '$' },
  }),
  plain('mail.send', 'Send a mail', 'By your mail server', 'email e-mail smtp gmail outlook', {
    id: 'mail',
    fields: { to: '{% mail %}', subject: 'Hello', text: 'Hello' },
  }),
  plain('subflow.run', 'Call a flow', 'Run another flow, and return its result', 'execute workflow'),
  preset('subflow.run', 'Loop over a flow', 'Call a flow for each item or batch', 'items batches', {
    id: 'loop',
    fields: { each: '{% items %}' },
  }),
  plain('wait.delay', 'Wait', 'Continue later', 'sleep pause', { fields: { duration: '1m' } }),
  plain('wait.message', 'Ask somebody', 'Wait for an approval, a form or a callback', 'human', { waitFor: APPROVAL }),
  preset('wait.message', 'Wait for a signal', 'From another flow or system', 'event', { waitFor: { signal: 'done' } }),
  plain('signal.send', 'Send a signal', 'To a flow that waits for it', 'event', { fields: { flow: '', name: 'done' } }),
  plain('sql.query', 'Read from a database', 'Select rows', SQL, { fields: { sql: 'SELECT 1' } }),
  plain('sql.write', 'Write to a database', 'Insert or update rows', `${SQL} upsert`, {
    fields: { table: 'my_table', rows: WHOLE },
  }),
  plain('sql.execute', 'Run a statement', 'In a database', SQL, { fields: { sql: 'SELECT 1' } }),
  plain('file.list', 'List files', 'All, or only new ones', `${FILES} watch`, { fields: { path: '*' } }),
  plain('file.read', 'Read a file', 'As an attachment, a text or JSON', `${FILES} download`, {
    fields: { path: PATH },
  }),
  plain('file.write', 'Write a file', 'From the message', `${FILES} upload`, {
    fields: { path: 'out.json', json: WHOLE },
  }),
  plain('file.copy', 'Copy a file', 'Also to another connection', FILES, COPY),
  plain('file.move', 'Move a file', 'Or rename it', FILES, COPY),
  plain('file.delete', 'Delete a file', 'For good', FILES, { fields: { path: PATH } }),
  plain('table.read', 'Read CSV or Excel', 'Turn a file into rows', TABLES),
  plain('table.write', 'Write CSV or Excel', 'Turn rows into a file', TABLES, {
    fields: { rows: WHOLE, format: 'csv' },
  }),
  preset(CODE, 'JavaScript', 'Run your own code, also TypeScript', 'js ts node script function', {
    id: 'javascript',
    fields: { file: 'code.js', source: JAVASCRIPT },
  }),
  preset(CODE, 'Python', 'Run your own code', 'script function', {
    id: 'python',
    fields: { file: 'code.py', source: PYTHON },
  }),
  plain('respond.reply', 'Answer the webhook', 'With a status and a body', 'response'),
  plain('log.write', 'Log', 'Write a line to the server log', 'print debug', { fields: { message: 'done' } }),
  {
    title: 'Schedule',
    does: 'Start this flow at set times',
    words: 'trigger cron every hourly daily interval timer',
    result: 'schedule',
  },
  { title: 'Webhook', does: 'Start this flow by a request: see its settings', words: 'trigger', result: 'settings' },
  {
    title: 'Alert',
    does: 'Be told when this flow fails: see its settings',
    words: 'error trigger notify',
    result: 'settings',
  },
]

/** Returns the choices in which each typed word begins a word. Those with it in their title come first. */
export function findChoices(wanted: string, functions: ServedFunction[]): Choice[] {
  const served = functions.flatMap(({ component, function: action, builtIn, workers }): Choice[] => {
    const name = `${component}.${action}`
    if (name === CODE || BUILT_IN.some((each) => each.name === name)) return []
    return [{ title: name, does: '', words: '', result: nodeOf(name), hasNoWorker: !builtIn && workers === 0 }]
  })
  const wordsOf = (text: string) =>
    text
      .toLowerCase()
      .split(/[\s.,:]+/)
      .filter(Boolean)
  const typed = wordsOf(wanted)
  const has = (text: string) => typed.every((word) => wordsOf(text).some((each) => each.startsWith(word)))
  const own = BUILT_IN.filter(({ title, does, words, name }) => has(`${title} ${does} ${words} ${name ?? ''}`))
  const found = [...own, ...served.filter(({ title }) => typed.every((word) => title.toLowerCase().includes(word)))]
  const rank = ({ title, name }: Choice) => (name === wanted.trim() ? 0 : has(title) ? 1 : 2)
  return found
    .toSorted((one, other) => rank(one) - rank(other))
    .map((each) => {
      // A cluster runs code only if its operator has switched that on.
      if (typeof each.result !== 'string' && each.result.componentId === 'python')
        return {
          ...each,
          hasNoWorker: !functions.some(({ component, workers }) => component === 'python' && workers > 0),
        }
      const method = typed.find((word) => /^(post|put|patch)$/.test(word))?.toUpperCase()
      if (each.name !== 'http.request' || !method) return each
      return { ...each, result: nodeOf(each.name, { id: method.toLowerCase(), fields: { method, body: WHOLE } }) }
    })
}
