//! Options that choose executions by their time, their label and their failure, for `execution list`.

use std::time::Duration;

use clap::Args;
use tidemill_flow::schedule::instant_ms;
use tidemill_proto::convert::timestamp;
use tidemill_sdk::api::ListExecutionsRequest;
use tidemill_types::Timestamp;

use crate::cli::duration;

#[derive(Args, Debug)]
pub struct Filter {
    /// Only executions that started at most this long ago, such as 90m, or since a moment such as 2027-03-27T00:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<Timestamp>,
    /// Only executions that failed with this error code, such as HTTP_STATUS.
    #[arg(long, value_name = "CODE")]
    error: Option<String>,
    /// Only executions that failed at this node of their flow.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only executions whose label contains this text, such as the number of an order.
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
}

impl Filter {
    /// Returns the request for the matching executions of a flow. Without a flow, those of all flows.
    pub fn request(&self, flow: Option<&str>) -> ListExecutionsRequest {
        ListExecutionsRequest {
            flow: flow.unwrap_or_default().to_owned(),
            from: self.since.map(timestamp),
            error_code: self.error.clone().unwrap_or_default(),
            failed_node: self.node.clone().unwrap_or_default(),
            label_contains: self.label.clone().unwrap_or_default(),
            ..ListExecutionsRequest::default()
        }
    }
}

/// Parses a duration before now, or a moment.
pub fn since(text: &str) -> Result<Timestamp, String> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    since_at(text, now)
}

/// Parses such a text. `now` is the time since the Unix epoch.
fn since_at(text: &str, now: Duration) -> Result<Timestamp, String> {
    let ms = match duration(text) {
        Ok(ago) => i64::try_from(now.saturating_sub(ago).as_millis()).unwrap_or(i64::MAX),
        Err(_) => instant_ms(text).map_err(|_| {
            "must be a duration such as 90m, or a moment such as 2027-03-27T00:00:00Z".to_owned()
        })?,
    };
    Ok(Timestamp::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_is_a_moment_or_a_duration_before_now() {
        let at = |text| since_at(text, Duration::from_secs(10_000)).map(Timestamp::as_millis);
        assert_eq!(at("2h"), Ok(2_800_000));
        assert_eq!(at("1d"), Ok(0));
        assert_eq!(at("1970-01-01T00:01:00Z"), Ok(60_000));
        assert!(at("yesterday").is_err());
    }
}
