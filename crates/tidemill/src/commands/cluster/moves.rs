//! Waits for moves of replicas, and prints their progress. The cluster makes the moves, so they go on when the command ends.

use std::{collections::BTreeMap, time::Duration};

use tidemill_sdk::{
    ErrorKind, Method,
    api::{GetStatusResponse, PartitionStatus},
};
use tokio::time::{Instant, sleep};

use super::{plan, status::ask_all};
use crate::{context::Context, failure::Failure, table::printable};

/// How long a command waits for moves if the user sets no limit.
const WAIT_DEFAULT: Duration = Duration::from_secs(60 * 60);
/// Pause between two looks at the moves. Each look asks all nodes.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// After this time, a change of the members says that it still runs.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const STILL_CHANGING: &str = "The partitions change one after the other, which can take minutes. `tidemill cluster status` shows problems. \
                              A node that leaves first finishes its steps; if it hangs, stop it to end that wait. \
                              If you interrupt this command, run it again.";
const MAY_CONTINUE: &str = "the outcome is unknown, and the change may continue: see `tidemill cluster status`, and repeat the command if necessary";
const MOVES_GO_ON: &str = "the moves go on without this command: `tidemill cluster status` shows them, and you can repeat the command";

/// Waits until the chosen partitions do not move, in a plan of at least this version. Returns the status that shows it.
pub async fn wait(
    context: &Context,
    plan_version: u64,
    is_chosen: impl Fn(&PartitionStatus) -> bool,
) -> Result<GetStatusResponse, Failure> {
    let mut progress = Progress::new(context);
    loop {
        let answers = context.until_reached(async || ask_all(context).await).await;
        let answers = answers.map_err(|failure| failure.hint(MOVES_GO_ON))?;
        if let Some(status) = answers.plan()
            && status.plan_version >= plan_version
            && !progress.show(status, &is_chosen)
        {
            return Ok(status.clone());
        }
        progress.check_time()?;
        sleep(LOOK_PAUSE).await;
    }
}

/// Sends the request that adds or removes a node. Repeats it while replicas move to or from this node, because the server
/// waits only a minute for them.
pub async fn change_member(
    context: &Context,
    node: u64,
    request: impl Method,
) -> Result<(), Failure> {
    let client = context.client().await?;
    let mut progress = Progress::new(context);
    loop {
        progress.has_seen_moves = false;
        let answer = tokio::select! {
            answer = client.send(request.clone()) => answer,
            failure = progress.follow(node) => return Err(failure),
        };
        let Err(error) = answer else {
            return Ok(());
        };
        let is_unfinished = matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Unknown);
        if !(is_unfinished && progress.has_seen_moves) {
            return Err(error.into());
        }
        progress.check_time()?;
    }
}

struct Progress<'a> {
    context: &'a Context,
    begun: Instant,
    /// The last line about each partition that still moves.
    shown: BTreeMap<u32, String>,
    has_seen_moves: bool,
}

impl<'a> Progress<'a> {
    fn new(context: &'a Context) -> Self {
        Self {
            context,
            begun: Instant::now(),
            shown: BTreeMap::new(),
            has_seen_moves: false,
        }
    }

    /// Prints what has changed. Returns whether one of the chosen partitions still moves.
    fn show(
        &mut self,
        status: &GetStatusResponse,
        is_chosen: impl Fn(&PartitionStatus) -> bool,
    ) -> bool {
        let output = self.context.output;
        for partition in &status.partitions {
            let id = partition.id;
            if partition.moving && is_chosen(partition) {
                self.has_seen_moves = true;
                let text = printable(&plan::move_text(partition));
                if self.shown.get(&id) != Some(&text) {
                    output.note(format!("partition {id}: {text}"));
                    self.shown.insert(id, text);
                }
            } else if self.shown.remove(&id).is_some() {
                output.note(format!(
                    "partition {id}: on nodes {}",
                    plan::nodes(partition)
                ));
            }
        }
        !self.shown.is_empty()
    }

    /// Prints the moves to and from a node. Returns only if they, or the change of the members, take too long.
    async fn follow(&mut self, node: u64) -> Failure {
        let mut is_silent = true;
        loop {
            sleep(LOOK_PAUSE).await;
            if is_silent && self.shown.is_empty() && self.begun.elapsed() > SILENCE_MAX {
                is_silent = false;
                self.context.output.note(STILL_CHANGING);
            }
            // The request itself reports a cluster that does not answer.
            if let Ok(answers) = ask_all(self.context).await
                && let Some(status) = answers.plan()
                && self.show(status, |partition| plan::moves_on(partition, node))
                && let Err(failure) = self.check_time()
            {
                return failure;
            }
            // The client gives a removal at least 10 minutes, whatever its own limit is.
            if let Some(time_max) = self.context.timeout_given
                && self.begun.elapsed() >= time_max
            {
                let text = format!("the change of node {node} has not ended after {time_max:?}");
                return Failure::unknown(text).hint(MAY_CONTINUE);
            }
        }
    }

    fn check_time(&self) -> Result<(), Failure> {
        let time_max = self.context.timeout_given.unwrap_or(WAIT_DEFAULT);
        if self.begun.elapsed() < time_max {
            return Ok(());
        }
        let first = self.shown.first_key_value();
        let first = first.map(|(id, text)| format!("; partition {id} is {text}"));
        let text = format!(
            "replicas are still moving after {time_max:?}{}",
            first.unwrap_or_default()
        );
        Err(Failure::failed("STILL_MOVING", text).hint(MOVES_GO_ON))
    }
}
