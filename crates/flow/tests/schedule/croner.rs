//! Compares schedules with `croner`, an independent implementation of cron. The expressions, time zones and starts are
//! random. Half of the starts are within days of a clock change.
//!
//! Both implementations must return the same instants. Where croner has a fixed rule and Tidemill an option, the test
//! sets the option to croner's rule. All remaining differences belong to one of the classes below. Each class is a
//! documented decision, and the test counts its cases.

use chrono::{DateTime, NaiveDate, TimeZone};
use chrono_tz::{TZ_VARIANTS, Tz};
use croner::parser::{CronParser, Seconds};
use croner::{Cron, JobType};
use tidemill_flow::schedule::{OccurrenceNote, Schedule};
use tidemill_types::schedule::{FoldPolicy, GapPolicy, ScheduleSpec};

use super::{compile, ms};

const CASES: usize = 30_000;
const FIRINGS_COMPARED: usize = 4;
const SEED: u64 = 0x7169_6465_6d69_6c6c;

/// Time zones with unusual clock changes. Half of the cases use one of them.
const HARD_ZONES: [Tz; 22] = [
    Tz::Africa__Cairo,
    Tz::Africa__Casablanca,
    Tz::America__Asuncion,
    Tz::America__Havana,
    Tz::America__New_York,
    Tz::America__Nuuk,
    Tz::America__Sao_Paulo,
    Tz::America__Scoresbysund,
    Tz::America__St_Johns,
    Tz::Antarctica__Casey,
    Tz::Antarctica__Troll,
    Tz::Asia__Amman,
    Tz::Asia__Beirut,
    Tz::Asia__Gaza,
    Tz::Asia__Pyongyang,
    Tz::Asia__Tehran,
    Tz::Australia__Lord_Howe,
    Tz::Europe__Berlin,
    Tz::Europe__Dublin,
    Tz::Pacific__Apia,
    Tz::Pacific__Kwajalein,
    Tz::Pacific__Norfolk,
];

/// The random number generator SplitMix64. It is defined here, so that a failing case is the same on every machine.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn range(&mut self, low: i64, high: i64) -> i64 {
        low + (self.next() % (high - low + 1).cast_unsigned()).cast_signed()
    }

    fn one_in(&mut self, count: i64) -> bool {
        self.range(1, count) == 1
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[(self.next() % choices.len() as u64) as usize]
    }
}

/// Returns one item of a field, such as `3`, `1-5`, `*/2`, `1-5/2` or `3/2`.
fn item(random: &mut Random, low: i64, high: i64) -> String {
    let from = random.range(low, high);
    let to = random.range(from, high);
    let step = random.range(1, high - low);
    match random.range(0, 7) {
        0 => format!("{from}-{to}"),
        1 => format!("*/{step}"),
        2 => format!("{from}-{to}/{step}"),
        3 => format!("{from}/{step}"),
        _ => from.to_string(),
    }
}

fn field(random: &mut Random, low: i64, high: i64, any_of_ten: i64) -> String {
    if random.range(1, 10) <= any_of_ten {
        return "*".to_owned();
    }
    let items = if random.one_in(3) {
        random.range(2, 4)
    } else {
        1
    };
    let items: Vec<String> = (0..items).map(|_| item(random, low, high)).collect();
    items.join(",")
}

/// Returns a random expression that can fire.
fn expression(random: &mut Random) -> String {
    const MONTHS: [&str; 12] = [
        "JAN", "feb", "Mar", "APR", "may", "Jun", "JUL", "aug", "Sep", "OCT", "nov", "Dec",
    ];
    const DAYS: [&str; 6] = ["MON-FRI", "sun", "Sat-Sun", "TUE,thu", "0-7", "6-7"];
    if random.one_in(4) {
        // A time of day at which clocks change, on every day or on some weekdays.
        let minute = random.range(0, 59);
        let hour = random.pick(&[0, 0, 1, 2, 2, 2, 3, 23]);
        let weekday = field(random, 0, 7, 8);
        return format!("{minute} {hour} * * {weekday}");
    }
    loop {
        let mut fields = Vec::new();
        if random.one_in(4) {
            fields.push(field(random, 0, 59, 2));
        }
        fields.push(field(random, 0, 59, 2));
        // Clocks change in the first hours of the day.
        fields.push(if random.one_in(2) {
            field(random, 0, 4, 0)
        } else {
            field(random, 0, 23, 3)
        });
        fields.push(match random.range(1, 12) {
            1 => "L".to_owned(),
            2 => format!("{},L", random.range(1, 31)),
            _ => field(random, 1, 31, 6),
        });
        fields.push(if random.one_in(8) {
            random.pick(&MONTHS).to_owned()
        } else {
            field(random, 1, 12, 8)
        });
        fields.push(if random.one_in(6) {
            random.pick(&DAYS).to_owned()
        } else {
            field(random, 0, 7, 6)
        });
        let text = fields.join(" ");
        if Schedule::compile(&ScheduleSpec::from_cron(&text)).is_ok() {
            return text;
        }
    }
}

/// Returns a random start in the years 1971 to 2090. Half of the starts are within two days of a clock change.
fn start(random: &mut Random, zone: Tz) -> i64 {
    const DAY: i64 = 86_400;
    let any = random.range(365 * DAY, 120 * 365 * DAY);
    if random.one_in(2) {
        return any;
    }
    let offset = |at| offset(zone, at);
    // Look for the first clock change within a year after `any`.
    (0..53)
        .map(|week| any + week * 7 * DAY)
        .find(|at| offset(*at) != offset(at + 7 * DAY))
        .map_or(any, |week| {
            let (mut before, mut after) = (week, week + 7 * DAY);
            while after - before > 1 {
                let middle = (before + after) / 2;
                if offset(middle) == offset(week) {
                    before = middle;
                } else {
                    after = middle;
                }
            }
            let span = random.pick(&[2 * DAY, 3 * 3600, 3600]);
            after + random.range(-span, span / 4)
        })
}

/// Returns an expression that has the same meaning in croner, and whether a day field has become `*`.
///
/// In Tidemill, a day field that leaves out no day restricts nothing. In croner, every day field except `*` is a
/// restriction. Weekdays such as `5/2` end at 7 in Tidemill, and at 6 in croner.
fn for_croner(text: &str) -> (String, bool) {
    let mut fields: Vec<&str> = text.split(' ').collect();
    let last = fields.len() - 1;
    let weekdays = fields[last]
        .split(',')
        .map(|item| match item.split_once('/') {
            Some((from, step)) if from.parse::<u8>().is_ok() => format!("{from}-7/{step}"),
            _ => item.to_owned(),
        });
    let weekdays = weekdays.collect::<Vec<_>>().join(",");
    fields[last] = &weekdays;
    let mut differs = false;
    for (index, low, high) in [(last - 2, 1, 31), (last, 0, 6)] {
        let alone = parse_croner(&match high {
            31 => format!("0 0 {} * *", fields[index]),
            _ => format!("0 0 * * {}", fields[index]),
        });
        let values = match high {
            31 => alone.pattern.days.values(),
            _ => alone.pattern.days_of_week.values(),
        };
        if fields[index] != "*" && values == (low..=high).collect::<Vec<u16>>() {
            fields[index] = "*";
            differs = true;
        }
    }
    (fields.join(" "), differs)
}

fn parse_croner(text: &str) -> Cron {
    CronParser::builder()
        .seconds(Seconds::Optional)
        .sloppy_ranges(true)
        .build()
        .parse(text)
        .unwrap_or_else(|error| panic!("croner rejects {text}: {error}"))
}

/// The number of cases in each class. The documentation in `crates/flow/src/schedule.rs` and `schedule/expression.rs`
/// explains the differences.
#[derive(Debug, Default)]
struct Classes {
    /// The results are equal for the same expression.
    equal: usize,
    /// The results are equal after [`for_croner`] has changed the expression.
    full_day_field: usize,
    /// A gap ends on a day that the expression does not name. Tidemill fires after the gap; croner does not.
    gap_into_another_day: usize,
}

fn offset(zone: Tz, at: i64) -> i64 {
    use chrono::Offset;
    let utc = DateTime::from_timestamp(at, 0)
        .expect("in range")
        .naive_utc();
    zone.offset_from_utc_datetime(&utc)
        .fix()
        .local_minus_utc()
        .into()
}

#[test]
fn schedules_agree_with_croner() {
    let mut random = Random(SEED);
    let mut classes = Classes::default();
    let (mut shifted, mut folded) = (0, 0);
    for case in 0..CASES {
        let text = expression(&mut random);
        let zone = if random.one_in(2) {
            random.pick(&HARD_ZONES)
        } else {
            random.pick(&TZ_VARIANTS)
        };
        let from = start(&mut random, zone);

        let (text_for_croner, is_full) = for_croner(&text);
        let cron = parse_croner(&text_for_croner);
        let mut spec = ScheduleSpec::from_cron(&text).in_timezone(zone.name());
        // croner only treats an expression as a time of day if its second, minute and hour are single values. It treats
        // all others as Tidemill treats intervals, so set the options to that behaviour.
        if cron.determine_job_type() == JobType::IntervalWildcard {
            spec.dst.gap = GapPolicy::Skip;
            spec.dst.overlap = FoldPolicy::Both;
        }
        let schedule = compile(&spec);

        let mut after = from;
        let mut class = if is_full {
            &mut classes.full_day_field
        } else {
            &mut classes.equal
        };
        // Compare only the firings that exist: Tidemill's calendar ends in 2100, croner's does not.
        for ours in schedule
            .occurrences_after(from * 1000)
            .filter(|ours| ours.fires)
            .take(FIRINGS_COMPARED)
        {
            let at = ours.at_ms / 1000;
            let local = zone.timestamp_opt(after, 0).single().expect("in range");
            let theirs = cron.find_next_occurrence(&local, false);
            match theirs.map(|theirs| theirs.timestamp()) {
                Ok(theirs) if theirs == at => {}
                Ok(theirs)
                    if theirs > at
                        && ours.note == Some(OccurrenceNote::ShiftedByGap)
                        && ours.nominal.date() != local_date(zone, at) =>
                {
                    class = &mut classes.gap_into_another_day;
                    break;
                }
                theirs => panic!(
                    "case {case} of seed {SEED:#x}: {text:?} in {zone} after {}: we say {} \
                     ({ours:?}), croner {theirs:?}, which is {:?}",
                    DateTime::from_timestamp(after, 0).expect("in range"),
                    DateTime::from_timestamp(at, 0).expect("in range"),
                    theirs
                        .as_ref()
                        .ok()
                        .and_then(|at| DateTime::from_timestamp(*at, 0)),
                ),
            }
            shifted += usize::from(ours.note == Some(OccurrenceNote::ShiftedByGap));
            folded += usize::from(ours.note == Some(OccurrenceNote::SecondOfTwo));
            after = at;
        }
        *class += 1;
    }
    println!("{classes:?}, {shifted} firings shifted, {folded} the second of two");
    // Check that the comparison reached enough clock changes.
    assert!(classes.equal > CASES * 9 / 10, "{classes:?}");
    assert!(classes.full_day_field > 100, "{classes:?}");
    assert!(
        shifted > 150 && folded > 300,
        "{shifted} shifted, {folded} second"
    );
    // Check that the differences are rare.
    assert!(classes.gap_into_another_day < 50, "{classes:?}");
}

fn local_date(zone: Tz, at: i64) -> NaiveDate {
    let utc = DateTime::from_timestamp(at, 0).expect("in range");
    zone.from_utc_datetime(&utc.naive_utc()).date_naive()
}

/// Shows examples that random cases rarely reach.
#[test]
fn differences_from_croner_are_as_documented() {
    let ask = |text: &str, zone: Tz, after: &str| {
        let schedule = compile(&ScheduleSpec::from_cron(text).in_timezone(zone.name()));
        let ours = schedule.next_after(ms(after)).expect("a next firing").at_ms;
        let local = zone
            .timestamp_millis_opt(ms(after))
            .single()
            .expect("in range");
        let theirs = parse_croner(text).find_next_occurrence(&local, false);
        (ours, theirs.map(|at| at.timestamp_millis()))
    };
    // 1993-08-21 did not exist in Kwajalein: the gap lasted a whole day.
    let (ours, theirs) = ask("30 9 * * *", Tz::Pacific__Kwajalein, "1993-08-21T11:00:00Z");
    assert_eq!(ours, ms("1993-08-21T12:00:00Z"));
    assert_eq!(theirs.expect("a next firing"), ours);
    // 2026-03-28 23:00 to midnight does not exist in Nuuk. After this gap it is Sunday.
    let (ours, theirs) = ask("30 23 * * SAT", Tz::America__Nuuk, "2026-03-28T12:00:00Z");
    assert_eq!(ours, ms("2026-03-29T01:00:00Z"));
    assert_eq!(theirs.expect("a next firing"), ms("2026-04-05T00:30:00Z"));
}
