//! The schedule of a flow: `trigger.schedule` in its document.
//!
//! This module defines the types and their defaults. Cron expressions, zone names, durations and instants are plain
//! texts here. `tidemill_flow::schedule` checks them together and reports each problem with its JSON pointer.
//! Deserialization rejects only unknown keys and unknown choices.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, de};

use crate::duration::DurationText;

/// Default time within which a missed occurrence is still caught up.
pub const CATCH_UP_WINDOW_DEFAULT: &str = "1h";

/// Default time zone of a schedule.
pub const TIMEZONE_DEFAULT: &str = "UTC";

/// When a flow starts automatically. Exactly one of `cron` and `every` is required.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ScheduleSpec {
    /// Cron expression with 5 fields (minute, hour, day of month, month, day of week) as in Unix, with 6 fields
    /// (seconds first), or a nickname such as `@daily`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// Fixed interval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<DurationText>,
    /// Instant (RFC 3339) from which `every` counts in both directions. Default: the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<String>,
    /// IANA name of the time zone for `cron`.
    #[serde(default = "timezone_default")]
    pub timezone: String,
    /// What happens when clocks change.
    #[serde(default)]
    pub dst: DstPolicy,
    /// What happens to occurrences that were missed during an outage.
    #[serde(default)]
    pub catch_up: CatchUp,
    /// What happens if the previous execution is still running.
    #[serde(default)]
    pub overlap: OverlapPolicy,
    /// Start of the schedule (RFC 3339): no occurrence is due before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_at: Option<String>,
    /// End of the schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<ScheduleEnd>,
    /// Maximum delay of an occurrence. Each occurrence has a fixed delay, which differs from the others'.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jitter: Option<DurationText>,
    /// The environments in which the schedule fires. Empty means all in which the flow runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub environments: Vec<String>,
}

impl ScheduleSpec {
    /// Creates a schedule from a cron expression, with defaults for everything else.
    pub fn from_cron(cron: impl Into<String>) -> Self {
        Self {
            cron: Some(cron.into()),
            ..Self::empty()
        }
    }

    /// Creates a schedule from an interval, with defaults for everything else.
    pub fn from_every(every: impl Into<DurationText>) -> Self {
        Self {
            every: Some(every.into()),
            ..Self::empty()
        }
    }

    /// Returns the same schedule in another time zone.
    pub fn in_timezone(mut self, timezone: impl Into<String>) -> Self {
        self.timezone = timezone.into();
        self
    }

    /// Returns whether the schedule fires in this environment.
    pub fn fires_in(&self, environment: &str) -> bool {
        let name = crate::environment::shown(environment);
        self.environments.is_empty() || self.environments.iter().any(|known| known == name)
    }

    fn empty() -> Self {
        Self {
            cron: None,
            every: None,
            anchor: None,
            timezone: timezone_default(),
            dst: DstPolicy::default(),
            catch_up: CatchUp::default(),
            overlap: OverlapPolicy::default(),
            start_at: None,
            end: None,
            jitter: None,
            environments: Vec::new(),
        }
    }
}

fn timezone_default() -> String {
    TIMEZONE_DEFAULT.to_owned()
}

/// What happens when clocks change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DstPolicy {
    /// For a local time that does not exist.
    #[serde(default)]
    pub gap: GapPolicy,
    /// For a local time that occurs twice.
    #[serde(default)]
    pub overlap: FoldPolicy,
}

/// What happens at a local time that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GapPolicy {
    /// Fire at the first instant after the gap.
    #[default]
    Shift,
    /// Do not fire.
    Skip,
}

/// Which of the two instants fire if a local time occurs twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FoldPolicy {
    /// The earlier one.
    #[default]
    First,
    /// Both.
    Both,
    /// The later one.
    Last,
}

/// What happens if the previous execution is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OverlapPolicy {
    /// Start another execution beside it.
    #[default]
    Allow,
    /// Skip the occurrence.
    Skip,
    /// Start when the previous execution has ended. At most one occurrence waits.
    QueueOne,
    /// Cancel the previous execution and start.
    CancelPrevious,
}

/// End of a schedule. Exactly one of the two fields is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ScheduleEnd {
    /// End after this number of firings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// End at this instant (RFC 3339). An occurrence exactly at it still fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
}

/// Which of the occurrences that were missed during an outage still fire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CatchUpPolicy {
    /// Fire once for all missed occurrences.
    #[default]
    One,
    /// Fire for every missed occurrence.
    All,
    /// Skip the missed occurrences.
    None,
}

/// What happens to occurrences that were missed during an outage.
///
/// The full form is `{policy: all, window: 2h}`. The policy alone is allowed too: `all`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CatchUp {
    /// Which missed occurrences fire.
    pub policy: CatchUpPolicy,
    /// Maximum delay: older occurrences never fire.
    pub window: DurationText,
}

impl Default for CatchUp {
    fn default() -> Self {
        CatchUpPolicy::default().into()
    }
}

impl From<CatchUpPolicy> for CatchUp {
    fn from(policy: CatchUpPolicy) -> Self {
        Self {
            policy,
            window: window_default(),
        }
    }
}

fn window_default() -> DurationText {
    CATCH_UP_WINDOW_DEFAULT.into()
}

impl<'de> Deserialize<'de> for CatchUp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        struct Full {
            #[serde(default)]
            policy: CatchUpPolicy,
            #[serde(default = "window_default")]
            window: DurationText,
        }

        // `#[serde(untagged)]` would hide which key or word is invalid.
        struct Visitor;

        impl<'de> de::Visitor<'de> for Visitor {
            type Value = CatchUp;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("one, all, none, or an object with policy and window")
            }

            fn visit_str<E: de::Error>(self, word: &str) -> Result<CatchUp, E> {
                let word = de::value::StrDeserializer::<E>::new(word);
                CatchUpPolicy::deserialize(word).map(CatchUp::from)
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<CatchUp, A::Error> {
                let full = Full::deserialize(de::value::MapAccessDeserializer::new(map))?;
                Ok(CatchUp {
                    policy: full.policy,
                    window: full.window,
                })
            }
        }

        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn read(value: Value) -> Result<ScheduleSpec, String> {
        serde_json::from_value(value).map_err(|error| error.to_string())
    }

    #[test]
    fn missing_options_get_their_defaults() {
        let spec = read(json!({"cron": "@daily"})).expect("reads");
        assert_eq!(spec, ScheduleSpec::from_cron("@daily"));
        assert_eq!(
            serde_json::to_value(&spec).expect("writes"),
            json!({
                "cron": "@daily",
                "timezone": "UTC",
                "dst": {"gap": "shift", "overlap": "first"},
                "catchUp": {"policy": "one", "window": "1h"},
                "overlap": "allow",
            })
        );
    }

    #[test]
    fn all_options_round_trip() {
        let value = json!({
            "cron": "0 8 * * 1-5",
            "every": "5m",
            "anchor": "2026-01-01T00:00:00Z",
            "timezone": "Europe/Berlin",
            "dst": {"gap": "skip", "overlap": "last"},
            "catchUp": {"policy": "all", "window": "2h"},
            "overlap": "cancelPrevious",
            "startAt": "2026-01-01T00:00:00Z",
            "end": {"at": "2027-01-01T00:00:00Z"},
            "jitter": "250ms",
        });
        let spec = read(value.clone()).expect("reads");
        assert_eq!(serde_json::to_value(&spec).expect("writes"), value);
    }

    #[test]
    fn catch_up_accepts_a_policy_or_an_object() {
        let catch_up = |value| read(json!({"every": "1m", "catchUp": value})).map(|s| s.catch_up);
        assert_eq!(catch_up(json!("all")), Ok(CatchUpPolicy::All.into()));
        assert_eq!(
            catch_up(json!({"policy": "all"})),
            Ok(CatchUpPolicy::All.into())
        );
        assert_eq!(
            catch_up(json!({"window": "5m"})),
            Ok(CatchUp {
                policy: CatchUpPolicy::One,
                window: "5m".into()
            })
        );
        for (value, part) in [
            (json!("some"), "`one`, `all`, `none`"),
            (json!({"policy": "some"}), "`one`, `all`, `none`"),
            (json!({"windows": "5m"}), "`policy` or `window`"),
            (json!(3), "one, all, none, or an object"),
            (json!(null), "one, all, none, or an object"),
        ] {
            let message = catch_up(value.clone()).expect_err("rejected");
            assert!(message.contains(part), "{value}: {message}");
        }
    }

    #[test]
    fn unknown_keys_and_words_are_rejected_by_name() {
        for (value, part) in [
            (json!({"corn": "@daily"}), "corn"),
            (json!({"cron": "@daily", "dst": {"gaps": "skip"}}), "gaps"),
            (
                json!({"cron": "@daily", "dst": {"gap": "first"}}),
                "`shift` or `skip`",
            ),
            (json!({"cron": "@daily", "overlap": "queue"}), "queueOne"),
            (json!({"cron": "@daily", "end": {"until": "x"}}), "until"),
            (json!({"cron": "@daily", "end": {"after": -1}}), "-1"),
        ] {
            let message = read(value.clone()).expect_err("rejected");
            assert!(message.contains(part), "{value}: {message}");
        }
    }
}
