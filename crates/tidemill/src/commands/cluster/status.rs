//! `tidemill cluster status`
//!
//! Asks all nodes at the same time, because each of them knows only its own state for certain. So the command is also
//! useful while the nodes cannot agree on anything.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::Args;
use tidemill_node::clock;
use tidemill_sdk::{
    Client, ClientError,
    api::{GetStatusRequest, GetStatusResponse},
};
use tokio::task::JoinSet;

use crate::{
    context::Context,
    failure::Failure,
    table::{Style, printable},
};

mod notes;
mod report;

use report::{Answers, Report};

/// Maximum time for the answer of a node. The node itself needs up to half a second to look for the others.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
/// Maximum number of addresses that the command asks.
const ADDRESSES_MAX: usize = 64;

/// Show all nodes with their version, disk, clock and certificate, the leaders of the partitions, and what is wrong.
#[derive(Args, Debug)]
#[command(after_help = "\
The command asks every node, and waits at most 3 s for each. One reachable node is enough. It also works
while partitions have no leader.

After `tidemill cluster replicas`, it also shows the nodes of each partition. 3→4 is a replica
that moves from node 3 to node 4, +4 is an additional one, and -3 is one that goes away.")]
pub struct Status {
    /// Exit with code 1 if any problem is listed.
    #[arg(long)]
    check: bool,
}

impl Status {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let answers = context.until_reached(async || ask_all(context).await);
        let answers = answers.await?;
        let Some(report) = Report::new(&answers, clock::now()) else {
            return Err(Failure::failed("NO_ANSWER", "no node has answered"));
        };
        let output = &context.output;
        let problems = report.problems();
        let verdict = if self.check && !problems.is_empty() {
            Err(Failure::failed("PROBLEMS", "the cluster has problems"))
        } else {
            Ok(())
        };
        if output.is_json() {
            output.document(&report.json())?;
            return verdict;
        }
        output.line(format!("{}\n", printable(&report.title())))?;
        output.table(&report.nodes())?;
        output.line("")?;
        output.table(&report.partitions())?;
        if !problems.is_empty() {
            output.line("")?;
        }
        for (is_urgent, line) in notes::lines(&problems) {
            let style = match is_urgent {
                true => Style::Red,
                false => Style::Yellow,
            };
            output.line(style.paint(&printable(&line), output.color))?;
        }
        verdict
    }
}

type Answer = Result<GetStatusResponse, ClientError>;

/// Asks the endpoints, and all members that any of them names.
pub(super) async fn ask_all(context: &Context) -> Result<Answers, Failure> {
    let time_max = context.timeout.min(ANSWER_TIME_MAX);
    let mut asked = BTreeSet::new();
    let mut calls: JoinSet<(String, Answer)> = JoinSet::new();
    for endpoint in &context.endpoints {
        if asked.insert(host_and_port(endpoint).to_owned()) {
            let client = context.client_without_retry(endpoint, time_max)?;
            calls.spawn(ask(endpoint.clone(), client));
        }
    }
    let (mut answers, mut silent) = (Vec::new(), BTreeMap::new());
    let mut errors = Vec::new();
    while let Some(call) = calls.join_next().await {
        let (address, answer) =
            call.map_err(|error| Failure::failed("RUNTIME", error.to_string()))?;
        let address = host_and_port(&address).to_owned();
        let status = match answer {
            Ok(status) => status,
            Err(error) => {
                silent.insert(address, error.message.clone());
                errors.push(error);
                continue;
            }
        };
        for member in &status.members {
            let is_new = !member.grpc.is_empty()
                && asked.len() < ADDRESSES_MAX
                && asked.insert(host_and_port(&member.grpc).to_owned());
            if !is_new {
                continue;
            }
            match context.client_without_retry(&member.grpc, time_max) {
                Ok(client) => drop(calls.spawn(ask(member.grpc.clone(), client))),
                // For example, the token may only be sent to this machine.
                Err(failure) => {
                    let why = failure.message().to_owned();
                    silent.insert(member.grpc.clone(), why);
                }
            }
        }
        answers.push(status);
    }
    if answers.is_empty()
        && let Some(error) = ClientError::most_telling(errors)
    {
        return Err(error.into());
    }
    Ok(Answers::new(answers, silent))
}

async fn ask(address: String, client: Client) -> (String, Answer) {
    let answer = client.send(GetStatusRequest {}).await;
    (address, answer)
}

/// Returns an address without `https://`, as the cluster reports it.
fn host_and_port(address: &str) -> &str {
    let (_, address) = address.split_once("://").unwrap_or(("", address));
    address.trim_end_matches('/')
}
