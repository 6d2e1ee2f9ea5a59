//! `CreateToken`: creates a token for an account.
//!
//! The text of the token never leaves the node that the client has called. The leader of the catalog gets only its hash.

use tidemill_access::{Lifetime, TokenHash, enforce_everywhere, invitation_url};
use tidemill_core::{
    Catalog,
    command::CatalogCommand,
    resource::{hide_secrets, limit_of_creator, token_creator},
};
use tidemill_leader::{
    checks::{CheckResult, Checks, invalid},
    route::Origin,
};
use tidemill_proto::v1::{
    ApplyResourceRequest, CreateTokenRequest, CreateTokenResponse, Resource, Token, resource::Spec,
    token::Owner,
};
use tidemill_types::token::{TokenKind, TokenText};
use tonic::Status;

use crate::call::{Call, Caller, Found, Leader};

impl Call for CreateTokenRequest {
    type Decider = Catalog;
    /// The text of the new token, on the node that the client has called.
    type Checked = Option<TokenText>;

    async fn check<'a>(&mut self, caller: &'a Caller) -> Found<'a, Self> {
        let catalog = &caller.gateway.node.catalog;
        if caller.origin == Origin::Peer {
            return Ok((catalog, None));
        }
        let token = self.token.get_or_insert_default();
        Checks::short_list("token.permissions", &token.permissions)?;
        for (field, is_empty) in [
            ("token.hash", token.hash.is_empty()),
            ("token.last_four", token.last_four.is_empty()),
        ] {
            if !is_empty {
                return Err(invalid(field, "must be empty: the server sets it").into());
            }
        }
        token.last_used_at = None;
        if token.invitation {
            let Token { expires_at, .. } = Lifetime::INVITATION.token();
            (token.expires_at, token.temporary) = (expires_at, true);
        }
        // The pages for people accept only logins. A caller with a token must not make one, not even for its own account:
        // somebody else may have issued that token. Single sign-on calls this without a token.
        let is_login = token.temporary && caller.scope.token.is_none();
        let kind = match &token.owner {
            Some(Owner::User(_)) if token.invitation => TokenKind::Invitation,
            Some(Owner::User(_)) if is_login => TokenKind::Login,
            Some(Owner::User(_)) => TokenKind::Personal,
            Some(Owner::ServiceAccount(_)) => TokenKind::Service,
            None => {
                let reason = "must be a user or a service account";
                return Err(invalid("token.owner", reason).into());
            }
        };
        let text = TokenText::new(kind, rand::random());
        token.hash = TokenHash::of(text.expose()).to_bytes();
        token.last_four = text.last_four().to_owned();
        Ok((catalog, Some(text)))
    }

    async fn serve(
        &self,
        _: &Self::Checked,
        leader: Leader<'_, Catalog>,
    ) -> CheckResult<CreateTokenResponse> {
        let mut token = self.token.clone().unwrap_or_default();
        if token.permissions.is_empty() {
            token.permissions = limit_of_creator(&token_creator(leader.scope, &token));
        }
        let spec = Spec::Token(token);
        let resource = Resource {
            name: self.name.clone(),
            spec: Some(spec.clone()),
            ..Resource::default()
        };
        let request = ApplyResourceRequest {
            resource: Some(resource),
            request_id: self.request_id.clone(),
            expected_revision: 0,
            create_only: true,
        };
        let scope = leader.scope.clone();
        let command = CatalogCommand::ApplyResource { scope, request };
        leader.ask(command).await?;
        enforce_everywhere(&leader.gateway.node).await;
        // A repeated request has created the token already, with another text.
        let resource = leader.applied().stored_resource(&spec, &self.name)?;
        Ok(CreateTokenResponse {
            resource,
            ..CreateTokenResponse::default()
        })
    }

    async fn finish(
        &self,
        text: &Self::Checked,
        caller: &Caller,
        answer: Result<CreateTokenResponse, Status>,
    ) -> Result<CreateTokenResponse, Status> {
        let mut answer = with_text(answer?, text.as_ref());
        let is_invitation = self.token.as_ref().is_some_and(|token| token.invitation);
        if is_invitation && !answer.text.is_empty() {
            answer.url = invitation_url(&caller.gateway.node, &answer.text);
        }
        Ok(answer)
    }
}

/// Adds the text of a new token to the answer, if the stored token has this text. Removes the token's hash.
fn with_text(mut answer: CreateTokenResponse, text: Option<&TokenText>) -> CreateTokenResponse {
    let Some(resource) = &mut answer.resource else {
        return answer;
    };
    if let (Some(text), Some(Spec::Token(Token { hash, .. }))) = (text, &resource.spec)
        && *hash == TokenHash::of(text.expose()).to_bytes()
    {
        text.expose().clone_into(&mut answer.text);
    }
    hide_secrets(resource);
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_returned_only_for_the_token_that_is_stored() {
        let [own, other] = [1, 2].map(|byte| TokenText::new(TokenKind::Service, [byte; 32]));
        let stored = |text: &TokenText| {
            let token = Token {
                hash: TokenHash::of(text.expose()).to_bytes(),
                last_four: text.last_four().into(),
                ..Token::default()
            };
            let resource = Resource {
                spec: Some(Spec::Token(token)),
                ..Resource::default()
            };
            CreateTokenResponse {
                resource: Some(resource),
                ..CreateTokenResponse::default()
            }
        };
        for (text, expected) in [(&own, own.expose()), (&other, "")] {
            let answer = with_text(stored(text), Some(&own));
            assert_eq!(answer.text, expected);
            let spec = answer.resource.and_then(|resource| resource.spec);
            let Some(Spec::Token(token)) = spec else {
                panic!("the answer has no token");
            };
            assert!(token.hash.is_empty());
            assert_eq!(token.last_four, text.last_four());
        }
    }
}
