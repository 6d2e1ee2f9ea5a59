//! Alerts: tell somebody when flows fail or fall silent. `partition/alerts.rs` watches the flows.

use tidemill_api::{
    Kind as _,
    v1::{self, Alert, resource::Spec},
};
use tidemill_flow::code;
use tidemill_rows::table::{AlertRow, resources_prefix};
use tidemill_types::{
    TenantId, Timestamp,
    duration::FlowDuration,
    limits::{
        ALERT_PERIOD_MS_MIN, ALERTS_MAX, ENVIRONMENT_ALERTS_MIN, FLOW_DURATION_MS_MAX,
        FLOW_LABEL_KEY_CHARS_MAX, FLOW_LABEL_VALUE_CHARS_MAX, FLOW_LABELS_MAX, FLOW_NAME_CHARS_MAX,
    },
    scope::account,
};

use super::{Change, Problems, Resource, Resources, from_row};
use crate::{DecideError, Rejection, write_buffer::Damage};

const START: &str = "executions.start";
const REPEAT_MS_DEFAULT: u64 = 4 * 60 * 60 * 1_000;
const CALM_MS_DEFAULT: u64 = 5 * 60 * 1_000;

impl Resource for Alert {
    const READ: &'static str = "flows.read";
    const WRITE: &'static str = "flows.write";
    const IN_ENVIRONMENT: bool = true;

    fn validate(&self, problems: &mut Problems) {
        problems.text("/alert/description", &self.description);
        if self.flows.len() > FLOW_LABELS_MAX {
            problems.error(
                "/alert/flows",
                code::LIMIT,
                format!("at most {FLOW_LABELS_MAX} labels are allowed"),
            );
        }
        for (key, value) in &self.flows {
            problems.length("/alert/flows", key, FLOW_LABEL_KEY_CHARS_MAX);
            problems.length("/alert/flows", value, FLOW_LABEL_VALUE_CHARS_MAX);
        }
        for (pointer, text, least) in [
            ("/alert/silent", &self.silent, ALERT_PERIOD_MS_MIN),
            ("/alert/repeat", &self.repeat, ALERT_PERIOD_MS_MIN),
            ("/alert/calm", &self.calm, 0),
        ] {
            if !text.is_empty()
                && !ms(text).is_some_and(|ms| (least..=FLOW_DURATION_MS_MAX).contains(&ms))
            {
                let [least, most] = [least, FLOW_DURATION_MS_MAX].map(FlowDuration::from_ms);
                problems.error(
                    pointer,
                    code::INVALID_VALUE,
                    format!("must be a duration from {least} to {most}, such as 4h"),
                );
            }
        }
        problems.length("/alert/start", &self.start, FLOW_NAME_CHARS_MAX);
        if self.start.is_empty()
            || self
                .start
                .contains(|letter: char| letter == '@' || letter.is_control())
        {
            let message =
                "must be the name of the flow that gets the notices, without an environment";
            problems.error("/alert/start", code::INVALID_VALUE, message);
        }
    }

    fn changing(change: &Change<'_, Self>) -> Result<(), DecideError> {
        let environment = change.resources.environment_of(change.name)?;
        // `flows.write` counts in all environments. With it alone, somebody could start any flow, or silence production.
        if !change.scope.has_in(START, environment) {
            return Err(Rejection::PermissionMissing {
                actor: change.scope.actor.to_string(),
                what: "change or delete an alert",
                permission: START,
            }
            .into());
        }
        if change.before.is_some() {
            return Ok(());
        }
        let prefix = resources_prefix(change.scope.tenant, Self::INFO.number);
        let alerts = change.resources.scan(&prefix, usize::MAX)?;
        let mut here = 0;
        for (key, _) in &alerts {
            let name = String::from_utf8_lossy(&key[prefix.len()..]);
            here += usize::from(change.resources.environment_of(&name)? == environment);
        }
        if alerts.len() >= ALERTS_MAX && here >= ENVIRONMENT_ALERTS_MIN {
            let (what, limit) = ("the number of alerts", ALERTS_MAX as u64);
            return Err(Rejection::LimitReached { what, limit }.into());
        }
        Ok(())
    }
}

/// Returns the alerts, in all environments, that send their notices to the flow with this name.
pub(crate) fn alerts_that_start(
    flow: &str,
    resources: Resources<'_>,
) -> Result<Vec<v1::Resource>, Damage> {
    let prefix = resources_prefix(resources.tenant(), Alert::INFO.number);
    let mut alerts = Vec::new();
    for (_, value) in resources.scan(&prefix, usize::MAX)? {
        let stored = from_row(value)?;
        if matches!(&stored.spec, Some(Spec::Alert(alert)) if alert.start == flow) {
            alerts.push(stored);
        }
    }
    Ok(alerts)
}

/// Returns an alert as partitions keep it. `actor` has applied it.
#[must_use]
pub fn alert_row(
    tenant: TenantId,
    [name, environment]: [&str; 2],
    actor: &str,
    applied_at: Option<Timestamp>,
    alert: Alert,
) -> AlertRow {
    AlertRow {
        tenant,
        name: name.into(),
        environment: environment.into(),
        account: account(actor).map_or("", |_| actor).into(),
        labels: alert.flows,
        failed: alert.failed.max(1),
        silent_ms: ms(&alert.silent).unwrap_or_default(),
        repeat_ms: ms(&alert.repeat).unwrap_or(REPEAT_MS_DEFAULT),
        calm_ms: ms(&alert.calm).unwrap_or(CALM_MS_DEFAULT),
        start: alert.start.into(),
        applied_at,
    }
}

fn ms(text: &str) -> Option<u64> {
    Some(text.parse::<FlowDuration>().ok()?.ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_needs_a_flow_and_periods_of_a_minute() {
        let pointers = |start: &str, repeat: &str| {
            let mut problems = Problems::default();
            let (start, repeat) = (start.to_owned(), repeat.to_owned());
            Alert {
                start,
                repeat,
                ..Alert::default()
            }
            .validate(&mut problems);
            problems
                .0
                .into_iter()
                .map(|problem| problem.pointer)
                .collect::<Vec<_>>()
        };
        assert!(pointers("notify", "1m").is_empty());
        assert_eq!(
            pointers("notify@staging", "59s"),
            ["/alert/repeat", "/alert/start"]
        );
    }
}
