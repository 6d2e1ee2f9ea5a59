//! Shared by all commands: the cluster's addresses and certificate, the token, the timeout and the output format.

use std::{ffi::OsString, path::PathBuf, time::Duration};

use tidemill_core::resource;
use tidemill_sdk::{CaFile, Client, ClientBuilder, ClientError, Method, Token};
use tidemill_types::environment;
use tokio::time::{Instant, sleep};

use crate::{cli::Global, failure::Failure, logins::Logins, output::Output};

/// Maximum time for one connection attempt. Nodes on other machines may need this long.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// How long commands keep trying if the user sets no limit.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// The same while the address refuses connections, because it may be wrong.
const TIMEOUT_REFUSED: Duration = Duration::from_secs(5);
/// Pause between two attempts to reach a server.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The environment variable that can contain the token itself.
const VARIABLE: &str = "TIDEMILL_TOKEN";

fn variable() -> Option<OsString> {
    std::env::var_os(VARIABLE).filter(|text| !text.is_empty())
}

#[derive(Debug)]
pub struct Context {
    pub endpoints: Vec<String>,
    pub timeout: Duration,
    /// The same, if the user has set it.
    pub timeout_given: Option<Duration>,
    pub output: Output,
    /// The environment that the user has chosen, also `default`. Empty if there is none.
    pub environment: String,
    token_file: Option<PathBuf>,
    ca: Option<PathBuf>,
}

impl Context {
    pub fn new(global: &Global, output: Output) -> Self {
        Self {
            endpoints: global.endpoint.clone(),
            timeout: global.timeout.unwrap_or(TIMEOUT_DEFAULT),
            timeout_given: global.timeout,
            output,
            environment: global.environment.clone().unwrap_or_default(),
            token_file: global.token_file.clone(),
            ca: global.ca.clone(),
        }
    }

    /// Returns the name of a resource in the chosen environment, if each environment has its own of this kind.
    pub fn resource_name(&self, kind: &str, name: String) -> String {
        let spec = resource::kind(kind).ok();
        if spec.is_some_and(|spec| resource::declared(&spec).in_environment) {
            let name = environment::by_default(&name, &self.environment);
            // The server knows the resources of `default` only by their plain names.
            name.strip_suffix("@default").unwrap_or(&name).to_owned()
        } else {
            name
        }
    }

    /// Returns the name that the flow of a document has in the chosen environment.
    pub fn flow_name(&self, name: &str) -> String {
        environment::qualified(name, &self.environment)
    }

    /// Returns a flow as the client sends it. Commands that destroy something print this, so that people see the environment.
    pub fn flow_as_sent(&self, flow: &str) -> String {
        environment::flow_by_default(flow, &self.environment)
    }

    /// Returns the caller's token: from the file if there is one, otherwise from `TIDEMILL_TOKEN`, otherwise from
    /// `tidemill login`.
    pub fn token(&self) -> Result<Option<Token>, Failure> {
        if let Some(file) = &self.token_file {
            return Ok(Some(Token::from_file(file)?));
        }
        if let Some(text) = variable() {
            return Ok(Some(Token::new(&text.to_string_lossy())?));
        }
        let login = self.logins().find();
        // The caller has probably meant a token with fewer permissions.
        if login.is_some() && std::env::var_os(VARIABLE).is_some() {
            let problem =
                format!("{VARIABLE} is empty: give it a token, or unset it to use your login");
            return Err(Failure::usage(problem));
        }
        Ok(login.map(Token::from_file).transpose()?)
    }

    /// Returns where the caller has given a token, for people. It takes precedence over `tidemill login`.
    pub fn given_token(&self) -> Option<String> {
        let file = self.token_file.as_ref();
        let file = file.map(|file| format!("the token file {}", file.display()));
        file.or_else(|| variable().map(|_| VARIABLE.to_owned()))
    }

    /// Returns the tokens from `tidemill login` for this cluster.
    pub fn logins(&self) -> Logins {
        Logins::new(&self.endpoints, self.ca.is_some())
    }

    /// Returns the certificate of the cluster's authority, if there is a file with it.
    pub fn ca(&self) -> Result<Option<CaFile>, Failure> {
        let opened = self.ca.as_ref().map(|file| {
            CaFile::open(file)
                .map_err(|error| Failure::failed("FILE", format!("{}: {error}", file.display())))
        });
        opened.transpose()
    }

    fn configure(
        &self,
        client: ClientBuilder,
        token: Option<Token>,
    ) -> Result<ClientBuilder, Failure> {
        Ok(client
            .token(token)
            .ca_file(self.ca()?)
            .environment(&self.environment)
            .timeout(self.timeout)
            .connect_timeout(self.timeout.min(CONNECT_TIMEOUT_MAX)))
    }

    /// Connects to the cluster.
    pub async fn client(&self) -> Result<Client, Failure> {
        self.client_with(self.token()?).await
    }

    /// Connects to the cluster. Names without an environment belong to this one.
    pub async fn client_in(&self, environment: &str) -> Result<Client, Failure> {
        let client = self.configure(Client::builder(&self.endpoints), self.token()?)?;
        self.connect(client.environment(environment)).await
    }

    /// Connects to the cluster with this token, or without one. Waits for a server that has just been started.
    pub async fn client_with(&self, token: Option<Token>) -> Result<Client, Failure> {
        let client = self.configure(Client::builder(&self.endpoints), token)?;
        self.connect(client).await
    }

    async fn connect(&self, client: ClientBuilder) -> Result<Client, Failure> {
        let connect = async || client.clone().connect().await.map_err(Failure::from);
        self.until_reached(connect).await
    }

    /// Repeats an attempt while no server is reachable or ready, until the time limit.
    pub async fn until_reached<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let begin = Instant::now();
        let mut is_first = true;
        loop {
            let failure = match attempt().await {
                Err(failure) if failure.is_temporary() => failure,
                outcome => return outcome,
            };
            let timeout = self.timeout_after(&failure);
            if begin.elapsed() + RETRY_PAUSE >= timeout {
                return Err(failure);
            }
            if std::mem::take(&mut is_first) {
                let why = failure.message();
                let note = format!("{why}; trying again for {timeout:?} (--timeout)");
                self.output.note(note);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns how long to keep trying after this failure.
    fn timeout_after(&self, failure: &Failure) -> Duration {
        // The client reports the cause only as a text, and only for one of the addresses. Another one may be slow to answer.
        let is_refused =
            self.endpoints.len() == 1 && failure.message().contains("Connection refused");
        match self.timeout_given {
            None if is_refused => TIMEOUT_REFUSED,
            _ => self.timeout,
        }
    }

    /// Returns the address of a node for a client. The cluster reports addresses without `https://`.
    fn address_of(&self, address: &str) -> String {
        let is_secure = |endpoint: &String| endpoint.starts_with("https://");
        if self.endpoints.iter().any(is_secure) && !address.contains("://") {
            format!("https://{address}")
        } else {
            address.to_owned()
        }
    }

    /// Connects to this node only.
    pub async fn client_of(&self, address: &str) -> Result<Client, Failure> {
        let builder = Client::builder([self.address_of(address)]);
        let client = self.configure(builder, self.token()?)?;
        Ok(client.discover(false).connect().await?)
    }

    /// Creates a client for this node only, which sends each request once. It does not connect yet.
    pub fn client_without_retry(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<Client, Failure> {
        let builder = Client::builder([self.address_of(address)]);
        let client = self.configure(builder, self.token()?)?;
        let client = client.discover(false).retry(false);
        let client = client.timeout(timeout).connect_timeout(timeout).lazy();
        Ok(client.map_err(|error| ClientError::invalid("endpoint", error.to_string()))?)
    }

    /// Connects to the cluster and sends one request.
    pub async fn send<M: Method>(&self, request: M) -> Result<M::Answer, Failure> {
        Ok(self.client().await?.send(request).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    #[test]
    fn refused_connection_is_not_tried_for_long_unless_the_user_asks_for_it() {
        let refused = "cannot connect to a:1: Connection refused (os error 111)";
        let given = Some(Duration::from_secs(60));
        for (endpoints, timeout, message, expected) in [
            (1, None, refused, TIMEOUT_REFUSED),
            (2, None, refused, TIMEOUT_DEFAULT),
            (1, None, "the catalog has no leader", TIMEOUT_DEFAULT),
            (1, given, refused, Duration::from_secs(60)),
        ] {
            let global = Global {
                endpoint: vec!["127.0.0.1:1".to_owned(); endpoints],
                ca: None,
                token_file: None,
                output: Format::Table,
                timeout,
                environment: None,
            };
            let context = Context::new(&global, Output::new(Format::Table));
            let failure = Failure::failed("X", message);
            assert_eq!(context.timeout_after(&failure), expected, "{message}");
        }
    }
}
