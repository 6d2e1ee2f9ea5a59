//! Runs one attempt of a connector's step: evaluates its fields, finds its connections, and turns the reply into messages.
//!
//! The connector judges its own attempt. This file tells it what earlier attempts may have done.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use bytes::Bytes;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tidemill_connector::{Call, Endpoint, Fault, Reply, Verdict};
use tidemill_flow::{
    Builtin,
    connector::{ConnectorPlan, RESULT_INVALID, UNREAD_FILE, component_of},
    parsed_json_bytes,
};
use tidemill_http::for_flow;
use tidemill_rows::table::{ErrorRow, REQUEST_SUCCEEDED};
use tidemill_types::{Timestamp, limits::CONNECTOR_TIMEOUT_MS_DEFAULT};
use tokio::time::{Instant, timeout};

use super::{Attempt, Attempts, Ended, Input, NodeState, REFUSALS_MAX, backoff};
use crate::{
    ConnectorSite, Reach, ServedStep,
    connectors::{Connectors, endpoint, login},
    fatal,
    frozen::unless_frozen,
    memory::{self, Reserved},
    plans::Purpose,
    sent::{Sent, protection},
};

/// Pause of a connection whose sockets are all in use. After it, the leader sends fewer of its steps at once.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// A connector ends its attempt itself when the time is over, and knows what has happened. It gets this much longer.
const GRACE: Duration = Duration::from_secs(30);

/// An attempt that is ready to begin.
struct Prepared<F> {
    plan: Arc<ConnectorPlan>,
    input: Arc<Input>,
    call: Call,
    reach: Reach<F>,
    memory: Reserved,
}

impl Attempts {
    /// Like [`run`](Self::run), for `http` and for all connectors.
    pub async fn run_any(
        &self,
        site: &impl ConnectorSite,
        step: &mut ServedStep,
    ) -> (Ended, Option<Sent>) {
        let component = Builtin::from_component(&step.task.component);
        let Some(component) = component.filter(|one| one.is_connector()) else {
            return self.run(site, step).await;
        };
        let (attempt, connectors) = (self.at(site), &self.connectors);
        let mut sent = None;
        let flow = step.flow();
        let running = Box::pin(attempt.of_connector(connectors, component, step, &mut sent));
        let ended = for_flow(flow, running).await;
        (ended.unwrap_or_else(Ended::Failed), sent)
    }
}

impl<S: ConnectorSite> Attempt<'_, S> {
    async fn of_connector(
        &self,
        connectors: &Connectors,
        component: Builtin,
        step: &mut ServedStep,
        sent: &mut Option<Sent>,
    ) -> Result<Ended, ErrorRow> {
        let not_begun = Ended::NotBegun(Duration::ZERO);
        let prepared = tokio::select! {
            biased;
            () = self.site.finishing().cancelled() => return Ok(not_begun),
            prepared = self.prepare_call(component, step) => prepared,
        };
        if prepared.is_err() && self.site.gives_back(step).await {
            return Ok(not_begun);
        }
        let Some(Prepared {
            plan,
            input,
            mut call,
            reach,
            memory: _memory,
        }) = prepared?
        else {
            return Ok(Ended::NotBegun(memory::PAUSE));
        };
        let found = reach.found.as_deref();
        let connection = found.map(|found| S::connection(found).0);
        if let Some(pause) = self.turn(step, connection).await {
            return Ok(Ended::NotBegun(pause));
        }
        if found.is_some_and(|found| !self.site.is_current(step, found)) {
            return Ok(not_begun);
        }
        let shown = sent.insert(Sent::of_connector(&step.task, connection, &call.fields));
        let begun = Instant::now();
        let mut reply = self.call(connectors, (component, step), &plan, &call).await;
        let is_refused = matches!(&reply, Err(fault) if fault.verdict == Verdict::Expired);
        let mut renewed = None;
        if let (true, Some(found), refused @ 1..) = (is_refused, found, reach.token.number) {
            renewed = tokio::select! {
                biased;
                // The refused call had no effect, and a second one might not end before the stop.
                () = self.site.finishing().cancelled() => return Ok(not_begun),
                token = self.site.renew(step, found, refused) => token?,
            };
        }
        if let (Some(found), Some(token), Some(endpoint)) = (found, renewed, &mut call.endpoint) {
            endpoint.login =
                login(S::connection(found).0, &token.authentication).map_err(error_row)?;
            reply = self.call(connectors, (component, step), &plan, &call).await;
        }
        shown.took(begun.elapsed());
        let fault = match reply {
            Ok(reply) => {
                if let Some(remark) = reply.remark {
                    shown.add_remark(remark);
                }
                return self.replied(step, plan, input, reply).await;
            }
            Err(fault) => fault,
        };
        // These errors come only after the table has shown that no earlier attempt took effect.
        let has_looked = ["SQL_REJECTED", "SQL_COUNT_DIFFERS", "SQL_INPUT_DIFFERS"]
            .contains(&fault.code)
            && has_table(&call);
        let is_unconfirmed = ![0, REQUEST_SUCCEEDED].contains(&step.served.protection);
        let is_in_doubt = is_unconfirmed || (call.may_have_run && !plan.is_harmless());
        let fault = match fault.verdict {
            Verdict::Failed if is_in_doubt && !has_looked => unknown_because(&fault.message),
            // The refused token may be that of the other connection, which is renewed before it expires.
            Verdict::Expired if call.second.is_some() => Fault {
                verdict: Verdict::Retry,
                ..fault
            },
            _ => fault,
        };
        match fault.verdict {
            Verdict::Busy => {
                *sent = None;
                Ok(Ended::NotBegun(BUSY_PAUSE))
            }
            Verdict::Expired if reach.token.number > 0 && step.task.rebounds < REFUSALS_MAX => {
                Ok(Ended::Throttled {
                    after: backoff(step.task.rebounds),
                    pause: Duration::ZERO,
                    reason: fault.message,
                })
            }
            Verdict::Unknown if step.served.protection == REQUEST_SUCCEEDED => Err(fatal(
                RESULT_INVALID,
                "the step did not run again, because an earlier attempt has done its work. Only the use of its result has \
                 failed. To go on, skip the step",
            )),
            Verdict::Retry
                if fault.code == "SQL_COMMIT_UNCONFIRMED"
                    || (!plan.is_harmless()
                        && has_table(&call)
                        && (call.may_have_run || fault.code == "INTERRUPTED")) =>
            {
                // Only the same table in the same database makes the next attempt harmless.
                shown.abandoned();
                Err(error_row(fault))
            }
            _ => Err(error_row(fault)),
        }
    }

    /// Runs the connector until it ends, or until nobody waits for it any more.
    async fn call(
        &self,
        connectors: &Connectors,
        (component, step): (Builtin, &ServedStep),
        plan: &ConnectorPlan,
        call: &Call,
    ) -> Result<Reply, Fault> {
        // A late write would undo those of later steps, or come after a person has found nothing and has redriven the step.
        let run = unless_frozen(connectors.run(component, call));
        let reason = tokio::select! {
            // A reply that is already there must win against the stop.
            biased;
            reply = timeout(call.timeout + GRACE, run) => match reply {
                Ok(Some(reply)) => return reply,
                Ok(None) => "the machine has stood still during the attempt",
                Err(_) => "the attempt has exceeded the node's timeout",
            },
            () = self.site.shutdown().cancelled() => "the machine has stopped during the attempt",
            () = step.lease_in_doubt.cancelled() => "the node was cut off from the cluster during the attempt",
        };
        Err(
            match plan.is_harmless() || has_table(call) || call.can_roll_back.load(SeqCst) {
                true => Fault::new(Verdict::Retry, "INTERRUPTED", reason),
                false => Fault::unknown(format!("{reason}. Its work may have taken effect")),
            },
        )
    }

    /// Returns `None` if there is no memory for the attempt now.
    async fn prepare_call(
        &self,
        component: Builtin,
        step: &mut ServedStep,
    ) -> Result<Option<Prepared<S::Found>>, ErrorRow> {
        let input = Arc::new(Input::of(step));
        let (function, fields, of_step) = (
            step.task.function.clone(),
            step.task.fields.clone(),
            Arc::clone(&input),
        );
        let evaluate = move || {
            let plan = ConnectorPlan::compile(component, &function, &fields)?;
            // The machine of an agent can report a further page for any step, which would then do its work again.
            if of_step.place.is_some() && !plan.has_pages() {
                let reason = "this node has no pages, so the machine that ran the previous step may be hostile. \
                              Nothing was done: cancel the execution";
                return Err(fatal("PLACE_INVALID", reason));
            }
            let of_plan = memory::of_plan(parsed_json_bytes(&fields));
            let fields = plan.fields(&of_step.message, of_step.created_at)?;
            let bytes = of_plan + memory::of_connector(component, &fields, &of_step.message);
            Ok::<_, ErrorRow>((Arc::new(plan), fields, bytes))
        };
        let (plan, fields, bytes) = self
            .plans
            .on_thread((step.tier(), Purpose::Request), evaluate)
            .await?;
        let (tier, flow) = (step.tier(), step.flow());
        let Some(memory) = self.memory.reserve(tier, flow, &step.connection, bytes) else {
            return Ok(None);
        };
        let (known, was_lost) = (step.served.protection, step.task.may_have_run);
        let reached = self.endpoints(component, step).await.map_err(|error| {
            // The next attempt of a lost one has no protection that could outlast this error.
            match !plan.is_harmless() && (was_lost || (known != 0 && error.fatal)) {
                true => error_row(unknown_because(&error.message)),
                false => error,
            }
        });
        let (reach, [mut endpoint, second]) = reached?;
        if let (Some(endpoint), Some((connection, changed_at))) =
            (&mut endpoint, reach.found.as_deref().map(S::connection))
        {
            // The table knows only the attempts that have used it.
            let is_unchanged = changed_at <= Timestamp(step.served.created_at_us);
            let is_same_table = match known {
                0 | REQUEST_SUCCEEDED => is_unchanged || (known == 0 && !was_lost),
                known => known == protection(connection),
            };
            if !is_same_table {
                endpoint.idempotency_table.clear();
            }
        }
        let settings = self.site.settings();
        let call = Call {
            tier,
            flow,
            function: step.task.function.clone(),
            fields,
            attachments: input.message.attachments.clone(),
            endpoint,
            second,
            page: input.place.clone(),
            place: serde_json::from_slice(&step.task.node_state)
                .ok()
                .filter(|place: &Value| !place.is_null()),
            key: step.task.idempotency_key.clone(),
            key_without_input: (step.served.key_seed.first_chunk())
                .map(|seed| format!("step_{:032x}", u128::from_be_bytes(*seed))),
            unread_files: step.served.unread_files.clone(),
            may_have_run: was_lost || known != 0 || (plan.is_harmless() && step.task.attempt > 1),
            is_idempotent: plan.is_idempotent,
            timeout: Duration::from_millis(match step.served.timeout_ms {
                0 => CONNECTOR_TIMEOUT_MS_DEFAULT,
                ms => ms,
            }),
            bytes_max: settings.message_bytes_max,
            now: settings.now,
            can_roll_back: Arc::default(),
        };
        Ok(Some(Prepared {
            plan,
            input,
            call,
            reach,
            memory,
        }))
    }

    /// Finds the connection of a step, and the second one that its fields may name.
    async fn endpoints(
        &self,
        component: Builtin,
        step: &ServedStep,
    ) -> Result<(Reach<S::Found>, [Option<Endpoint>; 2]), ErrorRow> {
        let needed = if component == Builtin::Table {
            Builtin::File
        } else {
            component
        };
        let of = |name: &str, reach: &Reach<S::Found>| {
            let Some((connection, changed_at)) = reach.found.as_deref().map(S::connection) else {
                return Ok(None);
            };
            if component_of(&connection.base_url) != Some(needed) {
                let reason = format!(
                    "the `baseUrl` of {name:?} is not for `{}` steps",
                    component.component()
                );
                return Err(error_row(Fault::connection(reason)));
            }
            let id = format!("{}/connection/{name}", step.tenant());
            let whole = endpoint(
                id,
                connection,
                Arc::clone(&reach.client),
                &reach.token.authentication,
            );
            let whole = whole.map_err(error_row)?;
            Ok(Some(Endpoint {
                // A client with an old token must not be used again.
                revision: changed_at.0.unsigned_abs().wrapping_add(reach.token.number),
                sockets_max: (whole.sockets_max / self.site.settings().senders.max(1)).max(1),
                folders: self.site.folders(),
                keep_free: self.site.keep_free(),
                ..whole
            }))
        };
        let reach = self.site.reach(step).await?;
        let second = match ServedStep::second_connection(&step.task) {
            Some(name) => of(&name, &self.site.reach_second(step, &name).await?)?,
            None => None,
        };
        let first = of(&step.connection, &reach)?;
        Ok((reach, [first, second]))
    }

    async fn replied(
        &self,
        step: &ServedStep,
        plan: Arc<ConnectorPlan>,
        input: Arc<Input>,
        mut reply: Reply,
    ) -> Result<Ended, ErrorRow> {
        let (next, place, file) = (reply.next.take(), reply.place.take(), reply.file);
        let state = plan.keeps_place().then(|| NodeState {
            revision: Bytes::copy_from_slice(&Sha256::digest(&step.task.node_state)),
            next: place.map(|place| place.to_string().into()),
        });
        let evaluate = move || {
            let reply = reply.parsed().map_err(|error| {
                let reason =
                    format!("the step has done its work, but its result cannot be read: {error}");
                fatal(RESULT_INVALID, reason)
            })?;
            plan.messages(
                (&input.message, input.created_at),
                reply.body,
                reply.attachments,
            )
        };
        let messages = self
            .plans
            .on_thread((step.tier(), Purpose::Answer), evaluate)
            .await?;
        let limit = self.site.settings().message_bytes_max;
        if let Some(excess) = messages.iter().find_map(|message| message.excess(limit)) {
            let reason = format!(
                "the step has done its work, but the message for the next step has {excess}"
            );
            return Err(fatal(RESULT_INVALID, reason));
        }
        Ok(Ended::Succeeded {
            messages,
            place: next.map(|next| {
                serde_json::json!({ "next": next, UNREAD_FILE: file })
                    .to_string()
                    .into()
            }),
            state,
        })
    }
}

fn unknown_because(reason: &str) -> Fault {
    Fault::unknown(format!(
        "an earlier attempt may have taken effect. It was not repeated, because {reason}"
    ))
}

fn has_table(call: &Call) -> bool {
    let endpoint = call.endpoint.as_ref();
    endpoint.is_some_and(|endpoint| !endpoint.idempotency_table.is_empty())
}

fn error_row(fault: Fault) -> ErrorRow {
    ErrorRow {
        code: fault.code.to_owned(),
        message: fault.message,
        details: match fault.details {
            Value::Null => Bytes::new(),
            details => details.to_string().into(),
        },
        fatal: !matches!(fault.verdict, Verdict::Retry | Verdict::Busy),
    }
}
