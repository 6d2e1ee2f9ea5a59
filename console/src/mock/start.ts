// Answers the calls of the console from memory: `npm run mock`, and the tests of pages.

import { createRouterTransport } from '@connectrpc/connect'
import { useTransport } from '../api/client'
import { AccessService } from '../api/generated/tidemill/v1/access_pb'
import { AgentService } from '../api/generated/tidemill/v1/agent_pb'
import { ClusterService } from '../api/generated/tidemill/v1/cluster_pb'
import { CodeService } from '../api/generated/tidemill/v1/code_pb'
import { ConnectionService } from '../api/generated/tidemill/v1/connection_pb'
import { ExecutionService } from '../api/generated/tidemill/v1/execution_pb'
import { FlowService } from '../api/generated/tidemill/v1/flow_pb'
import { JournalService } from '../api/generated/tidemill/v1/journal_pb'
import { ResourceService } from '../api/generated/tidemill/v1/resource_pb'
import { ScheduleService } from '../api/generated/tidemill/v1/schedule_pb'
import { WorkerService } from '../api/generated/tidemill/v1/worker_pb'
import { clusterService, journalService, workerService } from './cluster'
import { executionService } from './executions'
import { codeService, flowService, scheduleService } from './flow-service'
import { accessService, connectionService, resourceService } from './resources'

/** Uses the recorded data from now on. */
export function start(): void {
  const transport = createRouterTransport((router) => {
    router.service(AccessService, accessService)
    router.service(AgentService, { listAgents: () => ({}) })
    router.service(ClusterService, clusterService)
    router.service(CodeService, codeService)
    router.service(ConnectionService, connectionService)
    router.service(ExecutionService, executionService)
    router.service(FlowService, flowService)
    router.service(JournalService, journalService)
    router.service(ResourceService, resourceService)
    router.service(ScheduleService, scheduleService)
    router.service(WorkerService, workerService)
  })
  useTransport(transport)
}
