//! The event `backup.restored`, with which a history proves that it has replaced another one.

use serde_json::Value;
use tidemill_sdk::api::JournalRecord;
use tidemill_types::Timestamp;

/// A restore from a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Restore {
    /// Name of the backup. It begins with its time.
    pub backup: String,
    /// The time at which the restored cluster recorded the event, in microseconds.
    at_us: i64,
}

impl Restore {
    /// Returns the restore that a record reports. Only the server can record an event with the service `tidemill`.
    pub fn of(record: &JournalRecord) -> Option<Self> {
        if record.kind != "event.recorded" || record.partition != 0 {
            return None;
        }
        let event: Value = serde_json::from_str(&record.detail).ok()?;
        if event["name"] != "backup.restored" || event["service"] != "tidemill" {
            return None;
        }
        Some(Self {
            backup: event["payload"]["backup"].as_str()?.to_owned(),
            at_us: record.at_us,
        })
    }

    /// Returns whether this restore has undone the records of that time. The name of the backup comes from another clock
    /// than the records, so only its day counts.
    pub fn has_undone(&self, at_us: i64) -> bool {
        let digits =
            |text: &str| -> String { text.chars().filter(char::is_ascii_digit).take(8).collect() };
        at_us <= self.at_us && digits(&day(at_us)) >= digits(&self.backup)
    }
}

/// Returns the day of a time in UTC, such as `2027-01-31`.
pub(super) fn day(at_us: i64) -> String {
    Timestamp(at_us).to_string().chars().take(10).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_explains_only_records_between_its_backup_and_itself() {
        const DAY_US: i64 = 86_400_000_000;
        let event = |service: &str| JournalRecord {
            kind: "event.recorded".to_owned(),
            at_us: 5 * DAY_US,
            detail: format!(
                r#"{{"name":"backup.restored","service":"{service}","payload":{{"backup":"1970-01-03T01-00-00Z"}}}}"#
            ),
            ..JournalRecord::default()
        };
        assert_eq!(Restore::of(&event("crm")), None);
        let restore = Restore::of(&event("tidemill")).expect("a restore");
        let undone = [1, 2, 4, 6].map(|days| restore.has_undone(days * DAY_US));
        assert_eq!(undone, [false, true, true, false]);
    }
}
