// The typed clients of the public API, by gRPC-web from the page's own origin.

import { type Client, Code, ConnectError, type Transport, createClient } from '@connectrpc/connect'
import { createGrpcWebTransport } from '@connectrpc/connect-web'
import { connection } from './connection.svelte'
import { isCancelled } from './error'
import { AccessService } from './generated/tidemill/v1/access_pb'
import { AgentService } from './generated/tidemill/v1/agent_pb'
import { ClusterService } from './generated/tidemill/v1/cluster_pb'
import { ConnectionService } from './generated/tidemill/v1/connection_pb'
import { ExecutionService } from './generated/tidemill/v1/execution_pb'
import { FlowService } from './generated/tidemill/v1/flow_pb'
import { ResourceService } from './generated/tidemill/v1/resource_pb'
import { ScheduleService } from './generated/tidemill/v1/schedule_pb'
import { WorkerService } from './generated/tidemill/v1/worker_pb'

/** Adds the login, which `crates/gateway/src/pages/login.js` stores if the server has no HTTPS. Otherwise, it is a cookie. */
function withLogin(init?: RequestInit): RequestInit {
  const headers = new Headers(init?.headers)
  try {
    const login = localStorage.getItem('tidemill-login')
    if (login) headers.set('authorization', `Bearer ${login}`)
  } catch {
    // The browser forbids storage.
  }
  return { ...init, headers }
}

/** Sends a request, and notes whether the server answers. */
async function observed(input: RequestInfo | URL, init?: RequestInit): Promise<Response> {
  try {
    const response = await fetch(input, withLogin(init))
    connection.answered()
    return response
  } catch (error) {
    if (isCancelled(error)) throw error
    connection.silent()
    // Browsers do not say whether the request has left the machine, so a change may have taken effect.
    throw new ConnectError('The server cannot be reached.', Code.Unknown)
  }
}

let transport: Transport = createGrpcWebTransport({ baseUrl: location.origin, fetch: observed })

/** Answers all calls by another transport from now on: for tests, and for the console without a server. */
export function useTransport(other: Transport): void {
  transport = other
}

// Looks the transport up for each call, because the clients below exist before `useTransport` can run.
export const current: Transport = {
  unary: (...call) => transport.unary(...call),
  stream: (...call) => transport.stream(...call),
}

export const access: Client<typeof AccessService> = createClient(AccessService, current)
export const agents: Client<typeof AgentService> = createClient(AgentService, current)
export const cluster: Client<typeof ClusterService> = createClient(ClusterService, current)
export const connections: Client<typeof ConnectionService> = createClient(ConnectionService, current)
export const executions: Client<typeof ExecutionService> = createClient(ExecutionService, current)
export const flows: Client<typeof FlowService> = createClient(FlowService, current)
export const resources: Client<typeof ResourceService> = createClient(ResourceService, current)
export const schedules: Client<typeof ScheduleService> = createClient(ScheduleService, current)
export const workers: Client<typeof WorkerService> = createClient(WorkerService, current)
