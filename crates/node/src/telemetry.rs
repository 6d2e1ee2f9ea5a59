//! Sets up logs and traces, and reads the trace context of requests.

mod budget;
mod lines;
mod panics;

use std::{collections::HashMap, io::IsTerminal as _};

use anyhow::Context as _;
use opentelemetry::{
    propagation::{Extractor, TextMapPropagator as _},
    trace::{TraceContextExt as _, TracerProvider as _},
};
use opentelemetry_otlp::WithExportConfig as _;
use opentelemetry_sdk::{Resource, propagation::TraceContextPropagator, trace::SdkTracerProvider};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::{
    EnvFilter, Layer as _, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

pub use self::{
    budget::admit_flow_log,
    lines::{dropped as lines_dropped, finish as finish_lines},
};
use crate::config::{Config, LogFormat};

/// The logs and traces of this process. [`Telemetry::stop`] sends the remaining traces.
pub struct Telemetry {
    traces: Option<SdkTracerProvider>,
}

/// Maximum size of a W3C `tracestate`. Longer ones are dropped, as the standard allows.
const TRACE_STATE_BYTES_MAX: usize = 512;

/// Sets up logging and, if configured, tracing. Logging that is already set up stays as it is. Call this within a Tokio
/// runtime.
///
/// # Errors
/// The log level or the address of the trace collector is invalid.
pub fn init(config: &Config) -> anyhow::Result<Telemetry> {
    let filter =
        EnvFilter::try_new(with_quiet_libraries(&config.log_level)).context("log.level")?;
    let has_flow_log = has_flow_log(&config.log_level);
    // Logs go to standard error, because callers read the results on standard output.
    let text = tracing_subscriber::fmt::layer()
        .with_writer(budget::Budgeted::new(lines::writer()))
        .with_ansi(std::io::stderr().is_terminal());
    let logs = match config.log_format {
        LogFormat::Text => text.boxed(),
        LogFormat::Json => text.json().boxed(),
    };
    let traces = config
        .otlp_endpoint
        .as_deref()
        .map(|endpoint| provider(endpoint, config))
        .transpose()?;
    let otlp = traces.as_ref().map(|provider| {
        let tracer = provider.tracer("tidemill");
        tracing_opentelemetry::layer()
            .with_tracer(tracer)
            // Exports only the spans of Tidemill, because the spans of its dependencies do not describe flows.
            .with_filter(tracing_subscriber::filter::filter_fn(|metadata| {
                metadata.is_span() && metadata.target().starts_with("tidemill")
            }))
    });
    let set = tracing_subscriber::registry()
        .with(otlp)
        .with(logs.with_filter(filter))
        .try_init();
    match set {
        Ok(()) => {
            budget::set_flow_log(has_flow_log);
            if matches!(config.log_format, LogFormat::Json) {
                panics::send_to_log(&config.log_level);
            }
        }
        Err(_) => tracing::debug!("logging is already set up"),
    }
    Ok(Telemetry { traces })
}

/// Returns whether the lines of `log` steps can pass this filter. `enabled!` cannot tell that later, because it ignores the
/// filters of single layers.
fn has_flow_log(level: &str) -> bool {
    let alone = tracing_subscriber::registry().with(EnvFilter::new(level));
    let is_enabled = || tracing::enabled!(target: budget::FLOW_LOG, tracing::Level::INFO);
    // A directive with spans or fields decides for each line.
    level.contains('[') || tracing::subscriber::with_default(alone, is_enabled)
}

/// Limits the log lines of libraries, unless `level` names them.
fn with_quiet_libraries(level: &str) -> String {
    let quiet = [
        // While a peer is away, it logs hundreds of lines a second at `info` and `warn`, which are meant for its own developers.
        // `openraft::raft` logs an error for each call that comes while a partition stops.
        ("openraft", "openraft=error,openraft::raft=off,"),
        // It logs texts that an SSH server chooses, without a limit.
        ("russh", "russh=off,"),
        // It logs parts of the workbooks that users upload.
        ("calamine", "calamine=off,"),
    ];
    let unnamed = quiet.into_iter().filter(|(name, _)| !level.contains(name));
    unnamed.map(|(_, filter)| filter).chain([level]).collect()
}

fn provider(endpoint: &str, config: &Config) -> anyhow::Result<SdkTracerProvider> {
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        .build()
        .context("telemetry.otlp_endpoint")?;
    let resource = Resource::builder()
        .with_service_name("tidemill")
        .with_attribute(opentelemetry::KeyValue::new(
            "tidemill.cluster",
            config.cluster_name.clone(),
        ))
        .with_attribute(opentelemetry::KeyValue::new(
            "service.instance.id",
            config.node_id.to_string(),
        ))
        .build();
    Ok(SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(resource)
        .build())
}

impl Telemetry {
    /// Sends the remaining traces. Waits at most a few seconds for the collector.
    pub async fn stop(mut self) {
        if let Some(traces) = self.traces.take() {
            let stopped = tokio::task::spawn_blocking(move || traces.shutdown()).await;
            if let Ok(Err(error)) = stopped {
                tracing::warn!(%error, "some traces could not be sent");
            }
        }
    }
}

impl Drop for Telemetry {
    fn drop(&mut self) {
        lines::finish();
    }
}

/// The headers of a request, as OpenTelemetry's propagator reads them.
struct Headers<'a>(&'a axum::http::HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(axum::http::HeaderName::as_str).collect()
    }
}

/// Returns the span of a request on the gRPC port, as a child of the caller's span. Unless spans are exported or
/// logged, the span is disabled and costs nothing.
pub fn request_span(rpc: &str, headers: &axum::http::HeaderMap) -> Span {
    let span = tracing::debug_span!("request", otel.name = rpc, rpc, otel.kind = "server");
    if !span.is_disabled() && headers.contains_key("traceparent") {
        let parent = TraceContextPropagator::new().extract(&Headers(headers));
        if parent.span().span_context().is_valid() {
            // Fails if spans are logged but not exported. Then no parent is needed.
            let _ = span.set_parent(parent);
        }
    }
    span
}

/// Returns the span of a task. It lasts from the delivery to a worker until the answer to the completion, and is a
/// child of the request that started the execution. The task gets the context of this span, so that the worker's own
/// spans become its children. Unless spans are exported or logged, the span is disabled and costs nothing.
pub fn task_span(task: &mut tidemill_proto::v1::Task) -> Span {
    let Some(trace) = &mut task.trace else {
        return Span::none();
    };
    let span = tracing::debug_span!(
        "task",
        otel.name = tracing::field::Empty,
        otel.kind = "producer",
        task_id = task.id,
        flow_id = task.flow_id,
        node = task.node,
        status = tracing::field::Empty,
    );
    if span.is_disabled() {
        return span;
    }
    let name = format!("{}/{}", task.component, task.function);
    span.record("otel.name", name.as_str());
    let propagator = TraceContextPropagator::new();
    let mut carrier = HashMap::from([
        ("traceparent".to_owned(), trace.traceparent.clone()),
        ("tracestate".to_owned(), trace.tracestate.clone()),
    ]);
    let parent = propagator.extract(&carrier);
    // Fails if spans are logged but not exported. Then the worker gets the context of the request that started the
    // execution.
    if parent.span().span_context().is_valid() && span.set_parent(parent).is_ok() {
        carrier.clear();
        propagator.inject_context(&span.context(), &mut carrier);
        if let Some(own) = carrier.remove("traceparent") {
            trace.traceparent = own;
            trace.tracestate = carrier.remove("tracestate").unwrap_or_default();
        }
    }
    span
}

/// Returns the W3C `traceparent` and `tracestate` to store with an execution that this request starts. They describe
/// the request's own span if spans are exported, or else the caller's span. Both are empty if there is neither.
pub fn trace_of(metadata: &tonic::metadata::MetadataMap) -> (String, String) {
    let mut own = HashMap::new();
    TraceContextPropagator::new().inject_context(&Span::current().context(), &mut own);
    if let Some(parent) = own.remove("traceparent") {
        return (parent, own.remove("tracestate").unwrap_or_default());
    }
    let header = |key: &str| metadata.get(key)?.to_str().ok();
    match header("traceparent") {
        Some(parent) if is_traceparent(parent) => {
            let state = header("tracestate")
                .filter(|state| state.len() <= TRACE_STATE_BYTES_MAX)
                .unwrap_or_default();
            (parent.to_owned(), state.to_owned())
        }
        // Not an error: the standard says that an invalid context is ignored.
        _ => (String::new(), String::new()),
    }
}

/// Checks for two hex digits other than `ff`, 32 hex digits, 16 hex digits and two hex digits, joined by `-`. Letters
/// must be in lower case. The groups of 32 and 16 digits must not be all 0.
fn is_traceparent(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let hex = |part: &str, len: usize| {
        part.len() == len && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    };
    let not_zero = |part: &str| part.bytes().any(|b| b != b'0');
    matches!(parts.as_slice(), [version, trace, span, flags]
        if hex(version, 2) && *version != "ff" && hex(trace, 32) && not_zero(trace)
            && hex(span, 16) && not_zero(span) && hex(flags, 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn request(parent: &'static str, state: &'static str) -> tonic::Request<()> {
        let mut request = tonic::Request::new(());
        let metadata = request.metadata_mut();
        metadata.insert("traceparent", parent.parse().expect("ASCII"));
        metadata.insert("tracestate", state.parse().expect("ASCII"));
        request
    }

    #[test]
    fn ssh_server_cannot_write_to_the_log() {
        let filter = EnvFilter::new(with_quiet_libraries("info"));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            assert!(!tracing::enabled!(target: "russh::client::encrypted", tracing::Level::WARN));
            assert!(tracing::enabled!(target: "tidemill", tracing::Level::INFO));
        });
    }

    #[test]
    fn log_steps_need_no_budget_if_their_lines_are_off() {
        for (level, expected) in [
            ("info", true),
            ("warn,tidemill::flow=info", true),
            ("warn", false),
            ("info,tidemill::flow=off", false),
        ] {
            assert_eq!(has_flow_log(level), expected, "{level}");
        }
    }

    #[test]
    fn callers_trace_context_is_used() {
        let taken = trace_of(request(PARENT, "a=b").metadata());
        assert_eq!(taken, (PARENT.to_owned(), "a=b".to_owned()));
    }

    #[test]
    fn invalid_trace_context_is_ignored() {
        for wrong in [
            "",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7",
        ] {
            assert_eq!(
                trace_of(request(wrong, "a=b").metadata()),
                Default::default(),
                "{wrong}"
            );
        }
        assert_eq!(
            trace_of(tonic::Request::new(()).metadata()),
            Default::default()
        );
    }
}
