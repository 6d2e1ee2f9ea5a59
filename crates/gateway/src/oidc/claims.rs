//! The claims in the provider's token: whether they belong to this login, and what they say about the person.
//!
//! The token's signature is checked before, in `provider.rs`. Everything here depends on the arguments only.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Map, Value};
use tidemill_node::config::SingleSignOn;
use tidemill_proto::v1::{ExternalIdentity, Grant};
use tidemill_types::limits::RESOURCE_TEXT_CHARS_MAX;

pub(super) type Claims = Map<String, Value>;

/// Tolerated difference between the provider's clock and ours.
const LEEWAY_SECONDS: f64 = 60.0;
/// Maximum length of the provider's id of a person, from the specification.
const SUBJECT_CHARS_MAX: usize = 255;

/// Checks that a token was issued by this provider, for this cluster and for this login, and that it is valid now.
///
/// `now` is in seconds since 1970.
pub(super) fn check(
    claims: &Claims,
    options: &SingleSignOn,
    nonce: &str,
    now: i64,
) -> anyhow::Result<()> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let issuer = text("iss").context("the token has no issuer")?;
    ensure!(
        issuer == options.issuer,
        "the token comes from the issuer {issuer:?}, not from {:?}",
        options.issuer
    );
    let client = options.client_id.as_str();
    let (is_for_us, has_others) = match claims.get("aud") {
        Some(Value::String(one)) => (one == client, false),
        Some(Value::Array(all)) => (all.iter().any(|one| one == client), all.len() > 1),
        _ => (false, false),
    };
    ensure!(is_for_us, "the token is not for the client {client:?}");
    match claims.get("azp") {
        Some(party) => ensure!(party == client, "the token was issued to {party}"),
        None => ensure!(!has_others, "the token is also for other clients"),
    }
    ensure!(
        text("nonce") == Some(nonce),
        "the token belongs to another login"
    );
    let time = |name: &str| {
        let seconds = claims.get(name).and_then(Value::as_f64);
        seconds.with_context(|| format!("the token has no time {name:?}"))
    };
    #[allow(clippy::cast_precision_loss)] // seconds since 1970 fit an f64
    let now = now as f64;
    ensure!(now < time("exp")? + LEEWAY_SECONDS, "the token has expired");
    let not_before = match claims.get("nbf") {
        None | Some(Value::Null) => now,
        Some(_) => time("nbf")?,
    };
    ensure!(
        time("iat")?.max(not_before) <= now + LEEWAY_SECONDS,
        "the token comes from the future: compare the clocks of this node and the provider"
    );
    Ok(())
}

/// A person whom the provider has identified.
#[derive(Debug, PartialEq)]
pub(super) struct Person {
    /// The person, with the roles that the groups give.
    pub identity: ExternalIdentity,
    /// Name for a new user.
    pub name: String,
    /// Display name for a new user.
    pub display_name: String,
    /// The groups that the provider has sent.
    pub groups: Vec<String>,
}

impl Person {
    /// Reads what the claims say about the person.
    pub fn read(claims: &Claims, options: &SingleSignOn) -> anyhow::Result<Self> {
        let subject = claims
            .get("sub")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let is_valid = !subject.is_empty()
            && subject.chars().count() <= SUBJECT_CHARS_MAX
            && !subject.contains(char::is_control);
        ensure!(is_valid, "the token has no valid id of the person (`sub`)");
        let groups = groups(claims, &options.group_claim)?;
        let known = groups.iter().filter_map(|group| options.groups.get(group));
        let mut roles: BTreeSet<&String> = known.flatten().collect();
        if roles.is_empty() {
            roles.extend(&options.default_role);
        }
        let grant = |role: &String| Grant {
            role: role.clone(),
            environments: Vec::new(),
        };
        let display_name = readable(claims, "name").unwrap_or_default();
        Ok(Self {
            identity: ExternalIdentity {
                issuer: options.issuer.clone(),
                subject: subject.to_owned(),
                grants: roles.into_iter().map(grant).collect(),
                disconnected: false,
            },
            name: name(claims),
            display_name: display_name.chars().take(RESOURCE_TEXT_CHARS_MAX).collect(),
            groups,
        })
    }
}

/// Returns the person's groups. A provider that sends only one may send it without a list.
fn groups(claims: &Claims, name: &str) -> anyhow::Result<Vec<String>> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    match claims.get(name) {
        Some(Value::Array(groups)) => Ok(groups.iter().filter_map(text).collect()),
        Some(group) => Ok(text(group).into_iter().collect()),
        None => {
            // Entra ID sends this instead of more than 200 groups. Without groups, the person would lose roles.
            let is_elsewhere = claims.get("_claim_names").and_then(|names| names.get(name));
            if is_elsewhere.is_some() {
                bail!(
                    "the person has so many groups that the provider does not send them: let it send only those that are assigned to Tidemill"
                );
            }
            Ok(Vec::new())
        }
    }
}

/// Returns a name for the user that people recognise. It is not used to find the user again: it may change, and
/// somebody else may get it later.
///
/// The name is ASCII. Many other letters look like one of these, so that a person could get the name of somebody else, such
/// as `аda` with a Cyrillic `а`. The display name keeps all letters.
fn name(claims: &Claims) -> String {
    let is_own_address = claims.get("email_verified") != Some(&Value::Bool(false));
    let address = readable(claims, "email").filter(|_| is_own_address);
    let user_name = readable(claims, "preferred_username");
    let names = [user_name, address, readable(claims, "name")];
    let names = || names.iter().flatten();
    let name = names().find(|name| name.is_ascii()).or(names().next());
    // At a login with a password, a slash would separate a tenant from the name. A colon ends the kind of an account, as in
    // `service:billing`.
    let is_other = |letter: char| !letter.is_ascii() || matches!(letter, '/' | ':');
    let name = name.map(|name| name.replace(is_other, "-").to_lowercase());
    let name = name.unwrap_or_default();
    match name.trim_matches(['-', ' ']) {
        // No URL can name such a user: `/api/v1/users/me` is the caller, and clients resolve the dots.
        "" | "me" | "." | ".." => "user".to_owned(),
        name => name.to_owned(),
    }
}

/// Returns the text of a claim without control characters, unless it is empty.
fn readable(claims: &Claims, name: &str) -> Option<String> {
    let text = claims.get(name)?.as_str()?;
    let text = text.replace(char::is_control, " ").trim().to_owned();
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oidc::tests::options;

    const NOW: i64 = 1_800_000_000;

    fn claims(changes: Value) -> Claims {
        let mut claims = json!({
            "iss": "https://id.example.com",
            "aud": "tidemill",
            "sub": "248289761001",
            "nonce": "n",
            "iat": NOW,
            "exp": NOW + 300,
        });
        for (name, value) in changes.as_object().expect("an object") {
            claims[name] = value.clone();
        }
        let Value::Object(mut claims) = claims else {
            unreachable!("it is an object");
        };
        claims.retain(|_, value| !value.is_null());
        claims
    }

    fn checked(changes: Value) -> Result<(), String> {
        check(&claims(changes), &options(), "n", NOW).map_err(|error| error.to_string())
    }

    fn person(changes: Value) -> Person {
        Person::read(&claims(changes), &options()).expect("a person")
    }

    #[test]
    fn token_for_this_login_is_accepted() {
        for changes in [
            json!({}),
            json!({ "aud": ["tidemill"] }),
            json!({ "aud": ["other", "tidemill"], "azp": "tidemill" }),
            json!({ "exp": NOW - 59, "iat": NOW - 400 }),
            json!({ "iat": NOW as f64 + 59.5 }),
            json!({ "nbf": NOW + 60 }),
            json!({ "nbf": 0 }),
        ] {
            assert_eq!(checked(changes.clone()), Ok(()), "{changes}");
        }
    }

    #[test]
    fn token_for_another_login_client_or_time_is_rejected() {
        for (changes, expected) in [
            (json!({ "iss": "https://id.example.com/" }), "issuer"),
            (json!({ "iss": null }), "issuer"),
            (json!({ "aud": "other" }), "client"),
            (json!({ "aud": [] }), "client"),
            (json!({ "aud": null }), "client"),
            (json!({ "aud": ["tidemill", "other"] }), "other clients"),
            (
                json!({ "aud": ["tidemill", "other"], "azp": "other" }),
                "issued to",
            ),
            (json!({ "azp": "other" }), "issued to"),
            (json!({ "nonce": "m" }), "another login"),
            (json!({ "nonce": null }), "another login"),
            (json!({ "exp": NOW - 60 }), "expired"),
            (json!({ "exp": null }), "exp"),
            (json!({ "exp": "never" }), "exp"),
            (json!({ "iat": NOW + 61 }), "future"),
            (json!({ "iat": null }), "iat"),
            (json!({ "nbf": NOW + 61 }), "future"),
            (json!({ "nbf": "soon" }), "nbf"),
        ] {
            let error = checked(changes.clone()).expect_err("rejected");
            assert!(error.contains(expected), "{changes}: {error}");
        }
    }

    #[test]
    fn roles_come_from_the_groups_or_from_the_default() {
        let mut options = options();
        options.default_role = Some("viewer".into());
        for (groups, expected) in [
            (json!(["dev", "unknown", 5]), &["auditor", "developer"][..]),
            (
                json!(["dev", "ops"]),
                &["auditor", "developer", "operator"][..],
            ),
            (json!("ops"), &["operator"][..]),
            (json!(["unknown"]), &["viewer"][..]),
            (json!(null), &["viewer"][..]),
        ] {
            let claims = claims(json!({ "groups": groups }));
            let person = Person::read(&claims, &options).expect("a person");
            let roles = person
                .identity
                .grants
                .iter()
                .map(|grant| grant.role.as_str());
            assert_eq!(roles.collect::<Vec<_>>(), expected, "{groups}");
        }
        assert_eq!(person(json!({ "groups": ["unknown"] })).identity.grants, []);
    }

    #[test]
    fn person_with_too_many_groups_is_not_treated_like_one_without() {
        let changes = json!({ "_claim_names": { "groups": "src1" } });
        let error = Person::read(&claims(changes), &options());
        assert!(error.expect_err("rejected").to_string().contains("so many"));
    }

    #[test]
    fn claim_with_the_groups_may_be_named_by_a_url() {
        let mut options = options();
        options.group_claim = "https://example.com/groups".into();
        let claims = claims(json!({ "https://example.com/groups": ["ops"], "groups": ["dev"] }));
        let person = Person::read(&claims, &options).expect("a person");
        assert_eq!(person.groups, ["ops"]);
    }

    #[test]
    fn new_user_gets_a_name_that_people_recognise() {
        for (changes, expected) in [
            (
                json!({ "preferred_username": " Ada ", "email": "x@example.com" }),
                "ada",
            ),
            (json!({ "email": "Ada@Example.com" }), "ada@example.com"),
            (
                json!({ "email": "root@example.com", "email_verified": false, "name": "Eve" }),
                "eve",
            ),
            (
                json!({ "preferred_username": "\u{7}", "name": "A/B" }),
                "a-b",
            ),
            (json!({ "name": "service:billing" }), "service-billing"),
            (json!({}), "user"),
            (json!({ "preferred_username": "Me" }), "user"),
            (json!({ "preferred_username": "- me" }), "user"),
            (json!({ "preferred_username": "." }), "user"),
            (json!({ "preferred_username": "/.." }), "user"),
            // The first letter is Cyrillic.
            (json!({ "preferred_username": "\u{430}da" }), "da"),
            (
                json!({ "preferred_username": "müller", "email": "mueller@example.com" }),
                "mueller@example.com",
            ),
            (json!({ "name": "Ада" }), "user"),
        ] {
            assert_eq!(person(changes).name, expected);
        }
    }

    #[test]
    fn person_needs_a_valid_id() {
        for subject in [
            json!(null),
            json!(""),
            json!(5),
            json!("a\nb"),
            json!("a".repeat(256)),
        ] {
            let claims = claims(json!({ "sub": subject }));
            assert!(Person::read(&claims, &options()).is_err(), "{subject}");
        }
    }
}
