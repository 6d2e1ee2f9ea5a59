// Finds the flows that use a connection. The server does not list them, so the console reads the drafts.

import { flows } from '../../api/client'
import { DEFAULT, qualified } from '../../lib/environment'
import { connectionsIn } from './connections-in'

/** More flows would take too long. The server still rejects the deletion of a connection that one of them uses. */
const FLOWS_MAX = 1000

/** Returns a function that names the flows that use a connection. It returns `undefined` if nobody knows. */
export async function usage(signal: AbortSignal): Promise<(connection: string) => string[] | undefined> {
  const used = new Map<string, string[]>()
  let [token, count] = ['', 0]
  do {
    const page = { size: 100, token }
    const answer = await flows.listFlows({ withDocuments: true, page }, { signal })
    for (const { name, document, deployments } of answer.flows) {
      // A flow needs the connections of another environment only while it runs there.
      const running = deployments.filter(({ version }) => version > 0).map(({ environment }) => environment)
      for (const connection of connectionsIn(JSON.parse(document || '{}'))) {
        for (const environment of new Set([DEFAULT, ...running])) {
          const own = qualified(connection, environment)
          used.set(own, [...(used.get(own) ?? []), qualified(name, environment)])
        }
      }
    }
    count += answer.flows.length
    token = answer.nextToken
  } while (token !== '' && count < FLOWS_MAX)
  return (connection) => used.get(connection) ?? (token === '' ? [] : undefined)
}
