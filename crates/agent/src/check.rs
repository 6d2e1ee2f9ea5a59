//! `check`: tries each part of the way to each node. It opens no stream, so the agent may run meanwhile.

use tidemill_proto::{convert::timestamp_from, v1::GetMachineRequest};
use tidemill_types::token::TokenText;
use tonic::Code;
use url::Url;

use crate::{
    AgentError, Folder, RELEASE,
    line::{Line, Trust, call, signed},
    now,
    site::Machine,
};

/// From this difference of the clocks on, AWS rejects signatures.
const CLOCK_MS_MAX: u64 = 5 * 60 * 1_000;

/// Prints one line for each check. The first one that fails is the last one of its node.
pub(crate) async fn check(folder: &Folder) -> Result<(), AgentError> {
    let (settings, token) = folder.joined()?;
    let line = Line::new(&settings, Trust::of(folder)?);
    let mut outcome = Ok(());
    for endpoint in &settings.endpoints {
        println!("{}", endpoint.as_str().trim_end_matches('/'));
        if let Err(error) = check_node(&line, endpoint, &token).await {
            println!("FAILED  {error}");
            outcome = Err(error);
        }
    }
    if let Some(code) = settings.code {
        println!("this machine");
        match crate::code::Code::start(folder, code, &Machine::new(Vec::new())).await {
            Ok(code) => passed("code", &code.about),
            Err(error) => {
                println!("FAILED  {error}");
                outcome = Err(error);
            }
        }
    }
    outcome
}

fn passed(name: &str, remark: &str) {
    let colon = if remark.is_empty() { "" } else { ": " };
    println!("ok      {name}{colon}{remark}");
}

async fn check_node(line: &Line, endpoint: &Url, token: &TokenText) -> Result<(), AgentError> {
    let channel = line.open_and_tell(endpoint, passed).await?;
    let known = match call(&channel, signed(token, GetMachineRequest {})).await {
        Ok(known) => known,
        Err(status) if status.code() == Code::Unauthenticated => {
            passed("HTTP/2", "");
            return Err(AgentError(
                "token: the cluster does not know this machine: join it with a new invitation"
                    .to_owned(),
            ));
        }
        Err(status) => return Err(AgentError(format!("HTTP/2: {}", AgentError::from(status)))),
    };
    passed("HTTP/2", "");
    passed(
        "token",
        &format!("machine {} of the agent {}", known.machine, known.agent),
    );
    passed(
        "release",
        &format!("{RELEASE} here, {} in the cluster", known.release),
    );
    let (here, there) = (
        now(),
        known.now.as_ref().map(timestamp_from).unwrap_or_default(),
    );
    if here.as_millis().abs_diff(there.as_millis()) > CLOCK_MS_MAX {
        return Err(AgentError(format!(
            "clock: this machine shows {here}, and the cluster {there}. Steps run, but certificates and signatures of AWS may be rejected"
        )));
    }
    passed("clock", "");
    Ok(())
}
