//! Exchanges an invitation for the token of this machine.
//!
//! The machine creates its token itself, stores it, and sends only the hash. So an answer that is lost loses nothing.

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use tidemill_proto::v1::{GetAuthorityRequest, GetMachineRequest, JoinAgentRequest};
use tidemill_types::{
    agent::is_machine_name,
    token::{TokenKind, TokenText},
};
use tonic::{Code, Request, Status};
use url::Url;

use crate::{
    AgentError, Folder,
    folder::{CA, Settings, TOKEN},
    host,
    line::{Line, Trust, call, endpoint, signed},
    upgrade,
};

/// The token of a machine that has not joined yet.
const NEXT_TOKEN: &str = "token.next";
/// The hash of the invitation with which the machine has joined.
const INVITATION: &str = "invitation";
/// How often the request is repeated at one node, and after which pause.
const REPEATS_MAX: usize = 5;
const REPEAT_PAUSE: std::time::Duration = std::time::Duration::from_secs(1);

/// The settings with which a machine joins an agent.
pub struct Invitation {
    /// The addresses of the nodes.
    pub endpoints: Vec<String>,
    /// The text from `InviteMachine`.
    pub text: String,
    /// The SHA-256 of the cluster's authority, in hexadecimal digits. Without it, `ca.pem` or the system decides.
    pub ca_hash: Option<String>,
    /// Name of this machine. `None` means its host name.
    pub machine: Option<String>,
}

/// Joins an agent, and returns a sentence about it. Returns `None` if the machine has joined with this invitation before.
///
/// # Errors
/// No node can be reached, the invitation does not work, or the folder cannot be written.
pub async fn join(folder: &Folder, invitation: Invitation) -> Result<Option<String>, AgentError> {
    let mark = HEXLOWER.encode(&Sha256::digest(&invitation.text));
    if let Ok((settings, token)) = folder.joined() {
        let is_repeated = folder.read(INVITATION)?.as_ref() == Some(&mark);
        let (place, other) = (folder.path().display(), "name another folder with --folder");
        match known_as(folder, &settings, &token).await {
            // The machine was removed, so its folder is free.
            Ok(None) => {}
            _ if is_repeated => return Ok(None),
            Ok(Some(name)) => {
                return Err(AgentError(format!(
                    "{place} belongs to the machine {name}: {other}, or first run `tidemill agent remove`"
                )));
            }
            Err(error) => {
                return Err(AgentError(format!(
                    "{place} belongs to a machine whose cluster does not answer ({error}): {other}, or delete the file `token` there"
                )));
            }
        }
    }
    let endpoints = invitation.endpoints.iter().map(|text| endpoint(text));
    let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
    let machine = invitation.machine.unwrap_or_else(host);
    if !is_machine_name(&machine) {
        return Err(AgentError(format!(
            "{machine:?} cannot be the name of this machine: give it one with --name, of letters, digits, `-`, `_` and `.`"
        )));
    }
    let settings = folder.settings()?;
    let token = folder
        .read(NEXT_TOKEN)?
        .and_then(|text| TokenText::read(&text));
    let token = token.unwrap_or_else(|| TokenText::new(TokenKind::Machine, rand::random()));
    folder.write(NEXT_TOKEN, token.expose())?;
    let request = JoinAgentRequest {
        invitation: invitation.text,
        machine: machine.clone(),
        token_hash: Sha256::digest(token.expose()).to_vec().into(),
    };
    let mut last_error = AgentError("the address of a node is missing".to_owned());
    for endpoint in &endpoints {
        let (agent, authority) = match ask(
            folder,
            &settings,
            endpoint,
            invitation.ca_hash.as_deref(),
            &request,
        )
        .await
        {
            Ok(Ok(joined)) => joined,
            Ok(Err(status)) if status.code() == Code::InvalidArgument => return Err(status.into()),
            Ok(Err(status)) => {
                last_error = status.into();
                continue;
            }
            Err(error) => {
                last_error = error;
                continue;
            }
        };
        if let Some(pem) = authority {
            folder.write(CA, &pem)?;
        }
        // A program from another cluster must not get this token.
        folder.delete(upgrade::RECORD)?;
        folder.set_endpoints(&invitation.endpoints)?;
        folder.write(TOKEN, token.expose())?;
        folder.write(INVITATION, &mark)?;
        folder.delete(NEXT_TOKEN)?;
        return Ok(Some(format!(
            "This machine has joined the agent {agent} as {machine}. Its files are in {}.",
            folder.path().display()
        )));
    }
    Err(last_error)
}

/// Returns the agent and the name of the machine with this token, or `None` if its cluster does not know it.
async fn known_as(
    folder: &Folder,
    settings: &Settings,
    token: &TokenText,
) -> Result<Option<String>, AgentError> {
    let line = Line::new(settings, Trust::of(folder)?);
    let mut last = Ok(None);
    for endpoint in &settings.endpoints {
        last = match line.open(endpoint).await {
            Ok(channel) => match call(&channel, signed(token, GetMachineRequest {})).await {
                Ok(known) => return Ok(Some(format!("{}/{}", known.agent, known.machine))),
                Err(status) if status.code() == Code::Unauthenticated => return Ok(None),
                Err(status) => Err(status.into()),
            },
            Err(error) => Err(error),
        };
    }
    last
}

/// Sends the request to one node. Returns the name of the agent, and the authority if it was fetched.
async fn ask(
    folder: &Folder,
    settings: &Settings,
    endpoint: &Url,
    ca_hash: Option<&str>,
    request: &JoinAgentRequest,
) -> Result<Result<(String, Option<String>), Status>, AgentError> {
    let (trust, authority) = match ca_hash {
        None => (Trust::of(folder)?, None),
        Some(hash) => {
            let pem = authority(settings, endpoint).await?;
            if !HEXLOWER
                .encode(&Sha256::digest(&pem))
                .eq_ignore_ascii_case(hash)
            {
                return Err(AgentError(format!(
                    "TLS: {endpoint} has another authority than --ca-hash names: check that the line is complete, and that this is the right cluster"
                )));
            }
            (Trust::only(&pem)?, Some(pem))
        }
    };
    let channel = Line::new(settings, trust).open(endpoint).await?;
    let mut joined = call(&channel, Request::new(request.clone())).await;
    for _ in 0..REPEATS_MAX {
        // The leader of the catalog may have changed meanwhile.
        if !joined
            .as_ref()
            .is_err_and(|status| matches!(status.code(), Code::Unavailable | Code::Unknown))
        {
            break;
        }
        tokio::time::sleep(REPEAT_PAUSE).await;
        joined = call(&channel, Request::new(request.clone())).await;
    }
    Ok(joined.map(|joined| (joined.agent, authority)))
}

/// Asks a node for its authority, without checking who answers.
async fn authority(settings: &Settings, endpoint: &Url) -> Result<String, AgentError> {
    let mut line = Line::new(settings, Trust::anybody());
    let mut answer = call(
        &line.open(endpoint).await?,
        Request::new(GetAuthorityRequest {}),
    )
    .await;
    if answer.is_err() && line.websocket.is_none() {
        // A proxy that inspects TLS may have answered, and not know gRPC.
        line.websocket = Some(true);
        if let Ok(channel) = line.open(endpoint).await {
            answer = call(&channel, Request::new(GetAuthorityRequest {})).await;
        }
    }
    Ok(answer?.pem)
}
