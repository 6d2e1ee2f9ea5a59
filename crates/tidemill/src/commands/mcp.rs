//! `tidemill mcp`: the Model Context Protocol on standard input and output, one JSON-RPC message on each line.
//!
//! It serves clients of the revision 2026-07-28, which has no handshake, and of the earlier ones. See
//! <https://modelcontextprotocol.io/specification>. It only has tools, and keeps no state between two requests.

mod tools;

use std::{
    fmt,
    io::{BufRead as _, Read as _},
};

use clap::Args;
use futures::{Stream, StreamExt as _};
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::{Value, json};
use tidemill_expression::lost_number;
use tidemill_types::{environment, flow::FlowDuration, limits::MESSAGE_BYTES_MAX};
use tokio::sync::mpsc;

use self::tools::Tools;
use crate::{context::Context, failure::Failure};

/// The revision without a handshake, and the earlier ones, newest first.
const STATELESS: &str = "2026-07-28";
const WITH_HANDSHAKE: [&str; 4] = ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];
/// Further requests wait until one of these is answered.
const REQUESTS_AT_ONCE: usize = 32;

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
const METHOD_NOT_FOUND: i32 = -32601;
const INVALID_PARAMS: i32 = -32602;
const INTERNAL_ERROR: i32 = -32603;
const UNSUPPORTED_VERSION: i32 = -32022;

/// Offer flows as tools to an assistant, by the Model Context Protocol.
///
/// The assistant starts this command, and gets the active flows with `trigger: {tool: true}`. It acts with your token and
/// your permissions. See docs/assistants.md.
#[derive(Args, Debug)]
pub struct Mcp {
    /// How long a call waits for the result. After that, the assistant gets the id of the execution, and asks again.
    #[arg(long, value_name = "DURATION", default_value = "45s")]
    wait: FlowDuration,
}

impl Mcp {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let tools = &Tools {
            client: context.client_in(&context.environment).await?,
            environment: environment::stored(&context.environment).to_owned(),
            wait: std::time::Duration::from_millis(self.wait.ms),
        };
        let answers = lines().map(|line| answer(tools, line));
        let mut answers = answers.buffer_unordered(REQUESTS_AT_ONCE);
        while let Some(answer) = answers.next().await {
            if let Some(answer) = answer {
                context.output.line(answer.to_string())?;
            }
        }
        Ok(())
    }
}

/// Returns the lines of standard input. A line that is too long is cut, so it is no JSON.
fn lines() -> impl Stream<Item = Vec<u8>> {
    let (sender, mut receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut line = Vec::new();
            let mut limited = input.by_ref().take(MESSAGE_BYTES_MAX as u64);
            if !matches!(limited.read_until(b'\n', &mut line), Ok(1..)) {
                return;
            }
            let has_failed = !line.ends_with(b"\n") && input.skip_until(b'\n').is_err();
            if has_failed || sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    futures::stream::poll_fn(move |context| receiver.poll_recv(context))
}

fn error(code: i32, message: impl Into<String>) -> Value {
    json!({ "code": code, "message": message.into() })
}

/// Returns the answer to a line. Notifications get none.
async fn answer(tools: &Tools, line: Vec<u8>) -> Option<Value> {
    if line.trim_ascii().is_empty() {
        return None;
    }
    let (id, result) = match serde_json::from_slice::<Value>(&line) {
        Err(reason) => (id_of(&line), Err(error(PARSE_ERROR, reason.to_string()))),
        Ok(request) => match request["method"].as_str() {
            Some(method) => (
                request.get("id")?.clone(),
                result(tools, method, &request["params"], &line).await,
            ),
            None => (
                request["id"].clone(),
                Err(error(INVALID_REQUEST, "`method` is missing")),
            ),
        },
    };
    Some(match result {
        Ok(result) => json!({ "jsonrpc": "2.0", "id": id, "result": result }),
        Err(error) => json!({ "jsonrpc": "2.0", "id": id, "error": error }),
    })
}

/// Returns the id of a request that cannot be parsed, or null. Without its id, the client would wait forever.
fn id_of(line: &[u8]) -> Value {
    struct Id<'a>(&'a mut Value);

    impl<'de> Visitor<'de> for Id<'_> {
        type Value = ();

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a request")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
            while let Some(name) = members.next_key::<String>()? {
                if name == "id" {
                    *self.0 = members.next_value()?;
                } else {
                    // Skipping checks neither the depth, nor the range of numbers, nor the pairs of surrogates.
                    members.next_value::<IgnoredAny>()?;
                }
            }
            Ok(())
        }
    }

    let mut id = Value::Null;
    // An id before the error still counts, such as at the start of a line that was cut.
    let _ = serde_json::Deserializer::from_slice(line).deserialize_map(Id(&mut id));
    id
}

async fn result(tools: &Tools, method: &str, params: &Value, line: &[u8]) -> Result<Value, Value> {
    let server = json!({ "name": "tidemill", "version": crate::version() });
    let capabilities = json!({ "tools": {} });
    let revision = params["_meta"]["io.modelcontextprotocol/protocolVersion"].as_str();
    if let Some(requested) = revision.filter(|revision| *revision != STATELESS) {
        let mut error = error(UNSUPPORTED_VERSION, "unsupported protocol version");
        error["data"] = json!({ "supported": [STATELESS], "requested": requested });
        return Err(error);
    }
    let mut result = match method {
        "initialize" => {
            let known = WITH_HANDSHAKE
                .iter()
                .find(|known| params["protocolVersion"] == **known);
            let revision = known.unwrap_or(&WITH_HANDSHAKE[0]);
            json!({ "protocolVersion": revision, "capabilities": capabilities, "serverInfo": server })
        }
        "server/discover" => {
            json!({ "supportedVersions": [STATELESS], "capabilities": capabilities })
        }
        "ping" => json!({}),
        "tools/list" => {
            let listed = tools.list().await;
            json!({ "tools": listed.map_err(|why| error(INTERNAL_ERROR, tools::explain(&why)))? })
        }
        "tools/call" => {
            let name = params["name"].as_str().unwrap_or_default();
            let called = match lost_number(line) {
                Some(number) => Some(tools::too_many_digits(number)),
                None => tools.call(name, &params["arguments"]).await,
            };
            called.ok_or_else(|| error(INVALID_PARAMS, tools::not_found(name)))?
        }
        _ => return Err(error(METHOD_NOT_FOUND, "this server has only tools")),
    };
    if revision.is_some() {
        result["resultType"] = json!("complete");
        result["_meta"] = json!({ "io.modelcontextprotocol/serverInfo": server });
        if method != "tools/call" {
            // Flows start and stop at any time, and each account sees others.
            result["ttlMs"] = json!(0);
            result["cacheScope"] = json!("private");
        }
    }
    Ok(result)
}
