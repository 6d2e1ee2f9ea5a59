// A connection as its form has it: texts, which the person changes, and secrets, which nobody can read again.

import type { MessageInitShape } from '@bufbuild/protobuf'
import type { Connection, ConnectionAuth, ConnectionSchema } from '../../api/generated/tidemill/v1/connection_pb'
import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
import { fieldsOf } from './auth'
import { SCHEMES, schemeFor } from './schemes'

export interface ConnectionForm {
  name: string
  description: string
  baseUrl: string
  /** Name of the agent that sends the requests. Empty if the nodes do. */
  agent: string
  type: string
  grant: string
  /** Fields of `auth` that are no secrets, by name. */
  texts: Record<string, string>
  /** New secrets by their path, such as `auth.token`. A stored secret that is not here stays. */
  secrets: Record<string, string>
  headers: Record<string, string>
  /** Further parameters for the provider of OAuth. */
  parameters: Record<string, string>
  login: { path: string; usernameField: string; passwordField: string; form: boolean; token: string }
  testPath: string
  /** Texts in PEM format. */
  ca: string
  certificate: string
  proxy: string
  /** With spaces between them. */
  networks: string
  rateRequests: string
  ratePer: string
  idempotencyHeader: string
  idempotencyTime: string
  /** With spaces between them. */
  expiredStatus: string
  idempotencyTable: string
  maxConnections: string
  endpoint: string
  hostKey: string
  from: string
  /** `tls.disabled` */
  plain: boolean
  disabled: boolean
  /** Stored settings that have no field in the form. Those of `auth` stay as long as its type and its grant do. */
  kept: { testMethod: string; type: string; grant: string; username: string; name: string }
}

const LOGIN = { path: '', usernameField: '', passwordField: '', form: false, token: '' }

export const EMPTY: ConnectionForm = {
  name: '',
  description: '',
  baseUrl: 'https://',
  agent: '',
  type: 'token',
  grant: 'authorizationCode',
  texts: { prefix: 'Bearer' },
  secrets: {},
  headers: {},
  parameters: {},
  login: LOGIN,
  testPath: '',
  ca: '',
  certificate: '',
  proxy: '',
  networks: '',
  rateRequests: '',
  ratePer: '1s',
  idempotencyHeader: '',
  idempotencyTime: '',
  expiredStatus: '',
  idempotencyTable: '',
  maxConnections: '',
  endpoint: '',
  hostKey: '',
  from: '',
  plain: false,
  disabled: false,
  kept: { testMethod: '', type: '', grant: '', username: '', name: '' },
}

/** Returns the connection in a resource. */
export function connectionOf(resource: Resource | undefined): Connection | undefined {
  return resource?.spec.case === 'connection' ? resource.spec.value : undefined
}

const TEXTS = [
  ...['username', 'in', 'name', 'authorizationUrl', 'tokenUrl', 'clientId', 'clientAuth'],
  ...['accessKeyId', 'region', 'service'],
] as (keyof ConnectionAuth)[]

/** Returns the form of a stored connection. */
export function formOf(resource: Resource): ConnectionForm {
  const connection = connectionOf(resource)
  if (!connection) return { ...EMPTY, name: resource.name }
  const { auth, tls, test, rateLimit } = connection
  const login = auth?.login
  const texts: Record<string, string> = { prefix: auth?.prefix ?? 'Bearer', scopes: auth?.scopes.join(' ') ?? '' }
  for (const name of TEXTS) texts[name] = String(auth?.[name] ?? '')
  return {
    name: resource.name,
    description: connection.description,
    baseUrl: connection.baseUrl,
    agent: connection.agent,
    type: auth?.type || 'none',
    grant: auth?.grant || EMPTY.grant,
    texts,
    secrets: {},
    headers: { ...connection.headers },
    parameters: { ...auth?.parameters },
    login: {
      path: login?.path ?? '',
      usernameField: login?.usernameField ?? '',
      passwordField: login?.passwordField ?? '',
      form: login?.form ?? false,
      token: login?.token ?? '',
    },
    testPath: test?.path ?? '',
    ca: tls?.ca ?? '',
    certificate: tls?.certificate ?? '',
    proxy: connection.proxy,
    networks: connection.networks.join(' '),
    rateRequests: rateLimit ? String(rateLimit.requests) : '',
    ratePer: rateLimit?.per || '1s',
    idempotencyHeader: connection.idempotencyHeader,
    idempotencyTime: connection.idempotencyTime,
    expiredStatus: connection.expiredStatus.join(' '),
    idempotencyTable: connection.idempotencyTable,
    maxConnections: String(connection.maxConnections || ''),
    endpoint: connection.endpoint,
    hostKey: connection.hostKey,
    from: connection.from,
    plain: tls?.disabled ?? false,
    disabled: connection.disabled,
    kept: {
      testMethod: test?.method ?? '',
      type: auth?.type ?? '',
      grant: auth?.grant ?? '',
      username: auth?.username ?? '',
      name: auth?.name ?? '',
    },
  }
}

const words = (text: string) => text.split(/[\s,]+/).filter(Boolean)
/** A comma without a space stays in its scope, because Shopify and Slack want their lists like this. */
const scopes = (text: string) => text.split(/,?\s+/).filter(Boolean)

function keptAuth({ type, grant, kept }: ConnectionForm): { username?: string; name?: string } {
  const isSame = type === kept.type && (type !== 'oauth2' || grant === kept.grant)
  return isSame ? { username: kept.username, name: kept.name } : {}
}

/** Returns the form with empty values for the settings that its kind of connection does not have. */
function pruned(form: ConnectionForm): ConnectionForm {
  const { options } = schemeFor(form.baseUrl)
  const foreign = SCHEMES.flatMap((scheme) => scheme.options).filter((name) => name in EMPTY && !options.includes(name))
  return {
    ...form,
    ...Object.fromEntries(foreign.map((name) => [name, EMPTY[name as keyof ConnectionForm]])),
    ...(!options.includes('tls') && { ca: '', certificate: '' }),
    ...(!options.includes('headers') && { testPath: '' }),
    // The agent decides which addresses it reaches.
    ...(form.agent !== '' && { networks: '' }),
  }
}

/** Returns the connection for `ApplyResource`, without the fields of other kinds and other types of authentication. */
export function connectionFrom(typed: ConnectionForm): MessageInitShape<typeof ConnectionSchema> {
  const form = pruned(typed)
  const auth: Record<string, unknown> = { type: form.type, ...keptAuth(form) }
  for (const { name, isSecret } of fieldsOf(form.type, form.grant, form.baseUrl)) {
    if (isSecret) auth[name] = form.secrets[`auth.${name}`]
    else if (name === 'scopes') auth.scopes = scopes(form.texts.scopes ?? '')
    else auth[name] = form.texts[name] ?? ''
  }
  // `Bearer` is what the server takes for no prefix.
  if (auth.prefix === 'Bearer') delete auth.prefix
  if (form.type === 'oauth2') Object.assign(auth, { grant: form.grant, parameters: form.parameters })
  if (form.type === 'session') auth.login = form.login
  const tls = {
    ca: form.ca,
    certificate: form.certificate,
    key: form.secrets['tls.key'],
    disabled: form.plain || undefined,
  }
  return {
    description: form.description,
    baseUrl: form.baseUrl.trim(),
    agent: form.agent,
    auth,
    headers: form.headers,
    tls: tls.ca || tls.certificate || tls.key || tls.disabled ? tls : undefined,
    networks: words(form.networks),
    rateLimit: form.rateRequests ? { requests: Number(form.rateRequests) || 0, per: form.ratePer } : undefined,
    idempotencyHeader: form.idempotencyHeader,
    idempotencyTime: form.idempotencyHeader ? form.idempotencyTime : '',
    expiredStatus: words(form.expiredStatus).map((status) => Number(status) || 0),
    test: form.testPath || form.kept.testMethod ? { path: form.testPath, method: form.kept.testMethod } : undefined,
    proxy: form.proxy,
    idempotencyTable: form.idempotencyTable,
    maxConnections: Number(form.maxConnections) || 0,
    endpoint: form.endpoint.trim(),
    hostKey: form.hostKey.trim(),
    from: form.from,
    disabled: form.disabled,
  }
}

/**
 * Returns whether secrets are now sent in another way, or to another address. Stored secrets must be given again then:
 * otherwise, everybody who may change a connection could send them to a server of their own.
 */
export function isMoved(form: ConnectionForm, stored: ConnectionForm): boolean {
  const sending = (one: ConnectionForm) => {
    const { auth, tls, baseUrl, proxy, agent, endpoint, hostKey } = connectionFrom({ ...one, secrets: {} })
    return JSON.stringify([auth, tls, baseUrl, proxy, agent, endpoint, hostKey])
  }
  return sending(form) !== sending(stored)
}

export const HIDDEN = '••••••'

/** Returns what a request of a flow looks like, line by line. It never contains a secret. */
export function requestLines(form: ConnectionForm): string[] {
  const { baseUrl, type, texts, login, headers, testPath } = form
  const header = keptAuth(form).name?.toLowerCase()
  const key = `${encodeURIComponent(texts.name || 'key')}=${HIDDEN}`
  const isQuery = type === 'apiKey' && texts.in === 'query'
  const address = `${baseUrl.trim().replace(/\/$/, '')}${testPath || '/…'}`
  const prefix = (texts.prefix ?? 'Bearer').trim()
  const token = `authorization: ${prefix ? `${prefix} ` : ''}${HIDDEN}`
  const own: Record<string, string[]> = {
    basic: [`authorization: Basic ${HIDDEN}`],
    token: [token],
    apiKey: isQuery ? [] : [`${(texts.name || 'key').toLowerCase()}: ${HIDDEN}`],
    oauth2: [header ? `${header}: ${HIDDEN}` : `authorization: Bearer ${HIDDEN}`],
    session: [login.token ? token : `cookie: ${HIDDEN}`],
    awsSigV4: [`authorization: AWS4-HMAC-SHA256 ${HIDDEN}`],
  }
  return [
    `GET ${address}${isQuery ? `?${key}` : ''}`,
    ...(own[type] ?? []),
    ...Object.entries(headers).map(([name, value]) => `${name.toLowerCase()}: ${value}`),
  ]
}
