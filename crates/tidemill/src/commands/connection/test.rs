//! `tidemill connection test`

use clap::Args;
use serde_json::json;
use tidemill_sdk::api::{ConnectionCheck, TestConnectionRequest};

use crate::{context::Context, failure::Failure, table::printable};

/// Send the test request of a connection, and show how far it came.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill connection test shop

The document of the connection names the request: `test: {path: /me}`. The server sends it, not this machine. If the
connection has an agent, each of its machines sends it.")]
pub struct Test {
    /// Name of the connection.
    name: String,
}

impl Test {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let name = context.resource_name(super::KIND, self.name);
        let checks = context
            .send(TestConnectionRequest { name: name.clone() })
            .await?
            .checks;
        let text = checks.iter().map(line).collect::<Vec<_>>().join("\n");
        let list: Vec<_> = checks
            .iter()
            .map(|check| json!({ "name": check.name, "ok": check.ok, "detail": check.detail, "machine": check.machine }))
            .collect();
        context
            .output
            .answer(json!({ "name": name, "checks": list }), text)?;
        match checks.iter().find(|check| !check.ok) {
            None => Ok(()),
            Some(failed) => {
                let message = format!("{name}: {}: {}", failed.name, failed.detail);
                Err(Failure::failed("CONNECTION_TEST", printable(&message)))
            }
        }
    }
}

fn line(
    ConnectionCheck {
        name,
        ok,
        detail,
        machine,
    }: &ConnectionCheck,
) -> String {
    let sign = if *ok { "ok    " } else { "FAILED" };
    let colon = if detail.is_empty() { "" } else { ": " };
    let from = if machine.is_empty() {
        String::new()
    } else {
        format!("{machine}: ")
    };
    printable(&format!("{sign}  {from}{name}{colon}{detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_without_a_detail_is_only_its_name() {
        let mut check = ConnectionCheck {
            machine: String::new(),
            name: "tls".to_owned(),
            ok: true,
            detail: String::new(),
        };
        assert_eq!(line(&check), "ok      tls");
        check.ok = false;
        check.detail = "expired".to_owned();
        assert_eq!(line(&check), "FAILED  tls: expired");
    }
}
