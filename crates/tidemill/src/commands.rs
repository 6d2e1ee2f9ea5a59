//! One file per command.

use tidemill_types::environment;

use crate::{cli::Command, context::Context, failure::Failure, targets::Targets};

pub mod access;
pub mod admin;
pub mod agent;
pub mod backup;
pub mod cert;
pub mod cluster;
pub mod code;
pub mod completions;
pub mod connection;
pub mod deploy;
pub mod dev;
pub mod execution;
pub mod flow;
pub mod journal;
pub mod login;
pub mod logout;
pub mod mcp;
pub mod resource;
pub mod run;
pub mod schedule;
pub mod secrets;
pub mod server;
pub mod signal;
pub mod tenant;
pub mod token;
pub mod user;
pub mod whoami;
pub mod worker;

pub async fn run(command: Command, targets: &Targets, context: &Context) -> Result<(), Failure> {
    if context.environment == environment::ALL && !matches!(command, Command::Worker(_)) {
        return Err(Failure::usage(
            "--environment: only workers can have all environments",
        ));
    }
    targets.check(context).await?;
    match command {
        Command::Dev(dev) => dev.run(context).await,
        Command::Server(server) => server.run(context).await,
        Command::Flow(flow) => flow.run(context).await,
        Command::Run(run) => run.run(context).await,
        Command::Code(code) => code.run(context).await,
        Command::Execution(execution) => execution.run(context).await,
        Command::Schedule(schedule) => schedule.run(context).await,
        Command::Signal(signal) => signal.run(context).await,
        Command::Get(get) => get.run(context).await,
        Command::Describe(describe) => describe.run(context).await,
        Command::Apply(apply) => apply.run(context).await,
        Command::Diff(diff) => diff.run(context).await,
        Command::Deploy(deploy) => deploy.run(context).await,
        Command::Delete(delete) => delete.run(context).await,
        Command::Connection(connection) => connection.run(context).await,
        Command::Agent(agent) => agent.run(context).await,
        Command::Secrets(secrets) => secrets.run(context).await,
        Command::Journal(journal) => journal.run(context).await,
        Command::Cluster(cluster) => cluster.run(context).await,
        Command::Backup(backup) => backup.run(context).await,
        Command::Access(access) => access.run(context).await,
        Command::Admin(admin) => admin.run(context).await,
        Command::Token(token) => token.run(context).await,
        Command::Tenant(tenant) => tenant.run(context).await,
        Command::User(user) => user.run(context).await,
        Command::Login(login) => login.run(context).await,
        Command::Logout(logout) => logout.run(context).await,
        Command::Whoami(whoami) => whoami.run(context).await,
        Command::Cert(cert) => cert.run(context),
        Command::Worker(worker) => worker.run(context).await,
        Command::Mcp(mcp) => mcp.run(context).await,
        Command::Completions(completions) => completions.run(context),
    }
}
