// Describes the functions that the server runs itself.

/** The field that a node shows on the graph, by its component. */
const MAIN_FIELDS = new Map([
  ['signal', ['name']],
  ['sql', ['sql', 'table']],
  ['file', ['path']],
  ['table', ['path', 'format']],
  ['mail', ['to']],
  ['python', ['file']],
])

/** Returns the values that tell most about a node. */
export function mainValues(component: string, fields: Record<string, unknown>, connection: unknown): unknown[] {
  if (component === 'transform') return fields.items === true ? [fields.expression] : []
  if (component === 'http') {
    const address = String(fields.url ?? `${connection ?? ''}${fields.path ?? ''}`).replace(/^https?:\/\//, '')
    return address ? [`${fields.method ?? 'GET'} ${address}`] : []
  }
  const main = MAIN_FIELDS.get(component)?.find((name) => name in fields)
  return main ? [fields[main]].flat() : []
}

/** The schemes of `baseUrl` that each component reaches. */
const FILES = ['s3', 'azure', 'gs', 'sftp', 'file']
const SCHEMES = new Map([
  ['http', ['https', 'http']],
  ['sql', ['postgres', 'postgresql', 'mysql', 'mariadb']],
  ['file', FILES],
  ['table', FILES],
  ['mail', ['smtp', 'smtps']],
])

export const schemeOf = (url: string) => /^(\w+):\/\//.exec(url.trim())?.[1].toLowerCase() ?? ''

/** Returns whether a component can use a connection with this `baseUrl`. Workers can use all connections. */
export function reaches(component: string, url: string): boolean {
  return SCHEMES.get(component)?.includes(schemeOf(url)) ?? true
}

/** Returns whether a `baseUrl` has another protocol than HTTP. */
export function isOtherProtocol(url: string): boolean {
  return schemeOf(url) !== '' && !reaches('http', url)
}
