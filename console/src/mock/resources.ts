// Connections, people, roles and tokens of the console without a server. Changes last until the page is loaded again.

import { type MessageInitShape, create } from '@bufbuild/protobuf'
import { timestampFromMs } from '@bufbuild/protobuf/wkt'
import { Code, ConnectError, type ServiceImpl } from '@connectrpc/connect'
import type { AccessService } from '../api/generated/tidemill/v1/access_pb'
import {
  type ConnectionSchema,
  type ConnectionService,
  ConnectionStatusSchema,
} from '../api/generated/tidemill/v1/connection_pb'
import type { CodeSettings } from '../api/generated/tidemill/v1/code_pb'
import { BadRequestSchema, ErrorInfoSchema } from '../api/generated/google/rpc/error_details_pb'
import { type Resource, ResourceSchema, type ResourceService } from '../api/generated/tidemill/v1/resource_pb'

const HOUR = 3_600_000
const SECRETS = ['password', 'token', 'key', 'clientSecret', 'refreshToken', 'secretAccessKey', 'sessionToken'] as const

const ROLES: [name: string, description: string, permissions: string][] = [
  [
    'admin',
    'Everything that the tenant can have',
    'flows.read flows.write flows.control executions.read executions.data executions.start executions.control webhooks.execute tasks.work connections.use connections.write logs.read logs.write cluster.read cluster.write access.read access.write tenants.read tenants.write cluster.backup',
  ],
  ['auditor', 'Reads the journal', 'logs.read'],
  [
    'developer',
    'Builds and runs flows',
    'flows.read flows.write flows.control executions.read executions.data executions.start executions.control connections.use',
  ],
  [
    'operator',
    'Runs flows, and mends executions',
    'flows.read flows.control executions.read executions.data executions.start executions.control',
  ],
  ['starter', 'Starts executions', 'executions.start webhooks.execute'],
  ['viewer', 'Sees flows and executions', 'flows.read executions.read'],
  ['worker', 'Runs steps', 'tasks.work'],
]

type Init = MessageInitShape<typeof ResourceSchema>
const stored = new Map<string, Resource>()

function put(resource: Init, changed: number): Resource {
  const created = create(ResourceSchema, { updatedBy: 'user:ada', updatedAt: timestampFromMs(changed), ...resource })
  stored.set(`${created.spec.case} ${created.name}`, created)
  return created
}

function connection(name: string, baseUrl: string, age: number, auth: object, more: object = {}): void {
  const value = { baseUrl, auth, ...more } as MessageInitShape<typeof ConnectionSchema>
  const sealed = SECRETS.filter((field) => field in auth).map((field) => `auth.${field}`)
  put({ name, revision: 3n, sealed, spec: { case: 'connection', value } }, Date.now() - age * HOUR)
  hideSecrets(name)
}

/** No answer contains a secret. */
function hideSecrets(name: string): void {
  const spec = stored.get(`connection ${name}`)?.spec
  if (spec?.case !== 'connection' || !spec.value.auth) return
  for (const field of SECRETS) spec.value.auth[field] = undefined
}

const test = { path: '/me' }
const ready = { state: 'ready', renewedAt: timestampFromMs(Date.now() - 700_000) }
connection(
  'CRM production',
  'https://api.crm.example/v2',
  500,
  { type: 'token', token: 'x' },
  { headers: { accept: 'application/json', 'x-tenant': 'acme-eu' }, test },
)
connection('CRM sandbox', 'https://sandbox.crm.example', 30, { type: 'token', token: 'x' })
connection('Invoices', 'https://erp.internal', 2000, { type: 'none' }, { disabled: true })
connection('Mail', 'https://mail.example/v3', 90, { type: 'apiKey', name: 'X-Api-Key', key: 'x' })
const shop = { grant: 'authorizationCode', authorizationUrl: 'https://shop.example/authorize', clientId: 'tidemill' }
connection(
  'Shop',
  'https://shop.example/rest',
  900,
  { type: 'oauth2', ...shop, tokenUrl: 'https://shop.example/token', clientSecret: 'x', scopes: ['orders.read'] },
  { status: ready, test },
)
connection(
  'Warehouse',
  'https://wms.internal:8443',
  20,
  { type: 'session', username: 'tidemill', password: 'x', login: { path: '/login' } },
  { status: { state: 'needsAuthorization', problem: 'the login was answered with 401' } },
)
const login = { type: 'basic', username: 'tidemill', password: 'x' }
connection('Office', 'smtp://mail.example:587', 40, login, { from: 'shop@mail.example' })
connection('Stock', 'postgres://db.internal/stock', 8, login, { idempotencyTable: 'steps', tls: { disabled: true } })
const pause = { until: timestampFromMs(Date.now() + 2 * HOUR), reason: 'maintenance' }
put({ name: 'Stock', revision: 1n, spec: { case: 'pause', value: pause } }, Date.now())
for (const [name, description, permissions] of ROLES) {
  put({ name, spec: { case: 'role', value: { description, permissions: permissions.split(' ') } } }, Date.now())
}
const month = Date.now() - 800 * HOUR
const releaser = { description: 'Publishes on Fridays', permissions: ['flows.read', 'flows.write'] }
put({ name: 'releaser', revision: 2n, spec: { case: 'role', value: releaser } }, month)
const PEOPLE = [
  ['ada', 'Ada Bauer', 'admin'],
  ['ben', 'Ben Cole', 'developer'],
  ['cem', 'Cem Demir', 'operator releaser'],
  ['dora', 'Dora Eng', 'viewer'],
]
for (const [name, displayName, roles] of PEOPLE) {
  const grants = roles.split(' ').map((role) => ({ role }))
  const identity = name === 'ben' ? { issuer: 'https://login.example', subject: '17', grants: [] } : undefined
  const value = { displayName, grants, identity, disabled: name === 'dora' }
  put({ name, revision: 1n, spec: { case: 'user', value } }, month)
}
const worker = { description: 'The workers of the CRM', grants: [{ role: 'worker' }] }
put({ name: 'crm-workers', revision: 1n, spec: { case: 'serviceAccount', value: worker } }, month)
const inDays = (days: number) => timestampFromMs(Date.now() + days * 24 * HOUR)
const TOKENS = [
  { name: 'crm-1', owner: { case: 'serviceAccount' as const, value: 'crm-workers' }, expiresAt: inDays(9) },
  { name: 'ada-laptop', owner: { case: 'user' as const, value: 'ada' }, expiresAt: inDays(60) },
]
for (const { name, ...value } of TOKENS) {
  const more = { lastFour: 'x7Qd', lastUsedAt: inDays(-0.01) }
  put({ name, revision: 1n, spec: { case: 'token', value: { ...value, ...more } } }, month)
}

const settings = { cursor: { value: '0', change: 2n }, region: { value: '"eu"', change: 3n }, token: { change: 4n } }
const sealed = ['settings.token.secret']
put({ name: 'signup', revision: 2n, sealed, spec: { case: 'code', value: { settings, changes: 4n } } }, month)

/** Removes the secrets from settings. Returns the fields that have one, also those whose stored secret stays. */
function sealSettings({ settings }: CodeSettings, stored: string[]): string[] {
  return Object.entries(settings).flatMap(([name, setting]) => {
    const field = `settings.${name}.secret`
    const hasSecret = setting.secret !== undefined || (setting.value === '' && stored.includes(field))
    setting.secret = undefined
    return hasSecret ? [field] : []
  })
}

/** Returns the name of a kind as the generated code has it. */
function caseOf(kind: string): string {
  return kind === 'service_account' ? 'serviceAccount' : kind
}

export const resourceService: Partial<ServiceImpl<typeof ResourceService>> = {
  listResources({ kind }) {
    const found = [...stored.values()].filter(({ spec }) => spec.case === caseOf(kind))
    return { resources: found.sort((a, b) => (a.name < b.name ? -1 : 1)) }
  },
  getResource({ kind, name }) {
    const resource = stored.get(`${caseOf(kind)} ${name}`)
    if (!resource) throw new ConnectError(`there is no ${kind} ${name}`, Code.NotFound)
    return { resource }
  },
  applyResource({ resource, createOnly }) {
    if (!resource) throw new ConnectError('a resource is missing', Code.InvalidArgument)
    const before = stored.get(`${resource.spec.case} ${resource.name}`)
    if (resource.name === '') throw invalid('/name', 'is missing')
    if (before && createOnly) throw new ConnectError(`the name ${resource.name} is in use`, Code.FailedPrecondition)
    let sealed = before?.sealed ?? []
    if (resource.spec.case === 'connection') {
      const { auth, baseUrl, disabled } = resource.spec.value
      if (!/^\w+:\/\/./.test(baseUrl)) throw invalid('/connection/baseUrl', 'must begin with https:// and a host')
      const given = SECRETS.filter((field) => auth?.[field]).map((field) => `auth.${field}`)
      sealed = disabled ? [] : [...new Set([...sealed, ...given])]
      if (auth?.type === 'token' && !disabled && !sealed.includes('auth.token')) {
        throw invalid('/connection/auth/token', 'is missing: this connection cannot work without it')
      }
      if (before?.spec.case === 'connection') resource.spec.value.status = before.spec.value.status
    }
    if (resource.spec.case === 'user' && before?.spec.case === 'user') {
      const [asked, { identity, grants }] = [resource.spec.value, before.spec.value]
      if (identity && asked.grants.length > grants.length && asked.identity?.subject !== identity.subject) {
        throw invalid('/user/identity', 'must name the person')
      }
      asked.identity = identity
    }
    if (resource.spec.case === 'code') sealed = sealSettings(resource.spec.value, sealed)
    const next = put({ ...resource, sealed, revision: (before?.revision ?? 0n) + 1n }, Date.now())
    hideSecrets(resource.name)
    return { resource: next, created: !before, changed: true }
  },
  deleteResource: ({ kind, name }) => ({ changed: stored.delete(`${caseOf(kind)} ${name}`) }),
}

export const connectionService: Partial<ServiceImpl<typeof ConnectionService>> = {
  async testConnection({ name }) {
    await new Promise((resolve) => setTimeout(resolve, 300))
    const checks = ['name', 'address', 'tls', 'authentication'].map((check) => ({ name: check, ok: true, detail: '' }))
    if (name === 'Warehouse') {
      return { checks: [...checks.slice(0, 3), { ...checks[3], ok: false, detail: 'the server answered 401' }] }
    }
    return { checks: [...checks, { name: 'status', ok: true, detail: 'the server answered 200 after 184 ms' }] }
  },
  authorizeConnection({ name }) {
    const found = stored.get(`connection ${name}`)
    if (found?.spec.case === 'connection') {
      found.spec.value.status = create(ConnectionStatusSchema, { ...ready, renewedAt: timestampFromMs(Date.now()) })
    }
    return {}
  },
}

/** With `?reader` after the address, the person may only look. */
const isReader = new URLSearchParams(location.search).has('reader')

export const accessService: Partial<ServiceImpl<typeof AccessService>> = {
  whoAmI() {
    const permissions = (isReader ? 'flows.read executions.read executions.data' : ROLES[0][2]).split(' ')
    return { principal: 'user:ada', tenant: 'default', permissions, url: 'http://127.0.0.1:7480' }
  },
  createToken({ name, token }) {
    if (stored.has(`token ${name}`)) throw invalid('/name', 'is in use')
    const value = { ...token, lastFour: '9fKw' }
    const resource = put({ name, revision: 1n, spec: { case: 'token', value } } as Init, Date.now())
    const text = 'tdmu_7hGq2LmXv93KcRtYpWzB4nD8sFjE6aUoQiV1xN5T9fKw'
    return { resource, text, url: token?.invitation ? `${location.origin}/login/invitation?token=${text}` : '' }
  },
}

function invalid(field: string, description: string): ConnectError {
  return new ConnectError(`${field} ${description}`, Code.InvalidArgument, undefined, [
    { desc: ErrorInfoSchema, value: { reason: 'TM0001', domain: 'tidemill' } },
    { desc: BadRequestSchema, value: { fieldViolations: [{ field, description }] } },
  ])
}
