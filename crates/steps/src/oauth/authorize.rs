//! Authorizes connections: a person signs in at the provider with a browser, which then brings back a code.
//!
//! The parameter `state` names the connection and contains a random number. The catalog stores only its hash. The
//! authorization can be completed once, within ten minutes, and only in the browser of the person who has begun it
//! (`gateway/oauth/browser.rs`).

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use secrecy::{ExposeSecret as _, zeroize::Zeroizing};
use sha2::{Digest as _, Sha256};
use tidemill_access::public_url;
use tidemill_core::{
    command::{IssuedTokens, TokenChange},
    renewal::must_renew,
};
use tidemill_http::{Url, location};
use tidemill_leader::{
    actor::AskError,
    checks::{CheckResult, invalid},
};
use tidemill_node::clock;
use tidemill_proto::{
    convert,
    v1::{AuthorizeConnectionResponse, ConnectionAuth},
};
use tidemill_rows::{Hash, table::AuthorizationRow};
use tidemill_types::{PartitionId, Scope, TenantId, environment};
use tokio::time::{Instant, timeout};

use super::{
    ConnectionId,
    provider::{Asked, Provider},
    renew::{ask, can_keep, keep, newest},
    rows,
};
use crate::Node;

/// The path of the page that begins an authorization in the browser of the right person.
pub const START_PATH: &str = "/oauth/start";
/// The path of the URL that a provider must know.
pub const CALLBACK_PATH: &str = "/oauth/callback";
/// How long the page waits until this node knows an authorization that has just begun on the leader of the catalog.
const APPLIED_WAIT: Duration = Duration::from_secs(3);
/// Number of random bytes in the parameter `state`, and in the code verifier.
const RANDOM_BYTES: usize = 32;
/// The first of these bytes, if the authorization belongs to one browser. Older releases do not set them.
const OF_ONE_BROWSER: [u8; 4] = *b"own1";

/// Begins the authorization of a connection. If it needs no browser, renews its tokens unless they are new. Works only on
/// the leader of the catalog.
pub async fn authorize(
    node: &Arc<Node>,
    scope: &Scope,
    name: &str,
    auth: &ConnectionAuth,
    request_id: &str,
) -> CheckResult<AuthorizeConnectionResponse> {
    let id = ConnectionId {
        tenant: scope.tenant,
        name: name.to_owned(),
    };
    let (by, request_id) = (scope.actor.to_string(), request_id.to_owned());
    match (auth.r#type.as_str(), auth.grant.as_str()) {
        ("oauth2", "authorizationCode") => {}
        ("oauth2" | "session", _) => {
            ask(node, &id, TokenChange::TryAgain { by, request_id }).await?;
            let present = rows::on_leader(node, &id)?.unwrap_or_default();
            let is_due = must_renew(&present, present.generation, (node.clock)());
            let refused = if is_due { present.generation } else { 0 };
            return match newest(node, &id, refused).await? {
                (Some(_), true) => Ok(AuthorizeConnectionResponse::default()),
                (row, _) => {
                    let problem = row.map_or_else(String::new, |row| row.problem);
                    let reason = format!("the connection {name:?} gets no tokens: {problem}");
                    Err(invalid("name", reason))
                }
            };
        }
        _ => {
            let reason = format!(
                "the connection {name:?} needs no authorization: only those with `auth.type: oauth2` or session do"
            );
            return Err(invalid("name", reason));
        }
    }
    // Without access control, nobody can prove who has asked.
    let needs_login = node.access.needs_token();
    let state = new_state(&id, needs_login);
    let verifier = Zeroizing::new(random_text());
    let redirect_url = redirect_url(node);
    let mut url = address(auth, &state, &verifier, &redirect_url)?;
    if needs_login {
        // The callback recognises the browser only under the same host name.
        let site = redirect_url.trim_end_matches(CALLBACK_PATH);
        url = format!("{site}{START_PATH}?state={}", *state);
    }
    let sealed = node.seal(id.verifier(), &verifier).await;
    let change = TokenChange::Authorize {
        state: hash(&state),
        verifier: sealed.map_err(|status| AskError::Unavailable(status.message().to_owned()))?,
        redirect_url,
        token: scope.token.unwrap_or_default(),
        by,
        request_id,
    };
    ask(node, &id, change).await?;
    let row = rows::applied(node, &id)?.unwrap_or_default();
    let expires_at = row
        .authorization
        .map(|own| convert::timestamp(own.expires_at));
    Ok(AuthorizeConnectionResponse { url, expires_at })
}

/// Completes an authorization with the code from the provider. Returns why it has failed, or an empty text. Works only
/// on the leader of the catalog.
pub(super) async fn finish(
    node: &Arc<Node>,
    id: &ConnectionId,
    state: Hash,
    code: String,
) -> CheckResult<String> {
    let (node, id) = (Arc::clone(node), id.clone());
    // In a task of its own: the code is used up, even if the browser does not wait for the result.
    let finished = tokio::spawn(async move { exchange(&node, &id, state, &code).await });
    finished.await.unwrap_or(Err(AskError::Unknown))
}

async fn exchange(
    node: &Arc<Node>,
    id: &ConnectionId,
    state: Hash,
    code: &str,
) -> CheckResult<String> {
    let unknown = || {
        "this authorization is not known: it was used already, has expired, or a newer one has replaced it. \
         Run `tidemill connection authorize` again"
            .to_owned()
    };
    let row = rows::committed(node, id).await?.unwrap_or_default();
    let own = row.authorization.filter(|own| own.state == state);
    let Some(own) = own else {
        return Ok(unknown());
    };
    let provider = Provider::new(node, id).await?;
    can_keep(node, id).await?;
    let verifier = node.open(id.verifier(), &own.verifier)?;
    let attempt = rand::random::<u64>().max(1);
    let used = ask(node, id, TokenChange::UseCode { state, attempt }).await?;
    if !used.changed {
        return Ok(unknown());
    }
    let sent = Instant::now();
    let asked = provider.exchange(code, verifier, &own.redirect_url).await;
    let (tokens, life_ms) = match asked.limited() {
        Asked::Issued { tokens, life_ms } => (tokens, life_ms),
        Asked::Nothing(problem) | Asked::Later(problem, _) | Asked::Refused(problem) => {
            return Ok(problem);
        }
    };
    // Only now, because the provider may have taken long.
    let place = environment::split(&id.name).map_or("", |(_, place)| place);
    let table = node.access.table();
    // An authorization that an older release has begun names no token, so it must be begun again.
    let holder = table.holder(own.token, clock::corrected());
    if node.access.needs_token() && !holder.is_some_and(|it| it.has_in("connections.write", place))
    {
        return Ok(format!(
            "{} has logged out, or may no longer change it",
            own.by
        ));
    }
    let issued = IssuedTokens {
        life_ms,
        ..IssuedTokens::default()
    };
    let change = TokenChange::Authorized {
        attempt,
        tokens: issued,
    };
    if keep(node, id, change, &tokens, sent).await {
        Ok(String::new())
    } else {
        Ok("the connection has changed in the meantime: see `tidemill connection list`".to_owned())
    }
}

/// Returns the authorization that somebody has begun with this hash of `state`. Returns `None` if it is not known, was
/// used already or has expired.
pub async fn begun(
    node: &Node,
    id: &ConnectionId,
    state: Hash,
) -> CheckResult<Option<AuthorizationRow>> {
    let found = timeout(APPLIED_WAIT, find_begun(node, id, state)).await;
    found.ok().transpose()
}

/// Waits until this node has applied the authorization.
async fn find_begun(node: &Node, id: &ConnectionId, state: Hash) -> CheckResult<AuthorizationRow> {
    let group = node.replica.group(PartitionId::CATALOG);
    let stopped = || AskError::Unavailable("the catalog has stopped on this node".to_owned());
    let mut applied = group.ok_or_else(stopped)?.applied_changes();
    loop {
        applied.borrow_and_update();
        let row = rows::applied(node, id)?.unwrap_or_default();
        let is_open = |own: &AuthorizationRow| {
            own.state == state && own.attempt == 0 && own.expires_at > clock::corrected()
        };
        if let Some(begun) = row.authorization.filter(is_open) {
            return Ok(begun);
        }
        applied.changed().await.map_err(|_| stopped())?;
    }
}

/// Returns the address at the provider to which the browser of the right person must go.
pub fn provider_url(
    node: &Node,
    id: &ConnectionId,
    begun: &AuthorizationRow,
    state: &str,
) -> CheckResult<String> {
    let found = node.credentials(id.tenant, &id.name);
    let found = found.map_err(|error| AskError::Unavailable(error.message))?;
    let auth = found.connection.auth.clone().unwrap_or_default();
    let verifier = node.open(id.verifier(), &begun.verifier)?;
    address(&auth, state, verifier.expose_secret(), &begun.redirect_url)
}

/// Returns whether the parameter `iss` of a callback (RFC 9207) names a server of the connection. Returns false if this node
/// does not know the authorization, so that strangers learn nothing about connections.
pub fn is_known_issuer(node: &Node, id: &ConnectionId, state: Hash, issuer: &str) -> bool {
    let row = rows::applied(node, id).ok().flatten().unwrap_or_default();
    if row.authorization.is_none_or(|own| own.state != state) {
        return false;
    }
    let Ok(found) = node.credentials(id.tenant, &id.name) else {
        return false;
    };
    let Some(auth) = &found.connection.auth else {
        return false;
    };
    let origin = |url: &str| Url::parse(url).ok().map(|url| url.origin());
    let own = [origin(&auth.authorization_url), origin(&auth.token_url)];
    origin(issuer).is_some_and(|origin| own.contains(&Some(origin)))
}

/// Returns the address that the person opens.
fn address(
    auth: &ConnectionAuth,
    state: &str,
    verifier: &str,
    redirect_url: &str,
) -> CheckResult<String> {
    let challenge = BASE64.encode(Sha256::digest(verifier));
    let scopes = auth.scopes.join(" ");
    let own = [
        ("response_type", "code"),
        ("client_id", auth.client_id.as_str()),
        ("redirect_uri", redirect_url),
        ("state", state),
        ("code_challenge", challenge.as_str()),
        ("code_challenge_method", "S256"),
        // Some providers reject an empty scope.
        ("scope", scopes.as_str()),
    ];
    let own = own.into_iter().filter(|(_, value)| !value.is_empty());
    let more = auth.parameters.iter();
    let more = more.map(|(name, value)| (name.as_str(), value.as_str()));
    let query: Vec<(String, String)> = own
        .chain(more)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let wrong = |error: String| invalid("name", format!("`authorizationUrl`: {error}"));
    let url = Url::parse(&auth.authorization_url).map_err(|error| wrong(error.to_string()))?;
    let url = location::below(&url, "", &query).map_err(|error| wrong(error.to_string()))?;
    Ok(url.into())
}

/// Returns the URL to which the browser returns. The provider must know it.
fn redirect_url(node: &Node) -> String {
    let mut base = public_url(node);
    if node.config.public_url.is_none() {
        // Most providers accept this name for programs on the person's own machine, but not all accept the address.
        for address in ["://127.0.0.1:", "://[::1]:"] {
            base = base.replace(address, "://localhost:");
        }
    }
    format!("{base}{CALLBACK_PATH}")
}

fn random_text() -> String {
    BASE64.encode(rand::random::<[u8; RANDOM_BYTES]>())
}

/// Returns a new parameter `state`: the number of the tenant, a random number, and the name of the connection.
fn new_state(id: &ConnectionId, is_of_one_browser: bool) -> Zeroizing<String> {
    let tenant = id.tenant.0.to_be_bytes();
    let mut random: [u8; RANDOM_BYTES] = rand::random();
    if is_of_one_browser {
        random[..OF_ONE_BROWSER.len()].copy_from_slice(&OF_ONE_BROWSER);
    }
    let parts = [&tenant[..], &random[..], id.name.as_bytes()];
    Zeroizing::new(BASE64.encode(parts.concat()))
}

/// Returns the connection that the parameter `state` names, and the hash of the parameter.
pub fn read_state(state: &str) -> Option<(ConnectionId, Hash)> {
    let parts = BASE64.decode(state).ok()?;
    let (tenant, rest) = parts.split_first_chunk::<4>()?;
    let id = ConnectionId {
        tenant: TenantId(u32::from_be_bytes(*tenant)),
        name: str::from_utf8(rest.get(RANDOM_BYTES..)?).ok()?.to_owned(),
    };
    Some((id, hash(state)))
}

/// Returns whether the authorization with this parameter can be completed only in the browser that has begun it.
pub fn is_of_one_browser(state: &str) -> bool {
    let parts = BASE64.decode(state).unwrap_or_default();
    parts
        .get(size_of::<u32>()..)
        .is_some_and(|random| random.starts_with(&OF_ONE_BROWSER))
}

fn hash(state: &str) -> Hash {
    Hash(Sha256::digest(state).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger() -> ConnectionAuth {
        ConnectionAuth {
            authorization_url: "https://login.example/authorize".into(),
            client_id: "tide mill".into(),
            parameters: [("access_type".to_owned(), "offline".to_owned())].into(),
            ..ConnectionAuth::default()
        }
    }

    #[test]
    fn state_names_the_connection_and_is_never_the_same() {
        let id = ConnectionId {
            tenant: TenantId(7),
            name: "Büro".into(),
        };
        let (one, other) = (new_state(&id, false), new_state(&id, true));
        assert!(!is_of_one_browser(&one) && is_of_one_browser(&other));
        assert_ne!(*one, *other);
        assert_eq!(read_state(&one), Some((id, hash(&one))));
        for wrong in ["", "a", "!", &BASE64.encode([0_u8; 20])] {
            assert_eq!(read_state(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn address_contains_the_hash_of_the_verifier_and_no_empty_scope() {
        // The verifier and its hash are from RFC 7636.
        let verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
        let url = address(&ledger(), "s", verifier, "https://a.example/oauth/callback");
        assert_eq!(
            url.as_deref(),
            Ok(
                "https://login.example/authorize?response_type=code&client_id=tide%20mill\
                 &redirect_uri=https%3A%2F%2Fa.example%2Foauth%2Fcallback&state=s\
                 &code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM&code_challenge_method=S256\
                 &access_type=offline"
            )
        );
        let scopes = vec!["orders.read".into(), "offline_access".into()];
        let auth = ConnectionAuth { scopes, ..ledger() };
        let url = address(&auth, "s", verifier, "https://a.example");
        assert!(url.is_ok_and(|url| url.contains("&scope=orders.read%20offline_access&")));
    }
}
