//! Writes panics as log lines. Rust prints them as several lines of plain text, which readers of JSON logs reject.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    panic::{self, PanicHookInfo},
};

use tidemill_types::{limits::PANIC_REASON_BYTES_MAX, text::truncated};
use tracing_subscriber::{EnvFilter, layer::SubscriberExt as _};

/// Replaces the panic hook of the process, unless the filter `level` would hide the lines.
pub(super) fn send_to_log(level: &str) {
    let alone = tracing_subscriber::registry().with(EnvFilter::new(level));
    if tracing::subscriber::with_default(alone, || tracing::enabled!(tracing::Level::ERROR)) {
        panic::set_hook(Box::new(log));
    }
}

fn log(panic: &PanicHookInfo<'_>) {
    // The message can quote data of any size.
    let text = panic.to_string();
    let reason = truncated(&text, PANIC_REASON_BYTES_MAX);
    let backtrace = Backtrace::capture();
    let is_captured = backtrace.status() == BacktraceStatus::Captured;
    let backtrace = is_captured.then(|| backtrace.to_string());
    let current = std::thread::current();
    let thread = current.name();
    tracing::error!(thread, reason, backtrace, "a thread panicked");
}

#[cfg(test)]
mod tests {
    use std::{io, sync::Mutex};

    use super::*;

    #[test]
    fn panic_is_one_line_of_json() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let output = Mutex::new(writer);
        let json = tracing_subscriber::fmt().json().with_writer(output);
        let before = panic::take_hook();
        send_to_log("info");
        tracing::subscriber::with_default(json.finish(), || {
            let _ = panic::catch_unwind(|| panic::panic_any("one\ntwo"));
        });
        panic::set_hook(before);
        let text = io::read_to_string(reader).expect("text");
        assert_eq!(text.lines().count(), 1, "{text}");
        assert!(text.starts_with('{'), "{text}");
        assert!(text.contains("panics.rs"), "{text}");
        assert!(text.contains(r"one\ntwo"), "{text}");
    }
}
