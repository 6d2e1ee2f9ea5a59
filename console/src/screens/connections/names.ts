import { environments } from '../../api/environments.svelte'
import { listResources } from '../../api/resources'
import { session } from '../../api/session.svelte'
import { split } from '../../lib/environment'

/**
 * Returns the names of all connections as documents have them, sorted: `crm` also stands for `crm@staging`. None if the
 * person may not use any.
 */
export async function connectionNames(signal: AbortSignal): Promise<string[]> {
  if (!session.canSomewhere('connections.use')) return []
  const known = environments.names
  const all = await listResources('connection', signal)
  return [...new Set(all.map(({ name }) => split(name, known).name))].sort()
}
