//! `tidemill token …`

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use tidemill_node::clock;
use tidemill_proto::convert;
use tidemill_sdk::api::{CreateTokenRequest, Token as Spec, token::Owner};
use tidemill_types::text::shell_word;

use crate::{cli::duration, context::Context, failure::Failure, views::short_time};

mod create;
mod delete;
mod list;
mod rotate;

/// The kind of tokens among the resources.
const KIND: &str = "token";

#[derive(Debug, Subcommand)]
pub enum Token {
    Create(create::Create),
    List(list::List),
    Rotate(rotate::Rotate),
    Delete(delete::Delete),
}

impl Token {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Create(command) => command.run(context).await,
            Self::List(command) => command.run(context).await,
            Self::Rotate(command) => command.run(context).await,
            Self::Delete(command) => command.run(context).await,
        }
    }
}

/// How long a new token is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    Limited(Duration),
    Endless,
}

/// Parses a duration, or `never`.
fn lifetime(text: &str) -> Result<Lifetime, String> {
    match text {
        "never" => Ok(Lifetime::Endless),
        text => Ok(Lifetime::Limited(duration(text)?)),
    }
}

/// Returns the time after this duration.
fn after(time: Duration) -> prost_types::Timestamp {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    convert::timestamp(clock::now().plus_millis(ms))
}

/// Creates a token and prints its text.
async fn create(
    context: &Context,
    name: &str,
    token: Spec,
    lifetime: Lifetime,
) -> Result<(), Failure> {
    let expires_at = match lifetime {
        Lifetime::Limited(time) => Some(after(time)),
        Lifetime::Endless if matches!(token.owner, Some(Owner::User(_))) => {
            let message = "--expires: only tokens of service accounts may be valid for ever";
            return Err(Failure::usage(message));
        }
        Lifetime::Endless => None,
    };
    let request = CreateTokenRequest {
        name: name.to_owned(),
        token: Some(Spec {
            expires_at,
            ..token
        }),
        request_id: String::new(),
    };
    let text = context.send(request).await?.text;
    if text.is_empty() {
        // The first answer was lost, and only its text was the token.
        let message = format!("the token {name:?} was created, but its text was lost on the way");
        let hint = format!(
            "delete it and create it again: `tidemill token delete {}`",
            shell_word(name)
        );
        return Err(Failure::failed("TOKEN_LOST", message).hint(hint));
    }
    let valid = match &expires_at {
        None => "valid until you delete it".to_owned(),
        Some(at) => format!("valid until {} UTC", short_time(Some(at))),
    };
    context
        .output
        .answer(json!({ "name": name, "token": text }), text.clone())?;
    context.output.note(format!(
        "Store this token now: nobody can read it again. It is {valid}."
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_valid_for_a_limited_time_or_for_ever() {
        let day = Duration::from_secs(24 * 60 * 60);
        assert_eq!(lifetime("90d"), Ok(Lifetime::Limited(day * 90)));
        assert_eq!(lifetime("never"), Ok(Lifetime::Endless));
        assert!(lifetime("always").is_err());
    }
}
