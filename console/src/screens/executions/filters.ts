import { route } from '../../lib/route.svelte'
import type { Filters } from './query'

/** Returns the filters of the list as the address has them. */
export function filtersNow(): Filters {
  return {
    state: route.get('state'),
    flow: route.get('flow'),
    cause: route.get('cause'),
    from: route.get('from'),
    to: route.get('to'),
    q: route.get('q'),
    environment: route.get('environment'),
  }
}
