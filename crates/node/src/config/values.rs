//! The kinds of values that an option can have: how each is read from a text, checked and printed.

use std::{
    fmt::{self, Display},
    net::SocketAddr,
    ops::RangeInclusive,
    path::PathBuf,
    time::Duration,
};

use tidemill_http::Network;
use tidemill_replica::OldCopies;
use tidemill_types::{NodeId, limits::CLUSTER_NAME_CHARS_MAX};

use super::{LogFormat, Rate, log_level, read::Reader, units};

type Parse<T> = Box<dyn Fn(&str) -> Result<T, String>>;
type Show<T> = Box<dyn Fn(&T) -> String>;

/// An option with one value.
pub(super) struct Single<T> {
    /// Reads the text without spaces at its ends. An error continues the sentence `"TEXT" is …`.
    parse: Parse<T>,
    /// Returns the value as it stands in the file.
    show: Show<T>,
}

impl<T: 'static> Single<T> {
    pub(super) fn new(
        parse: impl Fn(&str) -> Result<T, String> + 'static,
        show: impl Fn(&T) -> String + 'static,
    ) -> Self {
        Self {
            parse: Box::new(parse),
            show: Box::new(show),
        }
    }

    /// Converts the value to another type, and back.
    pub(super) fn map<U: 'static>(self, to: fn(T) -> U, back: fn(&U) -> T) -> Single<U> {
        let Self { parse, show } = self;
        Single::new(
            move |text| parse(text).map(to),
            move |value| show(&back(value)),
        )
    }

    /// Reads the value. Returns `None` if it is missing or wrong, and reports that.
    pub(super) fn read(&self, r: &mut Reader<'_>, keys: &[&str]) -> Option<T> {
        match r.text(keys[0]) {
            Some(text) => self.parse(r, keys[0], &text),
            // An empty list needs no text.
            None => (self.parse)("").ok().or_else(|| {
                r.missing(keys[0]);
                None
            }),
        }
    }

    fn parse(&self, r: &mut Reader<'_>, key: &str, (text, from): &(String, String)) -> Option<T> {
        match (self.parse)(text.trim()) {
            Ok(value) => Some(value),
            Err(reason) => {
                r.problem(key, from, format!("{text:?} is {reason}"));
                None
            }
        }
    }

    pub(super) fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        value: &T,
        keys: &[&str],
    ) -> fmt::Result {
        writeln!(f, "{} = {}", keys[0], (self.show)(value))
    }
}

/// An option that may be missing.
pub(super) struct Optional<T>(Single<T>);

pub(super) fn optional<T>(single: Single<T>) -> Optional<T> {
    Optional(single)
}

impl<T: 'static> Optional<T> {
    pub(super) fn read(&self, r: &mut Reader<'_>, keys: &[&str]) -> Option<Option<T>> {
        match r.text(keys[0]) {
            Some(text) => self.0.parse(r, keys[0], &text).map(Some),
            None => Some(None),
        }
    }

    pub(super) fn write(
        &self,
        f: &mut fmt::Formatter<'_>,
        value: &Option<T>,
        keys: &[&str],
    ) -> fmt::Result {
        match value {
            Some(value) => self.0.write(f, value, keys),
            None => writeln!(f, "# {} is not set", keys[0]),
        }
    }
}

/// Returns the value as a text in the file.
fn quoted<T: Display>(value: &T) -> String {
    format!("{:?}", value.to_string())
}

/// Returns the text if it fits.
fn allowed<T>(value: Option<T>, allowed: impl Display) -> Result<T, String> {
    value.ok_or_else(|| format!("not allowed: {allowed}"))
}

pub(super) fn flag() -> Single<bool> {
    let parse = |text: &str| allowed(text.parse().ok(), "true or false");
    Single::new(parse, bool::to_string)
}

/// A value that is a number in the file or has a unit there. `read` converts its text to a number, and `show` does the
/// opposite for people.
fn within<T>(
    range: RangeInclusive<T>,
    read: fn(&str) -> Result<u64, String>,
    show: fn(u64) -> String,
    in_file: fn(u64) -> String,
) -> Single<T>
where
    T: TryFrom<u64> + TryInto<u64> + PartialOrd + Copy + 'static,
{
    let number = |value: &T| (*value).try_into().unwrap_or(u64::MAX);
    let parse = move |text: &str| {
        let span = match (number(range.start()), number(range.end())) {
            (least, u64::MAX) => format!("{} or more", show(least)),
            (0, most) => format!("at most {}", show(most)),
            (least, most) => format!("{} to {}", show(least), show(most)),
        };
        match read(text) {
            Err(reason) if reason.is_empty() => Err(format!("not allowed: a whole number, {span}")),
            read => allowed(
                T::try_from(read?)
                    .ok()
                    .filter(|value| range.contains(value)),
                span,
            ),
        }
    };
    Single::new(parse, move |value| in_file(number(value)))
}

/// A whole number.
pub(super) fn number<T>(range: RangeInclusive<T>) -> Single<T>
where
    T: TryFrom<u64> + TryInto<u64> + PartialOrd + Copy + 'static,
{
    let read = |text: &str| text.parse().map_err(|_| String::new());
    within(range, read, with_commas, |number| number.to_string())
}

/// Returns a number for people, such as `10,000`.
fn with_commas(number: u64) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}

/// A size in bytes, such as `64MiB`.
pub(super) fn size<T>(range: RangeInclusive<T>) -> Single<T>
where
    T: TryFrom<u64> + TryInto<u64> + PartialOrd + Copy + 'static,
{
    within(range, units::bytes, units::show_bytes, |bytes| {
        quoted(&units::show_bytes(bytes))
    })
}

/// A duration, such as `1m30s`. The range is in milliseconds.
pub(super) fn duration(range_ms: RangeInclusive<u64>) -> Single<Duration> {
    fn ms(duration: &Duration) -> u64 {
        u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
    }
    let read = |text: &str| units::duration(text).map(|duration| ms(&duration));
    let show = |ms| units::show_duration(Duration::from_millis(ms));
    let in_file = |ms| quoted(&units::show_duration(Duration::from_millis(ms)));
    within(range_ms, read, show, in_file).map(Duration::from_millis, ms)
}

/// A text, which may be empty.
pub(super) fn text() -> Single<String> {
    Single::new(|text| Ok(text.to_owned()), quoted)
}

pub(super) fn cluster_name() -> Single<String> {
    let parse = |text: &str| {
        let is_name = (1..=CLUSTER_NAME_CHARS_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic());
        let characters = "printable ASCII characters without spaces";
        let rule = format!("1 to {CLUSTER_NAME_CHARS_MAX} {characters}");
        allowed(is_name.then(|| text.to_owned()), rule)
    };
    Single::new(parse, quoted)
}

/// The path of a file or a folder.
pub(super) fn path() -> Single<PathBuf> {
    let parse = |text: &str| allowed((!text.is_empty()).then(|| text.into()), "a path");
    Single::new(parse, |path: &PathBuf| quoted(&path.display()))
}

/// An address on which the node listens.
pub(super) fn address() -> Single<SocketAddr> {
    let rule = "an IP address and a port, such as 127.0.0.1:7450";
    Single::new(move |text| allowed(text.parse().ok(), rule), quoted)
}

/// Names of hosts, separated by commas.
pub(super) fn hosts() -> Single<Vec<String>> {
    let parse = |text: &str| {
        let is_name = |host: &&str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            host.bytes().all(is_allowed)
        };
        let hosts: Vec<&str> = items(text).collect();
        let are_names = hosts.iter().all(is_name);
        let hosts = are_names.then(|| hosts.into_iter().map(str::to_owned).collect());
        allowed(
            hosts,
            "must be names without ports, such as \"tidemill.example.com\"",
        )
    };
    Single::new(parse, |hosts: &Vec<String>| quoted(&hosts.join(",")))
}

/// Absolute paths, separated by commas.
pub(super) fn folders() -> Single<Vec<PathBuf>> {
    let parse = |text: &str| {
        let folder = |item: &str| Some(PathBuf::from(item)).filter(|path| path.is_absolute());
        allowed(
            items(text).map(folder).collect(),
            "must be absolute paths, such as \"/srv/exchange\"",
        )
    };
    Single::new(parse, |folders: &Vec<PathBuf>| {
        let folders: Vec<String> = folders
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        quoted(&folders.join(","))
    })
}

/// The name of one host.
pub(super) fn host() -> Single<String> {
    let Single { parse, .. } = hosts();
    let one = move |text: &str| {
        let mut hosts = parse(text)?;
        allowed(
            hosts.pop().filter(|_| hosts.is_empty()),
            "must be a single name",
        )
    };
    Single::new(one, quoted)
}

/// Networks, separated by commas.
pub(super) fn networks() -> Single<Vec<Network>> {
    let parse = |text: &str| {
        let networks: Result<_, _> = items(text).map(str::parse::<Network>).collect();
        networks.map_err(|error| format!("not allowed: {error}"))
    };
    Single::new(parse, |networks: &Vec<Network>| {
        let networks: Vec<String> = networks.iter().map(Network::to_string).collect();
        quoted(&networks.join(","))
    })
}

/// Returns the parts of a text between its commas.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// The address of a site, without a path.
pub(super) fn site() -> Single<String> {
    let parse = |text: &str| {
        let url = text.trim_end_matches('/');
        let host = url
            .strip_prefix("https://")
            .or_else(|| url.strip_prefix("http://"));
        let is_host = |host: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
            !host.is_empty() && host.bytes().all(is_allowed)
        };
        let rule = "must be an address without a path, such as \"https://tidemill.example.com\"";
        allowed(host.is_some_and(is_host).then(|| url.to_owned()), rule)
    };
    Single::new(parse, quoted)
}

/// The address of a collector of traces. Its user name and password are not printed.
pub(super) fn collector() -> Single<String> {
    let parse = |text: &str| {
        allowed(
            text.starts_with("http://").then(|| text.to_owned()),
            "must begin with http://; for TLS, run a collector on this machine that forwards the traces",
        )
    };
    let show = |endpoint: &String| match endpoint.split_once("://") {
        Some((scheme, rest)) if rest.contains('@') => {
            let host = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
            quoted(&format!("{scheme}://***@{host}"))
        }
        _ => quoted(endpoint),
    };
    Single::new(parse, show)
}

pub(super) fn old_copies() -> Single<Option<OldCopies>> {
    let parse = |text: &str| {
        let copies = match text {
            "false" => Some(None),
            "true" => Some(Some(OldCopies::OfAll)),
            ids => {
                let ids = ids.split(',').map(|id| id.trim().parse().ok().map(NodeId));
                let ids: Option<_> = ids.collect();
                ids.map(|ids| Some(OldCopies::Of(ids)))
            }
        };
        let rule = "true, false, or the ids of the nodes that have a copy, such as \"1,2\"";
        allowed(copies, rule)
    };
    Single::new(parse, |copies| match copies {
        None => "false".to_owned(),
        Some(OldCopies::OfAll) => "true".to_owned(),
        Some(OldCopies::Of(nodes)) => {
            let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            quoted(&nodes.join(","))
        }
    })
}

/// A maximum rate of requests, or `none`.
pub(super) fn rate() -> Single<Option<Rate>> {
    Single::new(Rate::parse, |rate: &Option<Rate>| match rate {
        None => quoted(&"none"),
        Some(rate) => quoted(rate),
    })
}

pub(super) fn log_level() -> Single<String> {
    Single::new(log_level::parse, quoted)
}

pub(super) fn log_format() -> Single<LogFormat> {
    let parse = |text: &str| match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => allowed(None, "\"text\" or \"json\""),
    };
    Single::new(parse, |format| match format {
        LogFormat::Text => quoted(&"text"),
        LogFormat::Json => quoted(&"json"),
    })
}
