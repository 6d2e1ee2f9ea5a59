// Names in environments: `orders@staging` is the flow `orders` in `staging`. Names in `default` have no such end.

import { type Deployment, type Flow, FlowStatus } from '../api/generated/tidemill/v1/flow_pb'

/** The environment that always exists. Some fields of the API have an empty text for it. */
export const DEFAULT = 'default'

/** Returns the name of a flow or a connection in an environment. */
export function qualified(name: string, environment: string): string {
  return environment === '' || environment === DEFAULT ? name : `${name}@${environment}`
}

/** Splits a name. The text after the last `@` counts only if it is one of these environments. */
export function split(name: string, environments: readonly string[]): { name: string; environment: string } {
  const at = name.lastIndexOf('@')
  const environment = name.slice(at + 1)
  return at > 0 && environments.includes(environment)
    ? { name: name.slice(0, at), environment }
    : { name, environment: DEFAULT }
}

/** Returns the name that a flow has in its document. */
export function plainName(flow: Flow): string {
  return flow.environment === '' ? flow.name : split(flow.name, [flow.environment]).name
}

/** Returns the deployment of a flow, or `undefined` if the flow has never been started or tried in the environment. */
export function deploymentIn(flow: Flow, environment: string): Deployment | undefined {
  return flow.deployments.find((each) => each.environment === (environment || DEFAULT))
}

/** Returns the id of a flow's draft and versions, which all environments share. */
export function sharedId(flow: Flow): string {
  return deploymentIn(flow, DEFAULT)?.id ?? flow.id
}

/** Identifies a flow with its environment, also in requests. `flow.id` cannot: it is empty until the flow runs there. */
export function reference(flow: Flow): string {
  return qualified(sharedId(flow), flow.environment)
}

/** Returns a flow with the id, the name and the status that it has in another environment. */
export function seenIn(flow: Flow, environment: string): Flow {
  if (flow.environment === environment) return flow
  const own = deploymentIn(flow, environment)
  return {
    ...flow,
    environment,
    id: own?.id ?? '',
    name: qualified(plainName(flow), environment),
    status: own?.status ?? FlowStatus.INACTIVE,
    statusReason: own?.statusReason ?? '',
    activeVersion: own?.version ?? 0,
    lastActiveVersion: own?.lastActiveVersion ?? 0,
    previousVersion: 0,
  }
}

/** Returns the other environments in which a flow is not inactive. */
export function runsElsewhere(flow: Flow): string[] {
  const running = flow.deployments.filter(({ status }) => status !== FlowStatus.INACTIVE)
  return running.map(({ environment }) => environment).filter((name) => name !== (flow.environment || DEFAULT))
}
