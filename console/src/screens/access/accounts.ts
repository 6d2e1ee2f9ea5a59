// Users, service accounts, roles and tokens, as their lists and forms have them.

import type { Resource, Token } from '../../api/generated/tidemill/v1/resource_pb'

/** The lists, as the address has them, with the server's names of their kinds. */
export const LISTS = [
  { path: 'users', kind: 'user', label: 'Users', one: 'user' },
  { path: 'programs', kind: 'service_account', label: 'Service accounts', one: 'service account' },
  { path: 'roles', kind: 'role', label: 'Roles', one: 'role' },
  { path: 'tokens', kind: 'token', label: 'Tokens', one: 'token' },
] as const

export type ListName = (typeof LISTS)[number]['path']

/** A user or a service account. */
export interface Account {
  name: string
  /** Name of the person, or what the program is for. */
  text: string
  roles: string[]
  /** The roles that count only in some environments, with these environments. */
  limits: [role: string, environments: string[]][]
  disabled: boolean
}

export function accountOf(resource: Resource | undefined): Account {
  const { name = '', spec } = resource ?? {}
  if (spec?.case !== 'user' && spec?.case !== 'serviceAccount')
    return { name, text: '', roles: [], limits: [], disabled: false }
  const { grants, disabled } = spec.value
  const text = spec.case === 'user' ? spec.value.displayName : spec.value.description
  const roles = [...new Set(grants.map(({ role }) => role))]
  const limits = roles.flatMap((role): Account['limits'] => {
    const own = grants.filter((grant) => grant.role === role).map(({ environments }) => environments)
    return own.some(({ length }) => length === 0) ? [] : [[role, [...new Set(own.flat())]]]
  })
  return { name, text, roles, limits, disabled }
}

/** Returns the grants of an account. A grant without environments counts in all. */
export function grantsOf({ roles, limits }: Account): { role: string; environments: string[] }[] {
  const limited = new Map(limits)
  return roles.map((role) => ({ role, environments: limited.get(role) ?? [] }))
}

/** Returns grants in words: `viewer, developer (staging)`. */
export function grantWords(grants: readonly { role: string; environments: string[] }[]): string {
  return grants
    .map(({ role, environments }) => (environments.length > 0 ? `${role} (${environments.join(', ')})` : role))
    .join(', ')
}

export interface RoleForm {
  name: string
  description: string
  permissions: string[]
}

export function roleOf(resource: Resource | undefined): RoleForm {
  const role = resource?.spec.case === 'role' ? resource.spec.value : undefined
  return { name: resource?.name ?? '', description: role?.description ?? '', permissions: role?.permissions ?? [] }
}

export function tokenOf(resource: Resource): Token | undefined {
  return resource.spec.case === 'token' ? resource.spec.value : undefined
}

/** Returns the permissions that these roles have together, sorted. */
export function permissionsOf(roles: readonly string[], all: readonly Resource[]): string[] {
  const given = all.filter(({ name }) => roles.includes(name)).flatMap((resource) => roleOf(resource).permissions)
  return [...new Set(given)].sort()
}

/** Returns the permissions by what they concern: `flows` → `read`, `write`. */
export function byArea(permissions: readonly string[]): [area: string, permissions: string[]][] {
  const areas = new Map<string, string[]>()
  for (const permission of permissions) {
    const area = permission.split('.')[0]
    areas.set(area, [...(areas.get(area) ?? []), permission])
  }
  return [...areas]
}

/** The account of a token, as the journal has it. */
export function ownerOf({ owner }: Token): string {
  return owner.case === 'user' ? owner.value : owner.case === 'serviceAccount' ? `${owner.value} (program)` : ''
}
