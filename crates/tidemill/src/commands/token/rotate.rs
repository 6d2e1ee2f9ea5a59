//! `tidemill token rotate`

use std::time::Duration;

use clap::Args;
use tidemill_sdk::api::{ApplyResourceRequest, GetResourceRequest, Token, resource::Spec};
use tidemill_types::text::shell_word;

use super::{KIND, Lifetime, after, create, lifetime};
use crate::{context::Context, failure::Failure};

/// How long the old token stays valid.
const OVERLAP: Duration = Duration::from_secs(24 * 60 * 60);

/// Create a successor of a token, and print it once. The old token stays valid for 24 hours.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  tidemill token rotate orders-worker > token.new && mv token.new token

The successor belongs to the same account and has the same permissions. Its name gets the next number,
such as orders-worker-2. Programs that use TIDEMILL_TOKEN_FILE notice the new token by themselves.")]
pub struct Rotate {
    /// Name of the old token.
    name: String,
    /// How long the new token is valid, such as 12h or 90d, or `never` for a service account.
    #[arg(long, value_parser = lifetime, default_value = "90d", value_name = "TIME")]
    expires: Lifetime,
}

impl Rotate {
    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        let request = GetResourceRequest {
            kind: KIND.to_owned(),
            name: self.name.clone(),
        };
        let mut old = context.send(request).await?.resource.unwrap_or_default();
        let Some(Spec::Token(token)) = &mut old.spec else {
            let message = format!("the server returned no token {:?}", self.name);
            return Err(Failure::failed("TOKEN", message));
        };
        let successor = Token {
            last_four: String::new(),
            ..token.clone()
        };
        create(context, &next_name(&self.name), successor, self.expires).await?;
        let end = after(OVERLAP);
        let ends_earlier = |at: &prost_types::Timestamp| at.seconds <= end.seconds;
        if token.expires_at.as_ref().is_some_and(ends_earlier) {
            return Ok(());
        }
        token.expires_at = Some(end);
        let request = ApplyResourceRequest {
            expected_revision: old.revision,
            resource: Some(old),
            ..ApplyResourceRequest::default()
        };
        context.send(request).await.map_err(|failure| {
            let done = "the new token exists, but the old one may not expire early";
            let hint = format!(
                "use the new token, then run `tidemill token delete {}`",
                shell_word(&self.name)
            );
            failure.after(done, hint)
        })?;
        Ok(())
    }
}

/// Returns the name of a token's successor: `a` is followed by `a-2`, and `a-2` by `a-3`.
fn next_name(name: &str) -> String {
    let numbered = name.rsplit_once('-').and_then(|(start, number)| {
        let next = number.parse::<u32>().ok()?.checked_add(1)?;
        Some(format!("{start}-{next}"))
    });
    numbered.unwrap_or_else(|| format!("{name}-2"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_gets_the_next_number() {
        for (name, next) in [
            ("worker", "worker-2"),
            ("orders-worker", "orders-worker-2"),
            ("orders-worker-9", "orders-worker-10"),
            ("a-4294967295", "a-4294967295-2"),
        ] {
            assert_eq!(next_name(name), next);
        }
    }
}
