//! Reads `trigger.schedule`. The module `crate::schedule` checks the values.

use tidemill_types::duration::DurationText;
use tidemill_types::schedule::{
    CatchUp, CatchUpPolicy, DstPolicy, FoldPolicy, GapPolicy, OverlapPolicy, ScheduleEnd,
    ScheduleSpec, TIMEZONE_DEFAULT,
};

use tidemill_types::{environment, limits::ENVIRONMENTS_MAX};

use super::fields::{Object, Reader};
use crate::code;

const SCHEDULE_KEYS: &[&str] = &[
    "cron",
    "every",
    "anchor",
    "timezone",
    "dst",
    "catchUp",
    "overlap",
    "startAt",
    "end",
    "jitter",
    "environments",
];
const DST_KEYS: &[&str] = &["gap", "overlap"];
const CATCH_UP_KEYS: &[&str] = &["policy", "window"];
const END_KEYS: &[&str] = &["after", "at"];

const CATCH_UP_CHOICES: &[(&str, CatchUpPolicy)] = &[
    ("one", CatchUpPolicy::One),
    ("all", CatchUpPolicy::All),
    ("none", CatchUpPolicy::None),
];
const OVERLAP_CHOICES: &[(&str, OverlapPolicy)] = &[
    ("allow", OverlapPolicy::Allow),
    ("skip", OverlapPolicy::Skip),
    ("queueOne", OverlapPolicy::QueueOne),
    ("cancelPrevious", OverlapPolicy::CancelPrevious),
];

pub(super) fn read_schedule(reader: &mut Reader, object: &Object<'_>) -> ScheduleSpec {
    reader.reject_unknown_keys(object, SCHEDULE_KEYS, &[]);
    ScheduleSpec {
        cron: reader.string(object, "cron"),
        every: duration_text(reader, object, "every"),
        anchor: reader.string(object, "anchor"),
        timezone: reader
            .string(object, "timezone")
            .unwrap_or_else(|| TIMEZONE_DEFAULT.to_owned()),
        dst: read_dst(reader, object),
        catch_up: read_catch_up(reader, object),
        overlap: reader
            .choice(object, "overlap", OVERLAP_CHOICES)
            .unwrap_or_default(),
        start_at: reader.string(object, "startAt"),
        end: reader.child_object(object, "end").map(|end| {
            reader.reject_unknown_keys(&end, END_KEYS, &[]);
            ScheduleEnd {
                after: reader.integer(&end, "after").map(u64::from),
                at: reader.string(&end, "at"),
            }
        }),
        jitter: duration_text(reader, object, "jitter"),
        environments: read_environments(reader, object),
    }
}

fn read_environments(reader: &mut Reader, object: &Object<'_>) -> Vec<String> {
    let key = "environments";
    let Some(value) = object.get(key) else {
        return Vec::new();
    };
    let pointer = object.at(key);
    let Some(values) = reader.array(value, &pointer) else {
        return Vec::new();
    };
    let names = values.iter().filter_map(|value| value.as_str());
    let names: Vec<&str> = names.filter(|name| environment::is_name(name)).collect();
    // An empty list would mean all environments, which nobody expects.
    if names.len() < values.len() || !(1..=ENVIRONMENTS_MAX + 1).contains(&names.len()) {
        let message = format!(
            "must be a list of 1 to {} names of environments, such as [default]",
            ENVIRONMENTS_MAX + 1
        );
        reader.error(pointer, code::INVALID_VALUE, message);
    }
    names.into_iter().map(str::to_owned).collect()
}

fn duration_text(reader: &mut Reader, object: &Object<'_>, key: &str) -> Option<DurationText> {
    reader.duration(object, key).map(DurationText::from)
}

fn read_dst(reader: &mut Reader, object: &Object<'_>) -> DstPolicy {
    let Some(dst) = reader.child_object(object, "dst") else {
        return DstPolicy::default();
    };
    reader.reject_unknown_keys(&dst, DST_KEYS, &[]);
    let gaps = [("shift", GapPolicy::Shift), ("skip", GapPolicy::Skip)];
    let folds = [
        ("first", FoldPolicy::First),
        ("both", FoldPolicy::Both),
        ("last", FoldPolicy::Last),
    ];
    DstPolicy {
        gap: reader.choice(&dst, "gap", &gaps).unwrap_or_default(),
        overlap: reader.choice(&dst, "overlap", &folds).unwrap_or_default(),
    }
}

/// Reads the short form `catchUp: all` or the full form `catchUp: {policy: all, window: 2h}`.
fn read_catch_up(reader: &mut Reader, object: &Object<'_>) -> CatchUp {
    let Some(value) = object.get("catchUp") else {
        return CatchUp::default();
    };
    if value.is_string() {
        return reader
            .choice(object, "catchUp", CATCH_UP_CHOICES)
            .map(CatchUp::from)
            .unwrap_or_default();
    }
    let Some(catch_up) = reader.child_object(object, "catchUp") else {
        return CatchUp::default();
    };
    reader.reject_unknown_keys(&catch_up, CATCH_UP_KEYS, &[]);
    let policy = reader
        .choice(&catch_up, "policy", CATCH_UP_CHOICES)
        .unwrap_or_default();
    let mut read = CatchUp::from(policy);
    if let Some(window) = duration_text(reader, &catch_up, "window") {
        read.window = window;
    }
    read
}
