// An execution is shown under its own flow and environment.

import { untrack } from 'svelte'
import { flows } from '../../api/client'
import { load } from '../../lib/data.svelte'
import { route } from '../../lib/route.svelte'

/** Opens the flow with this id, and keeps the rest of the address. Stays if the id is empty or the flow is deleted. */
export function leadToOwner(id: () => string, onleave: () => void) {
  const owner = load(async (signal) => (id() ? (await flows.getFlow({ flow: id() }, { signal })).flow : undefined), {
    of: id,
  })
  $effect(() => {
    const flow = id()
    if (!flow || owner.data?.id !== flow) return
    // The page of the flow stays until the next screen is loaded.
    if (!route.path.startsWith('flows/')) return
    const query = Object.fromEntries(new URLSearchParams(location.search))
    onleave()
    untrack(() => route.go(`flows/${encodeURIComponent(flow)}`, { query, replace: true }))
  })
  return owner
}
