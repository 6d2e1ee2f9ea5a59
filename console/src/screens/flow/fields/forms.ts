// The forms of the built-in functions. `crates/flow/src/connector/functions.rs` has the fields of the connectors.

export interface FormField {
  /** Place in the node's `fields`, such as `new/from`. It is shown only while the object around it exists. */
  path: string
  label: string
  /**
   * `template` and `long` may contain `{% … %}`, and `plain`, `code` and `source` may not. `mapped` is one expression in
   * braces, and `expression` one without. `names` is a list with commas, and `pairs` an object.
   */
  kind: Kind
  hint?: string
  /** For a choice: values with their labels. An empty value leaves the field out. */
  options?: Record<string, string>
  /** For a flag: the value when it is ticked. `true` by default. */
  on?: unknown
  /** Few people need it, so it is folded away. */
  isRare?: boolean
}
type Kind =
  | 'template'
  | 'long'
  | 'plain'
  | 'code'
  | 'source'
  | 'mapped'
  | 'expression'
  | 'number'
  | 'names'
  | 'pairs'
  | 'json'
  | 'choice'
  | 'flag'

function field(path: string, label: string, kind: Kind, hint?: string, more?: Partial<FormField>): FormField {
  return { path, label, kind, hint, ...more }
}
const choice = (path: string, label: string, options: Record<string, string>) => ({
  ...field(path, label, 'choice'),
  options,
})
const flag = (path: string, label: string, on?: unknown) => ({ ...field(path, label, 'flag'), on })
const rare = (...fields: FormField[]) => fields.map((each) => ({ ...each, isRare: true }))

const ANSWER = rare(
  field('output', 'Output', 'mapped', 'By default, the answer: $response.body'),
  field('failWhen', 'Fail when', 'mapped', 'Such as $response.body.ok = false'),
)
const REPEATS = flag('idempotent', 'A repetition does no harm')
const SQL = field('sql', 'Statement', 'code', 'Write :name for a parameter.')
const PARAMETERS = field('parameters', 'Parameters', 'pairs')
const DECIMALS = choice('decimals', 'Decimals arrive', { '': 'as numbers', text: 'as texts' })
const ROWS = field('rows', 'Rows', 'mapped', '$ is the whole message')
const FROM = choice('new/from', 'The first execution gets', { start: 'all that exists', now: 'nothing' })
const PATH = field('path', 'Path', 'template', 'Below the address of the connection')
const OVERWRITE = flag('overwrite', 'Replace a file that exists')
const ONCE = flag('idempotent', 'Never repeat it: others collect or replace these files', false)
const UNCHANGED = field('ifUnchanged', 'Only this version', 'template', 'The version that list or read has returned')
const CHARSET = field('charset', 'Character set', 'template', 'Such as windows-1252. By default, utf-8.')
const ATTACHMENT = field('attachment', 'Name of the attachment', 'template')
const TARGET = [
  field('to/path', 'New path', 'template'),
  OVERWRITE,
  ONCE,
  ...rare(field('to/connection', 'Connection of the new path', 'plain', 'By default, that of the node')),
  ...ANSWER,
]
const FORMATS = { csv: 'CSV', xlsx: 'Excel', jsonl: 'Lines of JSON' }
const TABLE = rare(
  field('delimiter', 'Delimiter', 'template'),
  choice('decimal', 'Decimal sign', { '': 'by default', '.': 'point', ',': 'comma' }),
  CHARSET,
  field('sheet', 'Sheet', 'template'),
  ATTACHMENT,
)

/** `HttpFields` has the request itself, and `TransformFields` the expression. */
export const FORMS: Record<string, FormField[]> = {
  'http.request': [
    flag('pages', 'Get all pages', { next: '{% $response.body.next %}' }),
    field('pages/next', 'Next page', 'mapped', 'Its address, or nothing after the last one'),
    field('pages/items', 'Items of a page', 'mapped', 'Such as $response.body.orders'),
    field('pages/max', 'Pages at most', 'number', 'By default, 100'),
    ...ANSWER,
    ...rare(REPEATS, flag('wait', 'Continue without waiting for the answer', false)),
  ],
  'transform.jsonata': [],
  'python.workflow': [
    field('file', 'File', 'plain', 'Its ending decides about the language: .py, .js or .ts'),
    field('source', 'Code', 'source', 'The next “tidemill code push” replaces it.'),
    field('timeMs', 'Time limit of a run in ms', 'number', 'By default, 60000'),
    field('memoryMib', 'Memory in MiB', 'number', 'By default, 512'),
    field('python', 'Versions of Python', 'plain', 'Such as >=3.11'),
    ...rare(field('requirements', 'Locked packages', 'source', '“tidemill code push” writes them.')),
  ],
  'wait.message': [],
  'wait.delay': [
    field('duration', 'Duration', 'plain', 'Such as 30s, 5m or 2d'),
    field('until', 'Or until', 'expression', 'A time, or an expression that gives one'),
  ],
  'log.write': [field('message', 'Text', 'plain', 'Written to the server log')],
  'respond.reply': [
    field('status', 'Status', 'number', '200 to 599'),
    field('body', 'Body', 'json', 'By default, the data of the message'),
    field('headers', 'Headers', 'pairs'),
    field('expression', 'Expression', 'expression', 'Gives status, headers and body'),
  ],
  'signal.send': [
    field('flow', 'Flow that waits', 'plain'),
    field('name', 'Name of the signal', 'plain'),
    field('key', 'Key', 'template', 'Tells which execution gets it, such as the number of an order'),
    field('data', 'Data', 'mapped', 'By default, the message'),
    ...rare(field('keep', 'Keep it for', 'plain', 'If no step waits yet. By default, 1h.')),
  ],
  'sql.query': [
    SQL,
    PARAMETERS,
    flag('items', 'Send a message for each row'),
    flag('new', 'Only rows that are new since the last execution', { by: ['id'], from: 'start' }),
    field('new/by', 'Columns that put the rows in order', 'names', 'Such as changed_at, id'),
    FROM,
    field('new/lag', 'Stay behind by', 'plain', 'For a column of times: longer than any transaction, such as 1m'),
    field('new/zone', 'Time zone of that column', 'plain'),
    ...rare(DECIMALS),
    ...ANSWER,
  ],
  'sql.write': [
    field('table', 'Table', 'plain'),
    ROWS,
    field('key', 'Key columns', 'names', 'With them, rows that exist are updated.'),
    field('version', 'Version column', 'plain', 'Such as changed_at. An older row does not replace a newer one.'),
    ...rare(REPEATS),
    ...ANSWER,
  ],
  'sql.execute': [SQL, PARAMETERS, ...rare({ ...ROWS, label: 'Run once for each of' }, DECIMALS, REPEATS), ...ANSWER],
  'file.list': [
    field('path', 'Pattern', 'template', 'Such as in/*.csv'),
    flag('items', 'Send a message for each file'),
    flag('new', 'Only files that are new since the last execution', { from: 'start' }),
    FROM,
    field('new/still', 'Unchanged for', 'plain', 'Longer than any pause of an upload, such as 30s'),
    ...ANSWER,
  ],
  'file.read': [
    PATH,
    UNCHANGED,
    choice('as', 'Read it as', { '': 'attachment', text: 'text', json: 'JSON' }),
    ...rare(CHARSET),
    ...ANSWER,
  ],
  'file.write': [
    PATH,
    field('json', 'Content as JSON', 'mapped', '$ is the whole message'),
    field('text', 'Or as text', 'long'),
    field('attachment', 'Or an attachment', 'template', "With all three empty, the message's only attachment"),
    OVERWRITE,
    ONCE,
    ...ANSWER,
  ],
  'file.copy': [PATH, UNCHANGED, ...TARGET],
  'file.move': [PATH, UNCHANGED, ...TARGET],
  'file.delete': [PATH, UNCHANGED, ONCE, ...ANSWER],
  'table.read': [
    { ...PATH, hint: 'Without a connection and a path, the attachment of the message' },
    UNCHANGED,
    choice('format', 'Format', { '': 'by the name of the file', ...FORMATS }),
    flag('items', 'Send a message for each row'),
    field('columns', 'Types of columns: text, number, boolean or date', 'pairs'),
    ...rare(flag('header', 'The first row has no names', false), field('skip', 'Lines to skip', 'number')),
    ...TABLE,
    ...ANSWER,
  ],
  'table.write': [
    ROWS,
    choice('format', 'Format', FORMATS),
    field('columns', 'Columns', 'names', 'By default, all fields of the rows'),
    ...rare(flag('forExcel', 'People open the CSV in Excel')),
    ...TABLE,
    ...ANSWER,
  ],
  'mail.send': [
    field('to', 'To', 'names'),
    field('subject', 'Subject', 'template'),
    field('text', 'Text', 'long'),
    field('attachments', 'Attachments', 'names', 'Their names in the message, such as payload'),
    ...rare(
      field('from', 'From', 'template', 'By default, the sender of the connection'),
      field('cc', 'Cc', 'names'),
      field('bcc', 'Bcc', 'names'),
      field('replyTo', 'Reply to', 'names'),
      field('html', 'HTML', 'long'),
      REPEATS,
    ),
    ...ANSWER,
  ],
}

/** The fields with the body of a request. It has at most one of them. */
export const BODIES = ['body', 'form', 'multipart', 'xml', 'attachment']
export const REQUEST = ['method', 'url', 'path', 'query', 'headers', ...BODIES]

/** Splits a list at its commas, but not at those in quotes or expressions. */
export function namesOf(text: string): string[] {
  return (text.match(/(?:\{%[^]*?%\}|"[^"]*"|[^,])+/g) ?? []).map((name) => name.trim()).filter(Boolean)
}
