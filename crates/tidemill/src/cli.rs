//! The command line's grammar and help texts.

use std::{ffi::OsStr, path::PathBuf, time::Duration};

use clap::{
    ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
    error::ErrorKind, parser::ValueSource,
};
use tidemill_types::{duration::FlowDuration, environment};

use crate::{commands, output::Format, targets::Targets};

/// The server that commands connect to by default.
pub const ENDPOINT_DEFAULT: &str = "127.0.0.1:7450";

/// Help section of the options that every command accepts.
const COMMON: &str = "Common options";
const TIMEOUT: &str = "How long to keep trying, such as 500ms, 10s or 2m [default: 30s]";

const EXAMPLES: &str = "\
Examples:
  tidemill dev                                   a server on this machine, data in ./tidemill-data
  tidemill worker example                        a worker that serves the sample components
  tidemill flow validate orders.yaml             check a file; needs no server
  tidemill flow apply orders.yaml --publish --start
  tidemill deploy orders --from staging          start the version that runs in staging
  tidemill code push signup.py                   run a Python file at an address of its own
  tidemill execution start orders --data '{\"n\": 1}' --wait
  tidemill execution watch exe_01k…              show the steps as they run
  tidemill execution redrive exe_01k…            run its dead steps again
  tidemill journal verify                        check that all nodes have the same unbroken journal
  tidemill flow list --output json | jq '.[].name'

Exit codes: 0 success, 1 rejected or failed, 2 invalid usage, 3 no server reached, 4 not signed in,
5 permission missing. `tidemill help COMMAND` describes a command.";

/// A durable flow engine: accepted work is never lost.
#[derive(Debug, Parser)]
#[command(name = "tidemill", version = crate::version(), after_help = EXAMPLES, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
    #[arg(skip)]
    pub targets: Targets,
}

/// Options that every command accepts.
#[derive(Args, Debug)]
pub struct Global {
    /// Addresses of cluster nodes, separated by commas; one reachable node is enough.
    #[arg(long, global = true, env = "TIDEMILL_ENDPOINT", default_value = ENDPOINT_DEFAULT, value_delimiter = ',', value_name = "URL", help_heading = COMMON)]
    pub endpoint: Vec<String>,
    /// Certificate of the cluster's authority, ca.pem; addresses without http:// then use TLS.
    #[arg(long, global = true, env = "TIDEMILL_CA", value_name = "FILE", help_heading = COMMON)]
    pub ca: Option<PathBuf>,
    /// File that contains your token; TIDEMILL_TOKEN can contain the token itself. Not necessary after `tidemill login`.
    #[arg(long, global = true, env = "TIDEMILL_TOKEN_FILE", value_name = "FILE", help_heading = COMMON)]
    pub token_file: Option<PathBuf>,
    /// Environment of flows and connections whose names do not end with one, and of workers. With staging, `orders` means
    /// `orders@staging`.
    #[arg(long, global = true, env = "TIDEMILL_ENVIRONMENT", value_parser = environment_name, value_name = "NAME", help_heading = COMMON)]
    pub environment: Option<String>,
    /// Output format. JSON is one document, or one document per line if the command streams its results.
    #[arg(long, global = true, value_enum, default_value_t = Format::Table, help_heading = COMMON)]
    pub output: Format,
    // Without a default value here, because some commands need to know whether the user has set a limit.
    #[arg(long, global = true, value_parser = duration, value_name = "TIME", help = TIMEOUT, help_heading = COMMON)]
    pub timeout: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    Dev(commands::dev::Dev),
    Server(commands::server::Server),
    /// Define, publish, start and stop flows.
    #[command(subcommand)]
    Flow(commands::flow::Flow),
    Run(commands::run::Run),
    /// Publish Python, JavaScript and TypeScript files as flows, see their logs and change their settings.
    #[command(subcommand)]
    Code(commands::code::Code),
    /// Start executions, follow them and see their results.
    #[command(subcommand)]
    Execution(commands::execution::Execution),
    /// Preview schedules, pause or backfill them, and list their occurrences.
    #[command(subcommand)]
    Schedule(commands::schedule::Schedule),
    /// Send signals to the steps that wait for them.
    #[command(subcommand)]
    Signal(commands::signal::Signal),
    Get(commands::resource::get::Get),
    Describe(commands::resource::describe::Describe),
    Apply(commands::resource::apply::Apply),
    Diff(commands::resource::diff::Diff),
    Deploy(commands::deploy::Deploy),
    Delete(commands::resource::delete::Delete),
    /// List and test the connections to other APIs, and take their secrets away.
    #[command(subcommand)]
    Connection(commands::connection::Connection),
    /// Reach systems behind a firewall: invite machines there, run them, and see their state.
    #[command(subcommand)]
    Agent(commands::agent::Agent),
    /// Create and replace the key that protects the secrets of connections.
    #[command(subcommand)]
    Secrets(commands::secrets::Secrets),
    /// Read, export and verify the journal: one audit record for every change.
    #[command(subcommand)]
    Journal(commands::journal::Journal),
    /// Show and change the members of a cluster, and where its partitions are.
    #[command(subcommand)]
    Cluster(commands::cluster::Cluster),
    /// Back up the whole cluster, restore it, and practise that.
    #[command(subcommand)]
    Backup(commands::backup::Backup),
    /// Explain who may do what.
    #[command(subcommand)]
    Access(commands::access::Access),
    /// Create administrators, on a node itself.
    #[command(subcommand)]
    Admin(commands::admin::Admin),
    /// Create, list, replace and revoke the tokens with which people and programs sign in.
    #[command(subcommand)]
    Token(commands::token::Token),
    /// Create, list and delete tenants, which see nothing of each other.
    #[command(subcommand)]
    Tenant(commands::tenant::Tenant),
    /// Invite users and set their passwords.
    #[command(subcommand)]
    User(commands::user::User),
    Login(commands::login::Login),
    Logout(commands::logout::Logout),
    Whoami(commands::whoami::Whoami),
    /// Create, renew and show the certificates of the nodes. Needs no server.
    #[command(subcommand)]
    Cert(commands::cert::Cert),
    /// List the connected workers, and run those that come with this binary.
    #[command(subcommand)]
    Worker(commands::worker::Worker),
    Mcp(commands::mcp::Mcp),
    Completions(commands::completions::Completions),
}

/// The ids of the arguments for which an empty text means something.
const MAY_BE_EMPTY: [&str; 3] = ["connection", "description", "reason"];

impl Cli {
    /// Reads the command line, and rejects empty arguments. An empty one is usually a variable that is not set, and the API
    /// takes it for "all" or "none".
    pub fn read() -> Result<Self, clap::Error> {
        let mut command = Self::command();
        let matches = command.try_get_matches_from_mut(std::env::args_os())?;
        if let Some(name) = empty_argument(&command, &matches) {
            let message = format!("{name} is empty: give it a value, or leave it out");
            return Err(command.error(ErrorKind::InvalidValue, message));
        }
        Ok(Self {
            targets: Targets::new(&matches),
            ..Self::from_arg_matches(&matches)?
        })
    }
}

/// Returns the name of an argument that was given as an empty text, although that means nothing for it.
fn empty_argument(command: &clap::Command, matches: &ArgMatches) -> Option<String> {
    let own = command.get_arguments().find(|argument| {
        let id = argument.get_id().as_str();
        matches.value_source(id) == Some(ValueSource::CommandLine)
            && !MAY_BE_EMPTY.contains(&id)
            && matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .any(OsStr::is_empty)
    });
    own.map(ToString::to_string).or_else(|| {
        let (name, matches) = matches.subcommand()?;
        empty_argument(command.find_subcommand(name)?, matches)
    })
}

/// Checks the name of an environment. Workers can also have `*`, for all.
pub fn environment_name(text: &str) -> Result<String, &'static str> {
    // An empty name is probably a variable that is not set, which must not mean production.
    let is_valid = text == environment::ALL || environment::is_name(text);
    is_valid
        .then(|| text.to_owned())
        .ok_or(environment::NAME_RULE)
}

/// Parses a duration with its unit.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration: FlowDuration = text.parse().map_err(|error| format!("{error}"))?;
    Ok(Duration::from_millis(duration.ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_of_the_manual_parses() {
        for line in [
            "tidemill dev",
            "tidemill dev --data-dir x --grpc 127.0.0.1:1 --http 127.0.0.1:2 --peer 127.0.0.1:3",
            "tidemill server --config node.toml",
            "tidemill server --config node.toml --node-id 2 --data-dir d",
            "tidemill server --config node.toml --check-config",
            "tidemill flow apply a.yaml b.json --publish --start --without-workers",
            "tidemill flow list --status active --name-contains x --limit 5",
            "tidemill flow get f",
            "tidemill flow get f --document",
            "tidemill flow versions f",
            "tidemill flow owners f",
            "tidemill flow owners f --add user:ada --add service:ci --remove tenant",
            "tidemill flow list --hidden",
            "tidemill flow apply a.yaml --owner user:ada",
            "tidemill flow publish f --request-id r",
            "tidemill flow start f --flow-version 2 --no-wait",
            "tidemill flow stop f --cancel-running",
            "tidemill flow delete f",
            "tidemill flow validate a.yaml -",
            "tidemill run a.py",
            "tidemill run a.py region=eu limit=100 --request r.json --settings s.toml --watch",
            "tidemill code push a.py",
            "tidemill code push a.py --name a --schedule 5m --settings s.toml --owner user:ada --node n --no-start",
            "tidemill code list",
            "tidemill code logs a --limit 3 --failed",
            "tidemill code logs a --execution e",
            "tidemill code settings a region=eu limit=100 --file s.json --secret token --remove old",
            "tidemill code archive a --yes",
            "tidemill execution start f --data {} --wait --request-id r",
            "tidemill execution start f --data @file",
            "tidemill execution list f --state failed",
            "tidemill execution list --flow f --state failed",
            "tidemill execution list --state failed --state timed-out",
            "tidemill execution list --failed --since 1h --error HTTP_STATUS --node push",
            "tidemill execution list --request-id r --since 2027-01-01T00:00:00Z",
            "tidemill execution steps e --failed",
            "tidemill execution redrive --failed --flow f --since 1h --error E --request-id r",
            "tidemill worker list",
            "tidemill worker python --folder d --uv /opt/uv --concurrency 8 --downloads --source-packages",
            "tidemill worker python --only-endpoint --stop-at-eof --server-name n",
            "tidemill worker node d --only-endpoint --stop-at-eof --server-name n",
            "tidemill execution get e",
            "tidemill execution steps e --messages",
            "tidemill execution watch e",
            "tidemill execution cancel e --reason because",
            "tidemill execution redrive e --step 1 --step 2",
            "tidemill execution redrive --error CONNECTION_NEEDS_AUTHORIZATION --flow f",
            "tidemill schedule preview f --count 3",
            "tidemill schedule preview --schedule {}",
            "tidemill schedule preview --cron * --timezone UTC --from 2027-01-01T00:00:00Z --count 3",
            "tidemill schedule list --name-contains x",
            "tidemill schedule next f",
            "tidemill schedule get f",
            "tidemill schedule ledger f --from 2027-01-01T00:00:00Z --to 2028-01-01T00:00:00Z",
            "tidemill flow trigger f",
            "tidemill flow try f --data {} --node a --revision 3 --call-apis --wait",
            "tidemill flow trigger f --now --request-id r",
            "tidemill flow trigger f --data {}",
            "tidemill flow trigger --dry-run --request r.http",
            "tidemill flow trigger f --dry-run --request -",
            "tidemill flow trigger f --dry-run --path /new?a=1",
            "tidemill flow trigger f --dry-run --method POST --header a:b --body -",
            "tidemill flow trigger --dry-run --request r.http --scheme oih --secret-env S",
            "tidemill schedule ledger f --last 5",
            "tidemill get role",
            "tidemill get flow",
            "tidemill describe flow orders",
            "tidemill delete flow orders",
            "tidemill get service_account worker --output json",
            "tidemill describe user ada",
            "tidemill apply -f things.yaml -f setup/",
            "tidemill apply --file a.yaml b.yaml",
            "tidemill diff -f -",
            "tidemill delete token ci --request-id r",
            "tidemill connection list",
            "tidemill connection authorize ledger --no-browser",
            "tidemill connection test shop",
            "tidemill connection revoke shop",
            "tidemill secrets key",
            "tidemill secrets rotate",
            "tidemill journal tail --follow --partition 1",
            "tidemill journal export --out x.jsonl",
            "tidemill journal verify",
            "tidemill journal verify live",
            "tidemill journal verify x.jsonl",
            "tidemill cluster status",
            "tidemill cluster add 4 --peer a:1 --grpc a:2",
            "tidemill cluster remove 4",
            "tidemill cluster replicas 3 --no-wait",
            "tidemill cluster move 7 --from 3 --to 4",
            "tidemill cluster transfer --to 2 --partition 1",
            "tidemill cluster status --ca ca.pem --endpoint https://a:1",
            "tidemill backup create /mnt/backups --keep 14 --rate 50",
            "tidemill backup list s3://bucket/folder",
            "tidemill backup verify /mnt/backups 2027-01-01T030000.000000Z",
            "tidemill backup restore /mnt/backups --config node.toml --data-dir d",
            "tidemill backup rescue /mnt/backups --from a --from b",
            "tidemill backup drill /mnt/backups --dir /var/tmp",
            "tidemill cert create --config node.toml --out certs",
            "tidemill cert node 4 --host 10.0.0.4 --host b",
            "tidemill cert client billing",
            "tidemill cert renew",
            "tidemill cert show /etc/tidemill/tls",
            "tidemill dev --login",
            "tidemill whoami",
            "tidemill access check ada flows.control",
            "tidemill access permissions",
            "tidemill admin create ada --config node.toml",
            "tidemill admin create ada --link",
            "tidemill admin token",
            "tidemill token create t --user ada --expires 12h --permission flows.read",
            "tidemill token create t --service-account w --expires never",
            "tidemill token list",
            "tidemill token rotate t",
            "tidemill token delete t",
            "tidemill tenant create acme --admin bob --description Acme",
            "tidemill tenant admin acme bob",
            "tidemill tenant list",
            "tidemill tenant delete acme",
            "tidemill user password ada",
            "tidemill user invite bob",
            "tidemill user invite bob --role viewer --role starter",
            "tidemill login --no-browser",
            "tidemill logout",
            "tidemill worker example --concurrency 8 --delay 100ms",
            "tidemill completions bash",
            "tidemill --endpoint http://a:1,http://b:2 --output json --timeout 5s flow list",
            "tidemill flow list --output json --endpoint a:1 --token-file t",
        ] {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        for line in [
            "tidemill",
            "tidemill flow",
            "tidemill flow apply",
            "tidemill flow start",
            "tidemill execution list f --state dead",
            "tidemill execution list f --flow f",
            "tidemill get flows",
            "tidemill flow owners f --add ada",
            "tidemill run",
            "tidemill run a.py region",
            "tidemill code push a.py --schedule sometimes",
            "tidemill code settings a region",
            "tidemill code logs a --execution e --failed",
            "tidemill apply things.yaml",
            "tidemill delete role",
            "tidemill cluster add x --peer a:1 --grpc a:2",
            "tidemill schedule preview",
            "tidemill schedule preview f --schedule {}",
            "tidemill schedule preview f --cron x",
            "tidemill schedule preview f --from yesterday",
            "tidemill execution list --since yesterday",
            "tidemill execution list --failed --state failed",
            "tidemill execution redrive",
            "tidemill execution redrive --failed",
            "tidemill execution redrive e --since 1h",
            "tidemill execution redrive e --failed --since 1h",
            "tidemill execution redrive e --error E",
            "tidemill execution redrive --step 3 --error E",
            "tidemill execution redrive --since 1h",
            "tidemill flow trigger",
            "tidemill flow trigger f --dry-run --method PUT",
            "tidemill flow trigger f --dry-run --request r.http --body b",
            "tidemill flow trigger f --dry-run --request r.http --scheme oih --secret-env S",
            "tidemill flow trigger --dry-run --request r.http --scheme oih",
            "tidemill flow trigger f --request r.http",
            "tidemill cluster transfer",
            "tidemill cluster move 7 --to 4",
            "tidemill backup create",
            "tidemill backup create /mnt/backups --keep 0",
            "tidemill cert node 0",
            "tidemill --timeout 5 flow list",
            "tidemill --output xml flow list",
            "tidemill flow list --no-such-flag",
            // Everybody on the machine can see the arguments of a process.
            "tidemill flow list --token secret",
            "tidemill worker example --concurrency 0",
            "tidemill token create t",
            "tidemill token create t --user ada --service-account w",
            "tidemill token create t --user ada --expires always",
            "tidemill tenant create acme",
            "tidemill tenant admin acme",
            "tidemill user password ada secret",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn endpoints_are_separated_by_commas() {
        let cli = parse("tidemill --endpoint http://a:1,b:2 flow list").unwrap();
        assert_eq!(cli.global.endpoint, ["http://a:1", "b:2"]);
    }

    #[test]
    fn help_contains_examples_exit_codes_and_defaults() {
        let help = Cli::command().render_help().to_string();
        for part in [
            "flow apply orders.yaml --publish --start",
            "execution watch",
            "journal verify",
            "Exit codes: 0 success, 1 rejected or failed, 2 invalid usage, 3 no server reached, 4 not signed in",
            "TIDEMILL_ENDPOINT",
            "127.0.0.1:7450",
        ] {
            assert!(help.contains(part), "{part:?} is missing in:\n{help}");
        }
    }

    #[test]
    fn every_command_and_argument_has_a_help_text() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no help text");
            for argument in command.get_arguments() {
                assert!(
                    argument.get_help().is_some(),
                    "{path}: {} has no help text",
                    argument.get_id()
                );
            }
            for inner in command.get_subcommands().filter(|c| c.get_name() != "help") {
                check(inner, &path);
            }
        }
        let mut command = Cli::command();
        command.build();
        for inner in command.get_subcommands().filter(|c| c.get_name() != "help") {
            check(inner, "tidemill");
        }
    }
}
