// The environments of the tenant, and the one that the lists show.

import { load } from '../lib/data.svelte'
import { DEFAULT, split } from '../lib/environment'
import { route } from '../lib/route.svelte'
import { listResources } from './resources'
import { session } from './session.svelte'

class Environments {
  /** The names that the server has listed last. */
  listed = $state.raw<string[]>([])
  /** The names of all environments. `default` comes first. */
  readonly names = $derived([...new Set([DEFAULT, ...this.listed, ...session.environments])])
  readonly areSeveral = $derived(this.names.length > 1)
  /** The environment in which the person begins: `default`, unless they may see executions only in others. */
  readonly home = $derived(
    [DEFAULT, ...session.environments].find((name) => session.can('executions.read', name)) ?? DEFAULT,
  )
  /** The environment that lists of flows, executions, schedules and workers show. */
  readonly chosen = $derived(route.get('environment') || this.home)

  /** Returns the environment of a name such as `crm@staging`. */
  of(name: string): string {
    return split(name, this.names).environment
  }
}

export const environments = new Environments()

/** Fetches all environments, and updates `environments`. */
export async function listEnvironments(signal: AbortSignal) {
  const all = await listResources('environment', signal)
  environments.listed = all.map(({ name }) => name)
  return all
}

/** Keeps `environments` up to date. The shell calls it while it is created. */
export function watchEnvironments(): void {
  load(async (signal) => (session.can('flows.read') ? listEnvironments(signal) : []), { every: 30_000 })
}
