//! Creates administrators. Those of the tenant `default` are created through a Unix socket in the data directory:
//! `tidemill admin create`.
//!
//! Only root and the system user of the node can use the socket. Both can read all data anyway, so the socket gives
//! nothing away. No open port offers to make somebody an administrator of the cluster.
//!
//! Code of flows runs as the same system user, and older kernels let it connect to sockets. So each request also needs a
//! key from a file in the data directory, which the sandbox of this code hides. Each start of the node creates a new key.

use std::{
    fs,
    io::{ErrorKind, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Serialize};
use tidemill_core::command::{CatalogCommand, RecoverAdmin};
use tidemill_leader::{checks::CheckResult, peer::PeerCall};
use tidemill_node::clock;
use tidemill_proto::{
    convert,
    peer::v1::{RecoverAdminRequest, RecoverAdminResponse},
    v1::Token,
};
use tidemill_types::{
    Scope, TenantId,
    token::{TokenKind, TokenText, is_well_formed},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic_types::StatusExt as _;

use crate::{Lifetime, Node, TokenHash, catch_up, invitation_url, peers::enforce_patiently};

/// Name of the socket in the data directory.
pub const SOCKET: &str = "admin.sock";
/// Name of the file with the key for requests, in the data directory.
const KEY: &str = "admin.key";
/// Maximum length of the path of a socket. The operating system has no room for more.
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// The answer to a request without the key.
const WRONG_KEY: &str = "the node needs the key in its file admin.key: use the `tidemill` program of the node's own \
                         release, and run it again if the node has just started";
/// Maximum size of a request. A name needs far less.
const REQUEST_BYTES_MAX: u64 = 4 * 1024;
/// Maximum time for a request and its answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay before the node tries again to accept a connection, or to create the first administrator.
const RETRY: Duration = Duration::from_secs(1);
/// Number of days for which the token of a new administrator is valid.
pub const TOKEN_DAYS: u32 = 90;
/// The first administrator, if the configuration names a file with the token.
const FIRST_ADMIN: &str = "admin";

#[derive(Deserialize, Serialize)]
struct Request {
    name: String,
    /// Whether the administrator gets an invitation instead of a token.
    #[serde(default)]
    invite: bool,
    /// The content of the file [`KEY`]. Programs of older releases send none.
    #[serde(default)]
    key: String,
}

/// A new token for an administrator. It has no debug output, so that the token cannot get into a log.
#[derive(Deserialize, Serialize)]
pub struct AdminToken {
    /// The text of the token. It cannot be read again.
    pub text: String,
    /// For an invitation: the address of the page where the administrator chooses a password. Otherwise empty.
    #[serde(default)]
    pub url: String,
}

/// Creates or resets an administrator. The node with this data directory must be running on this machine. With
/// `invite`, the administrator gets an invitation instead of a token.
///
/// # Errors
/// The node cannot be reached, or its cluster has no leader.
pub async fn create(data_dir: &Path, name: &str, invite: bool) -> anyhow::Result<AdminToken> {
    let path = socket_path(data_dir)?;
    let connected = UnixStream::connect(&path).await;
    let mut stream = connected.map_err(|error| {
        let what_to_do = if error.kind() == ErrorKind::PermissionDenied {
            "run this command as root or as the node's system user"
        } else {
            // A node opens the socket when it has joined its cluster.
            "run this command on a node that is ready, and name its configuration with --config"
        };
        let path = path.display();
        anyhow!("cannot reach the node through {path}: {what_to_do}: {error}")
    })?;
    let request = Request {
        name: name.to_owned(),
        invite,
        key: read_key(data_dir)?,
    };
    stream.write_all(&serde_json::to_vec(&request)?).await?;
    stream.shutdown().await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer: Result<AdminToken, String> =
        serde_json::from_slice(&answer).context("the node has not answered; see its log")?;
    answer.map_err(anyhow::Error::msg)
}

/// Reads the key of the running node. Nodes of older releases have none, and need none.
fn read_key(data_dir: &Path) -> anyhow::Result<String> {
    let path = data_dir.join(KEY);
    match fs::read_to_string(&path) {
        Ok(key) => Ok(key),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error).with_context(|| {
            let path = path.display();
            format!("cannot read {path}: run this command as root or as the node's system user")
        }),
    }
}

/// Creates the key for the requests of this run of the node.
fn create_key(data_dir: &Path) -> anyhow::Result<String> {
    let path = data_dir.join(KEY);
    let key = format!(
        "{:032x}{:032x}",
        rand::random::<u128>(),
        rand::random::<u128>()
    );
    let write = || {
        // A new file, so that nobody has the old one open or has given it other permissions.
        remove(&path)?;
        let mut options = fs::File::options();
        options.write(true).create_new(true).mode(0o600);
        options.open(&path)?.write_all(key.as_bytes())
    };
    write().with_context(|| path.display().to_string())?;
    Ok(key)
}

/// Removes a file if it exists.
fn remove(path: &Path) -> std::io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the text of a new token. It is valid as soon as a node finds it in `access.first_admin_token_file`.
#[must_use]
pub fn new_token() -> TokenText {
    TokenText::new(TokenKind::Personal, rand::random())
}

fn socket_path(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let path = data_dir.join(SOCKET);
    let bytes = path.as_os_str().len();
    ensure!(
        bytes <= SOCKET_PATH_BYTES_MAX,
        "the path {} has {bytes} bytes, but the path of a socket may have at most {SOCKET_PATH_BYTES_MAX}: use a shorter data_dir",
        path.display()
    );
    Ok(path)
}

/// Serves the socket until `stop` is cancelled. Also creates the first administrator if the configuration asks for it.
pub fn serve(node: &Arc<Node>, stop: CancellationToken) -> JoinHandle<()> {
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let tasks = async { tokio::join!(create_first(&node), serve_socket(&node)) };
        stop.run_until_cancelled(tasks).await;
        // Nobody answers it any more, and some backup programs cannot copy a socket.
        for name in [SOCKET, KEY] {
            let _ = tokio::fs::remove_file(node.config.data_dir.join(name)).await;
        }
    })
}

async fn serve_socket(node: &Arc<Node>) {
    let folder = &node.config.data_dir;
    let opened = create_key(folder).and_then(|key| Ok((listen(folder)?, key)));
    let (listener, key) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            let error = format!("{error:#}");
            tracing::warn!(error, "`tidemill admin create` does not work on this node");
            return;
        }
    };
    loop {
        let answered = match listener.accept().await {
            Ok((stream, _)) => timeout(REQUEST_TIMEOUT, answer(node, stream, &key)).await,
            Err(error) => {
                sleep(RETRY).await;
                Ok(Err(error.into()))
            }
        };
        if let Err(error) = answered.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            let error = format!("{error:#}");
            tracing::warn!(error, "a request through the admin socket has failed");
        }
    }
}

fn listen(data_dir: &Path) -> anyhow::Result<UnixListener> {
    let path = socket_path(data_dir)?;
    // The socket of the last run is still there. No other node uses this data directory, because the store is locked.
    remove(&path).with_context(|| path.display().to_string())?;
    let listener = UnixListener::bind(&path).with_context(|| path.display().to_string())?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn answer(node: &Arc<Node>, mut stream: UnixStream, key: &str) -> anyhow::Result<()> {
    // For a moment after its creation, the socket's file may allow others to connect.
    let user = stream.peer_cred()?.uid();
    let own = rustix::process::geteuid().as_raw();
    ensure!(
        user == 0 || user == own,
        "system user {user} may not do this"
    );
    let mut request = Vec::new();
    let mut limited = (&mut stream).take(REQUEST_BYTES_MAX);
    limited.read_to_end(&mut request).await?;
    // `cluster create` only checks that the node runs.
    if request.is_empty() {
        return Ok(());
    }
    let request: Request = serde_json::from_slice(&request)?;
    if !is_key(&request.key, key) {
        let answer: Result<AdminToken, _> = Err(WRONG_KEY);
        stream.write_all(&serde_json::to_vec(&answer)?).await?;
        stream.shutdown().await?;
        return Err(anyhow!("system user {user} has sent a wrong key"));
    }
    let Request { name, invite, .. } = request;
    let by = format!("system user {user} on node {}", node.config.node_id);
    let tenant = TenantId::DEFAULT_NAME.to_owned();
    let answer = match recover_anywhere(node, tenant, name, &operator(&by), invite).await {
        Ok(token) => Ok(AdminToken {
            text: token.expose().to_owned(),
            url: if invite {
                invitation_url(node, token.expose())
            } else {
                String::new()
            },
        }),
        Err(status) => Err(described(&status)),
    };
    stream.write_all(&serde_json::to_vec(&answer)?).await?;
    stream.shutdown().await?;
    Ok(())
}

/// Compares hashes, so that the time tells nothing about the right key.
fn is_key(given: &str, key: &str) -> bool {
    TokenHash::of(given) == TokenHash::of(key)
}

/// Returns the message of an error with the problems that it lists, such as an invalid name.
fn described(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let request = status.get_details_bad_request();
    let problems = request.map(|request| request.field_violations);
    for problem in problems.unwrap_or_default() {
        if !text.contains(&problem.description) {
            text.push_str(": ");
            text.push_str(&problem.description);
        }
    }
    text
}

/// Creates the first administrator with the token in `access.first_admin_token_file`. The file is not read if there is
/// an administrator already.
async fn create_first(node: &Arc<Node>) {
    while !catch_up(node).await {
        sleep(RETRY).await;
    }
    if node.access.table().has_admin() {
        return;
    }
    let Some(file) = &node.config.first_admin_token_file else {
        if node.config.needs_token() {
            tracing::info!(
                "there is no administrator yet: run `tidemill admin create NAME` on this node"
            );
        }
        return;
    };
    let text = match tokio::fs::read_to_string(file).await {
        Ok(text) => text,
        Err(error) => {
            let file = file.display();
            tracing::error!(%file, %error, "cannot read the token of the first administrator");
            return;
        }
    };
    let text = text.trim();
    if !is_well_formed(text) {
        let file = file.display();
        tracing::error!(%file, "the file has no valid token for the first administrator: create one with `tidemill admin token`");
        return;
    }
    let by = format!("first_admin_token_file of node {}", node.config.node_id);
    let tenant = TenantId::DEFAULT_NAME.to_owned();
    let request = RecoverAdminRequest {
        // The other nodes may do the same at this moment.
        only_new: true,
        ..recover_request(tenant, FIRST_ADMIN.into(), text, lasting_token(), by)
    };
    loop {
        match request.ask_catalog(node).await {
            Ok(RecoverAdminResponse { changed: true }) => {
                tracing::info!(user = FIRST_ADMIN, "created the first administrator");
                return;
            }
            // Another node was faster, or the user exists without the role.
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(%error, "cannot create the first administrator yet, trying again");
                sleep(RETRY).await;
            }
        }
    }
}

/// Returns the scope of somebody who needs no account, because they have access to a node's machine.
fn operator(actor: &str) -> Scope {
    Scope {
        actor: actor.into(),
        ..Scope::open()
    }
}

/// Returns a token for an administrator. It has no hash yet.
fn lasting_token() -> Token {
    let valid_ms = u64::from(TOKEN_DAYS) * 24 * 60 * 60 * 1_000;
    Token {
        expires_at: Some(convert::timestamp(clock::corrected().plus_millis(valid_ms))),
        ..Token::default()
    }
}

fn recover_request(
    tenant: String,
    name: String,
    text: &str,
    token: Token,
    by: String,
) -> RecoverAdminRequest {
    let token = Token {
        description: "For an administrator without another token.".into(),
        hash: TokenHash::of(text).to_bytes(),
        last_four: text[text.len() - 4..].to_owned(),
        ..token
    };
    RecoverAdminRequest {
        tenant,
        name,
        token: Some(token),
        only_new: false,
        by,
        request_id: format!("admin-{:032x}", rand::random::<u128>()),
    }
}

/// Creates or resets an administrator of a tenant, and returns the new token. With `invite`, this is an invitation.
/// Works on every node.
pub async fn recover_anywhere(
    node: &Arc<Node>,
    tenant: String,
    name: String,
    by: &Scope,
    invite: bool,
) -> Result<TokenText, Status> {
    let (text, token) = if invite {
        let text = TokenText::new(TokenKind::Invitation, rand::random());
        let token = Token {
            invitation: true,
            ..Lifetime::INVITATION.token()
        };
        (text, token)
    } else {
        (new_token(), lasting_token())
    };
    let request = recover_request(tenant, name, text.expose(), token, by.actor.to_string());
    request.ask_leader(node, &node.catalog, Some(by)).await?;
    Ok(text)
}

impl PeerCall<Node> for RecoverAdminRequest {
    /// Creates or resets an administrator.
    async fn serve(
        self,
        node: &Arc<Node>,
        client: Option<&Scope>,
    ) -> CheckResult<RecoverAdminResponse> {
        let command = CatalogCommand::RecoverAdmin(RecoverAdmin {
            tenant: self.tenant,
            name: self.name,
            token: self.token.unwrap_or_default(),
            only_new: self.only_new,
            by: client.cloned().unwrap_or_else(|| operator(&self.by)),
            request_id: self.request_id,
        });
        let reply = node.catalog.ask(command).await?;
        enforce_patiently(node).await;
        Ok(RecoverAdminResponse {
            changed: reply.changed,
        })
    }
}

#[cfg(test)]
mod tests {
    use tidemill_core::Rejection;
    use tidemill_flow::Problem;
    use tidemill_leader::actor::AskError;

    use super::*;

    #[tokio::test]
    async fn socket_can_be_opened_again_and_belongs_to_its_user() {
        let folder = tempfile::tempdir().expect("a folder");
        for _ in 0..2 {
            let listener = listen(folder.path()).expect("a socket");
            let socket = folder.path().join(SOCKET);
            let mode = fs::metadata(&socket).expect("a file").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            let connected = UnixStream::connect(&socket).await;
            assert!(connected.is_ok());
            drop(listener);
        }
    }

    #[test]
    fn each_start_has_a_new_key_that_only_its_user_can_read() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(KEY);
        assert_eq!(read_key(folder.path()).expect("an older node"), "");
        fs::write(&path, "old").expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("changed");
        let first = create_key(folder.path()).expect("created");
        let mode = fs::metadata(&path).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(read_key(folder.path()).expect("readable"), first);
        let second = create_key(folder.path()).expect("created again");
        assert!(is_key(&second, &second));
        assert!(!is_key(&first, &second) && !is_key("", &second));
    }

    #[test]
    fn error_of_an_invalid_name_says_what_is_wrong_with_it() {
        let problem = Problem::error("/name", "invalid_value", "must be printable");
        let rejection = Rejection::InvalidDocument(vec![problem]);
        let status = Status::from(AskError::Rejected(rejection));
        assert_eq!(
            described(&status),
            "the document has 1 problem(s): must be printable"
        );
        let rejection = Rejection::invalid("name", "is too long");
        let status = Status::from(AskError::Rejected(rejection));
        assert_eq!(described(&status), status.message());
    }

    #[tokio::test]
    async fn error_says_why_the_socket_cannot_be_used() {
        let folder = tempfile::tempdir().expect("a folder");
        let error =
            |result: anyhow::Result<AdminToken>| format!("{:#}", result.err().expect("fails"));
        let not_running = error(create(folder.path(), "ada", false).await);
        assert!(
            not_running.contains("admin.sock: run this command on a node that is ready"),
            "{not_running}"
        );
        let long = folder.path().join("x".repeat(SOCKET_PATH_BYTES_MAX));
        let too_long = error(create(&long, "ada", false).await);
        assert!(too_long.contains("at most 107"), "{too_long}");
        assert!(listen(&long).is_err());
    }
}
