//! The list of scenarios. Each scenario has its own file.

mod endurance;
mod fanout;
mod history;
mod http;
mod payload;
mod recovery;
mod schedules;
mod start;
mod steps;
mod timers;
mod waiting;
mod webhook;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use tidemill_sdk::api::Message;

use crate::{
    figures::Figures,
    harness::{Measured, Progress, Stage},
    operation::{Operation, Start},
    options::{Mode, Options},
};

/// What a run measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// One worker step, from request to final answer.
    Steps1,
    /// Three worker steps in a chain.
    Steps3,
    /// Nine worker steps in a chain.
    Steps9,
    /// Only the durable start: no worker serves the step.
    Start,
    /// One step sends 100 messages, each becomes a step, and one step joins the results.
    Fanout,
    /// One `http` step that calls an API. With --sleep 1s: the API answers after this time.
    Http,
    /// Webhook requests until the execution is stored, spread over all nodes.
    Webhook,
    /// Memory, disk space and restart time with waiting and with finished executions.
    Waiting,
    /// Delay of executions that all fall due within 5 s. With --sleep 1h: cost of sleeping executions.
    Timers,
    /// SIGKILL of the leader under load: outage, recovery and proof that nothing is lost. Use --nodes 3.
    Recovery,
    /// Speed of new executions as finished ones accumulate: one row for each tenth of --count.
    History,
    /// A fixed --rate for a long --duration: one line for each --every, including memory and disk space.
    Endurance,
    /// One worker step on messages of 256 B, 4 KiB, 64 KiB and 1 MiB.
    Payload,
    /// Many active schedules and a burst of due ones: rate, memory, idle CPU and delay.
    Schedules,
}

impl Scenario {
    /// Returns the scenario's name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Returns the description for `list`.
    pub fn explain(self) -> String {
        self.to_possible_value()
            .and_then(|value| value.get_help().map(ToString::to_string))
            .unwrap_or_default()
    }

    /// Runs the scenario once. Most scenarios return one result; `payload` returns one for each size.
    ///
    /// # Errors
    /// Fails if anything goes wrong, or an execution is missing in the journals.
    pub async fn run(self, options: &Options) -> Result<Vec<Figures>> {
        ensure!(
            !options.all_partitions || matches!(self, Self::Steps1 | Self::Steps3 | Self::Steps9),
            "--all-partitions works only with steps1, steps3 and steps9"
        );
        let progress = Progress::new(self.name(), options.quiet);
        match self {
            Self::Steps1 => steps::run(&self.name(), 1, options, progress).await,
            Self::Steps3 => steps::run(&self.name(), 3, options, progress).await,
            Self::Steps9 => steps::run(&self.name(), 9, options, progress).await,
            Self::Start => start::run(&self.name(), options, progress).await,
            Self::Fanout => fanout::run(&self.name(), options, progress).await,
            Self::Http => http::run(&self.name(), options, progress).await,
            Self::Webhook => webhook::run(&self.name(), options, progress).await,
            Self::Waiting => waiting::run(&self.name(), options, progress).await,
            Self::Timers => timers::run(&self.name(), options, progress).await,
            Self::Recovery => recovery::run(&self.name(), options, progress).await,
            Self::History => history::run(&self.name(), options, progress).await,
            Self::Endurance => endurance::run(&self.name(), options, progress).await,
            Self::Payload => payload::run(&self.name(), options, progress).await,
            Self::Schedules => schedules::run(&self.name(), options).await,
        }
    }
}

/// Creates a message with this JSON data.
fn message(data: impl Into<Vec<u8>>) -> Message {
    Message {
        data: data.into().into(),
        ..Message::default()
    }
}

/// Message for scenarios in which the content does not matter.
const SMALL: &str = r#"{"n":1}"#;

/// Creates starts of the stage's flow, with the clients that the options require.
async fn starts(stage: &Stage, options: &Options, mode: Mode, message: Message) -> Result<Start> {
    Ok(Start {
        clients: stage.clients(options).await?,
        flows: stage.flows.clone(),
        message,
        mode,
    })
}

/// Measures executions from request to final answer. The options choose the shape of the load, or a search for the
/// highest rate.
async fn measure(stage: &Stage, options: &Options, message: Message) -> Result<Option<Measured>> {
    let start = starts(stage, options, Mode::Finish, message).await?;
    load(stage, options, start).await
}

/// Same as [`measure`], for any operation.
async fn load<O: Operation + Clone>(
    stage: &Stage,
    options: &Options,
    operation: O,
) -> Result<Option<Measured>> {
    match options.search_p99 {
        None => {
            let measured = stage.measure(operation, options.shape(), options).await?;
            Ok(Some(measured.answered()?))
        }
        Some(limit_ms) => crate::search::search(stage, options, limit_ms, &operation).await,
    }
}
