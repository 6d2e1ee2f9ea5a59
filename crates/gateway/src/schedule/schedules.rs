//! `ListSchedules`: lists the schedules of active flows. The catalog's leader finds the flows, and the leaders of their
//! home partitions return the schedules.

use std::{collections::BTreeMap, mem, sync::Arc};

use tidemill_core::{Partition, Rows};
use tidemill_leader::{
    checks::{CheckResult, invalid},
    rows::{damaged, stored},
    scoped::Scoped,
};
use tidemill_proto::{
    convert::timestamp,
    v1::{ListFlowsRequest, ListSchedulesRequest, ListSchedulesResponse, ListedSchedule},
};
use tidemill_rows::table::{
    PlanVersionRow, ScheduleControlRow, ScheduleRow, plan_version_key, schedule_control_key,
    schedule_key,
};
use tidemill_types::{FlowId, IdError, PartitionId, limits::PAGE_SIZE_MAX};
use tonic::Status;

use super::preview::spec_in;
use crate::{
    Caller, GatewayState, Handle, Leader, answer,
    gather::{OfPartition, ask_leader, join_counted},
};

impl Handle for ListSchedulesRequest {
    type Gateway = Arc<GatewayState>;

    async fn handle(mut self, caller: &Caller) -> Result<ListSchedulesResponse, Status> {
        let mut next_token = String::new();
        if self.flow_ids.is_empty() {
            let request = ListFlowsRequest {
                page: self.page.take(),
                name_contains: mem::take(&mut self.name_contains),
                environment: mem::take(&mut self.environment),
                ..ListFlowsRequest::default()
            };
            let found = answer(caller, request).await?;
            next_token = found.next_token;
            let started = found
                .flows
                .into_iter()
                .filter(|flow| flow.active_version != 0);
            self.flow_ids = started.map(|flow| flow.id).collect();
        } else if self.page.is_some() || !self.name_contains.is_empty() {
            return Err(invalid("flow_ids", "must be empty beside other fields").into());
        }
        let mut schedules = Vec::new();
        let requests = by_home(&self.flow_ids)?;
        let mut answers = Vec::with_capacity(requests.len());
        for (partition, request) in &requests {
            if caller.gateway.node.partition(*partition).is_some() {
                answers.push(ask_leader(caller, partition.0.into(), request));
            }
        }
        for answer in join_counted(&caller.gateway.paused_answers, &caller.scope, answers).await {
            schedules.extend(answer?.schedules);
        }
        schedules.sort_by(|a, b| a.flow_name.cmp(&b.flow_name));
        Ok(ListSchedulesResponse {
            schedules,
            next_token,
        })
    }
}

/// Returns a request for each partition that is the home of a flow.
fn by_home(flow_ids: &[String]) -> CheckResult<BTreeMap<PartitionId, ListSchedulesRequest>> {
    if flow_ids.len() > PAGE_SIZE_MAX as usize {
        let reason = format!("must be at most {PAGE_SIZE_MAX}");
        return Err(invalid("flow_ids", reason));
    }
    let mut requests: BTreeMap<PartitionId, ListSchedulesRequest> = BTreeMap::new();
    for text in flow_ids {
        let request = requests.entry(flow_of(text)?.partition()).or_default();
        request.flow_ids.push(text.clone());
    }
    Ok(requests)
}

fn flow_of(text: &str) -> CheckResult<FlowId> {
    text.parse()
        .map_err(|error: IdError| invalid("flow_ids", error.to_string()))
}

impl OfPartition for ListSchedulesRequest {
    async fn serve(&self, leader: Leader<'_, Partition>) -> CheckResult<ListSchedulesResponse> {
        let rows = leader.read().await?;
        leader.list(|| read(&rows, &self.flow_ids)).await
    }
}

fn read(
    rows: &Scoped<impl Rows + Sync>,
    flow_ids: &[String],
) -> CheckResult<ListSchedulesResponse> {
    let mut answer = ListSchedulesResponse::default();
    for text in flow_ids {
        let flow = flow_of(text)?;
        let armed = rows.armed_flow(flow)?;
        let Some((armed, own)) = armed.filter(|(row, _)| row.armed) else {
            continue;
        };
        let Some(row) = stored::<ScheduleRow>(&own, &schedule_key(flow))? else {
            continue;
        };
        let key = plan_version_key(flow, armed.version);
        let plan: Option<PlanVersionRow> = stored(&own, &key)?;
        let spec = plan.map(|plan| spec_in(&plan.document)).transpose()?;
        let spec = spec
            .flatten()
            .ok_or_else(|| damaged(format!("the schedule of {flow} is missing in its version")))?;
        let control: Option<ScheduleControlRow> = stored(&own, &schedule_control_key(flow))?;
        let control = control.unwrap_or_default();
        let last = row.last_execution;
        answer.schedules.push(ListedSchedule {
            flow_id: text.clone(),
            flow_name: armed.name,
            schedule: serde_json::to_string(&spec).map_err(damaged)?,
            next_at: row.upcoming().map(timestamp),
            fired: row.fired,
            last_execution_id: last.map_or_else(String::new, |last| last.to_string()),
            paused_at: control.paused_at.map(timestamp),
            paused_reason: control.reason,
        });
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use tidemill_core::memory::MemoryRows;
    use tidemill_rows::{
        Key, Mutation, Stored,
        table::{ArmedFlowRow, armed_flow_key},
    };
    use tidemill_types::{Scope, TenantId, Timestamp};

    use super::*;

    const DOCUMENT: &[u8] = br#"{"name": "a", "cron": "0 8 * * *",
        "graph": {"nodes": [{"id": "a", "componentId": "c", "function": "f"}], "edges": []}}"#;

    fn put(rows: &mut MemoryRows, key: Key, value: &impl Stored) {
        let value = value.to_bytes();
        rows.apply(&[Mutation::Put { key, value }]);
    }

    #[test]
    fn only_schedules_of_active_flows_are_listed() {
        let mut rows = MemoryRows::default();
        let flows = [1, 2, 3].map(|number| FlowId::new(0, PartitionId(1), number));
        for (flow, armed) in flows.into_iter().zip([true, false, true]) {
            let row = ArmedFlowRow {
                version: 1,
                armed,
                name: "a".into(),
                ..ArmedFlowRow::default()
            };
            put(&mut rows, armed_flow_key(flow), &row);
        }
        let plan = PlanVersionRow {
            document: DOCUMENT.into(),
            ..PlanVersionRow::default()
        };
        put(&mut rows, plan_version_key(flows[0], 1), &plan);
        let schedule = ScheduleRow {
            next_at: Some(Timestamp::from_millis(5)),
            ..ScheduleRow::default()
        };
        put(&mut rows, schedule_key(flows[0]), &schedule);
        let ids = flows.map(|flow| flow.to_string());
        let listed = |scope: &Scope| {
            let rows = Scoped::new(rows.clone(), scope);
            read(&rows, &ids).expect("no damage").schedules
        };
        let found = listed(&Scope::open());
        let [found] = found.as_slice() else {
            panic!("{found:?}");
        };
        assert_eq!(found.flow_id, ids[0]);
        assert!(found.schedule.contains("0 8 * * *"), "{found:?}");
        assert_eq!(found.next_at, Some(timestamp(Timestamp::from_millis(5))));
        let other = Scope {
            tenant: TenantId(7),
            ..Scope::open()
        };
        assert!(listed(&other).is_empty());
    }

    #[test]
    fn each_partition_gets_the_flows_that_it_stores() {
        let ids = [(1, 1), (2, 1), (1, 2)]
            .map(|(home, number)| FlowId::new(0, PartitionId(home), number).to_string());
        let requests = by_home(&ids).expect("valid ids");
        let flows = |home| &requests[&PartitionId(home)].flow_ids;
        assert_eq!(flows(1), &[ids[0].clone(), ids[2].clone()]);
        assert_eq!(flows(2), &[ids[1].clone()]);
        assert!(by_home(&["orders".to_owned()]).is_err());
        assert!(by_home(&vec![ids[0].clone(); 1_001]).is_err());
    }
}
