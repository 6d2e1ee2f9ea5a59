//! Access control in a campaign: the certificates of the nodes, and the tokens of clients and workers.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use tidemill_sdk::{
    Client, ClientBuilder, Token, WorkerBuilder,
    api::{
        ApplyResourceRequest, CreateTokenRequest, DeleteResourceRequest, Grant,
        ListResourcesRequest, Resource, ServiceAccount, Token as TokenSpec, WhoAmIRequest,
        resource::Spec, token::Owner,
    },
    new_request_id,
};
use tokio::time::sleep;
use tonic::{
    Request,
    transport::{Certificate, ClientTlsConfig, Endpoint},
};

use crate::{http::Http, until};

/// If this environment variable is set, campaigns run without certificates and tokens.
const PLAIN: &str = "TIDEMILL_CAMPAIGN_PLAIN";
/// The service account of all workers.
const WORKERS: &str = "workers";
/// Pause before another attempt to replace a token.
const PAUSE: Duration = Duration::from_millis(300);

/// Returns whether the caller wants campaigns without certificates and tokens.
#[must_use]
pub fn is_plain() -> bool {
    std::env::var_os(PLAIN).is_some_and(|value| !value.is_empty() && value != "0")
}

/// The settings with which clients and workers connect to the nodes. The default is for nodes without access control.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// Connects to the HTTP ports.
    pub http: Http,
    /// Certificate of the authority (PEM).
    ca: Option<Vec<u8>>,
    files: Option<TokenFiles>,
}

/// The files that clients need.
#[derive(Clone, Debug)]
struct TokenFiles {
    /// The certificate of the authority.
    ca: PathBuf,
    admin: PathBuf,
    workers: PathBuf,
}

impl Credentials {
    /// Returns the options for a client that may do everything.
    ///
    /// # Errors
    /// If the administrator's token cannot be read.
    pub fn client(&self, endpoints: &[String]) -> Result<ClientBuilder> {
        let token = match &self.files {
            Some(files) => Some(Token::from_file(&files.admin)?),
            None => None,
        };
        let client = Client::builder(endpoints).ca(self.ca.clone());
        Ok(client.token(token))
    }

    /// Returns the options for a command that may do everything.
    #[must_use]
    pub fn options(&self) -> Vec<String> {
        let files = self.files.iter();
        let options = files.flat_map(|files| [("--ca", &files.ca), ("--token-file", &files.admin)]);
        let options = options.map(|(option, file)| [option.to_owned(), file.display().to_string()]);
        options.flatten().collect()
    }

    /// Adds the certificate and the token to the options of a worker.
    ///
    /// # Errors
    /// If the workers' token cannot be read.
    pub fn worker(&self, worker: WorkerBuilder) -> Result<WorkerBuilder> {
        let token = match &self.files {
            Some(files) => Some(Token::from_file(&files.workers)?),
            None => None,
        };
        Ok(worker.ca(self.ca.clone()).token(token))
    }

    /// Returns the endpoint for a worker that does not use the SDK.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn endpoint(&self, address: String) -> Result<Endpoint> {
        let endpoint = Endpoint::from_shared(address)?;
        match &self.ca {
            Some(ca) => {
                let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
                Ok(endpoint.tls_config(tls)?)
            }
            None => Ok(endpoint),
        }
    }

    /// Returns a request with the workers' current token.
    ///
    /// # Errors
    /// If the token cannot be read.
    pub fn of_worker<M>(&self, message: M) -> Result<Request<M>> {
        let mut request = Request::new(message);
        if let Some(files) = &self.files {
            let header = bearer(&files.workers)?.parse()?;
            request.metadata_mut().insert("authorization", header);
        }
        Ok(request)
    }

    /// Reads a metric of a node. Waits until the node can check the token: it must first reach the catalog's leader.
    ///
    /// # Errors
    /// If the node does not return its metrics in time.
    pub async fn metric(&self, address: &str, name: &str) -> Result<f64> {
        let authorization = match &self.files {
            Some(files) => bearer(&files.admin)?,
            None => String::new(),
        };
        let headers = [("authorization", &*authorization)];
        let headers = &headers[..usize::from(!authorization.is_empty())];
        let read = async || self.http.metrics(address, headers).await.ok();
        let metrics = until(&format!("metrics of {address}"), read).await?;
        Ok(metrics.get(name).copied().unwrap_or_default())
    }

    /// Returns whether a log contains one of the current tokens.
    #[must_use]
    pub fn are_in(&self, log: &str) -> bool {
        let files = self.files.iter();
        let mut files = files.flat_map(|files| [&files.admin, &files.workers]);
        files.any(|file| fs::read_to_string(file).is_ok_and(|token| log.contains(token.trim())))
    }

    /// Waits for the first administrator, and creates the account of the workers with its first token.
    ///
    /// # Errors
    /// If the cluster does not accept the administrator's token in time, or rejects the account.
    pub async fn create_accounts(&self, client: &Client) -> Result<()> {
        if self.files.is_none() {
            return Ok(());
        }
        let is_known = async || client.send(WhoAmIRequest {}).await.ok();
        until("the first administrator exists", is_known).await?;
        let account = ServiceAccount {
            grants: vec![Grant {
                role: "worker".to_owned(),
                environments: Vec::new(),
            }],
            ..ServiceAccount::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(Resource {
                name: WORKERS.to_owned(),
                spec: Some(account.into()),
                ..Resource::default()
            }),
            ..ApplyResourceRequest::default()
        };
        client.send(request).await?;
        self.replace_token(client).await
    }

    /// Gives the workers a new token, and revokes all others. Repeats this until the cluster has done it.
    pub async fn rotate(self, client: Client) {
        while self.replace_token(&client).await.is_err() {
            sleep(PAUSE).await;
        }
    }

    async fn replace_token(&self, client: &Client) -> Result<()> {
        let files = self.files.as_ref().context("the nodes need no tokens")?;
        // Use a new name for each attempt: if an answer is lost, nobody knows the text of its token.
        let name = format!("{WORKERS}-{}", new_request_id());
        let owner = Some(Owner::ServiceAccount(WORKERS.to_owned()));
        let request = CreateTokenRequest {
            name: name.clone(),
            token: Some(TokenSpec {
                owner: owner.clone(),
                ..TokenSpec::default()
            }),
            request_id: String::new(),
        };
        let text = client.send(request).await?.text;
        ensure!(!text.is_empty(), "the answer with the token was lost");
        let new = files.workers.with_extension("new");
        fs::write(&new, text)?;
        fs::rename(&new, &files.workers)?;
        let kind = "token".to_owned();
        let request = ListResourcesRequest {
            kind: kind.clone(),
            page: None,
        };
        for old in client.send(request).await?.resources {
            let is_old = matches!(&old.spec, Some(Spec::Token(token)) if token.owner == owner);
            if is_old && old.name != name {
                let request = DeleteResourceRequest {
                    kind: kind.clone(),
                    name: old.name,
                    ..DeleteResourceRequest::default()
                };
                client.send(request).await?;
            }
        }
        Ok(())
    }
}

/// Returns the value of the header `authorization` for the token in a file.
fn bearer(file: &Path) -> Result<String> {
    Ok(format!("Bearer {}", fs::read_to_string(file)?.trim()))
}

/// The authority that signs the certificates of the nodes, as `tidemill cert` creates it.
#[derive(Clone, Debug)]
pub struct Authority {
    binary: PathBuf,
    /// The folder with all certificates.
    folder: PathBuf,
    /// The file with the first administrator's token.
    admin: PathBuf,
}

impl Authority {
    /// Creates the certificates for all nodes in a configuration, and the token of the first administrator.
    ///
    /// # Errors
    /// If a command fails.
    pub fn create(binary: &Path, folder: &Path, config: &Path) -> Result<(Self, Credentials)> {
        let authority = Self {
            binary: binary.to_owned(),
            folder: folder.join("certs"),
            admin: folder.join("admin-token"),
        };
        let (out, config) = (authority.out(), config.display().to_string());
        authority.run(&["cert", "create", "--config", &config, "--out", &out])?;
        fs::write(&authority.admin, authority.run(&["admin", "token"])?)?;
        let ca = fs::read(authority.folder.join("ca.pem"))?;
        let credentials = Credentials {
            http: Http::with_ca(&ca)?,
            ca: Some(ca),
            files: Some(TokenFiles {
                ca: authority.folder.join("ca.pem"),
                admin: authority.admin.clone(),
                workers: folder.join("worker-token"),
            }),
        };
        Ok((authority, credentials))
    }

    fn out(&self) -> String {
        self.folder.display().to_string()
    }

    fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.binary);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("TIDEMILL_") {
                command.env_remove(name);
            }
        }
        let output = command.args(args).stdin(Stdio::null()).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "tidemill {args:?}: {error}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Creates the certificate of a node that joins.
    ///
    /// # Errors
    /// If the command fails.
    pub fn add(&self, id: u64, address: &str) -> Result<()> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let (id, out) = (id.to_string(), self.out());
        self.run(&["cert", "node", &id, "--host", host, "--out", &out])?;
        Ok(())
    }

    /// Renews all certificates.
    ///
    /// # Errors
    /// If the command fails.
    pub fn renew(&self) -> Result<()> {
        self.run(&["cert", "renew", &self.out()])?;
        Ok(())
    }

    /// Returns the sections of a node's configuration that turn on certificates and tokens.
    #[must_use]
    pub fn settings(&self, id: u64) -> String {
        let own = self.folder.join(format!("node-{id}"));
        let file = |name: &str| own.join(name).display().to_string();
        format!(
            "\n[tls]\nca = {:?}\ncertificate = {:?}\nkey = {:?}\n\n[access]\nfirst_admin_token_file = {:?}\n",
            file("ca.pem"),
            file("certificate.pem"),
            file("key.pem"),
            self.admin.display().to_string()
        )
    }
}
