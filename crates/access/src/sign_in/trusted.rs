//! The tokens of the workers that this node starts itself. Only this node knows them, and a restart replaces them, so the
//! catalog does not store them.

use std::sync::OnceLock;

use tidemill_types::{Scope, token::TokenText};

use super::{Access, SignedIn, TokenHash};

/// The component of pushed code, and the actor of its worker.
const CODE: &str = "python";

/// The tokens and what they allow: of the worker for pushed code, and of the worker for components.
#[derive(Default)]
pub(crate) struct Trusted([OnceLock<(TokenHash, Scope)>; 2]);

impl Trusted {
    /// Returns the caller with this token, if it is a trusted one.
    pub fn find(&self, token: &TokenHash) -> Option<SignedIn> {
        let (_, scope) = self.all().find(|(own, _)| own == token)?;
        Some(SignedIn::without_token(scope.clone()))
    }

    /// Returns whether the caller's workers may run the steps of a component. The worker for pushed code may run only that,
    /// and the one for components everything else: the tasks of code contain its secrets.
    pub fn may_serve(&self, scope: &Scope, component: &str) -> bool {
        let is_trusted = self.all().any(|(_, own)| own.actor == scope.actor);
        !is_trusted || (&*scope.actor == CODE) == (component == CODE)
    }

    fn all(&self) -> impl Iterator<Item = &(TokenHash, Scope)> {
        self.0.iter().filter_map(OnceLock::get)
    }
}

impl Access {
    /// Accepts this token as long as the process runs. The actor `python` may run only pushed code, and another actor only
    /// other components. For each of the two, only the first call has an effect.
    pub fn trust(&self, token: &TokenText, scope: Scope) {
        let place = &self.trusted.0[usize::from(&*scope.actor == CODE)];
        let _ = place.set((TokenHash::of(token.expose()), scope));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::http::{HeaderMap, header::AUTHORIZATION};
    use tidemill_proto::v1::ComponentFunction;
    use tidemill_types::{Permissions, token::TokenKind};
    use tonic::Code;

    use super::*;
    use crate::{Refusal, check};

    const PATH: &str = "/tidemill.v1.WorkerService/Work";

    #[tokio::test]
    async fn trusted_token_allows_only_its_scope() {
        let access = Arc::new(Access::new(true));
        access.set_current(true);
        let token = |random| TokenText::new(TokenKind::Service, [random; 32]);
        let request = |random| {
            let header = format!("Bearer {}", token(random).expose());
            HeaderMap::from_iter([(AUTHORIZATION, header.parse().expect("ASCII"))])
        };
        assert_eq!(access.sign_in(&mut request(1)), Err(Refusal::Unknown));
        let scope = Scope {
            actor: "python".into(),
            permissions: Permissions::named("tasks.work").expect("a permission"),
            ..Scope::open()
        };
        access.trust(&token(1), scope.clone());
        let caller = access.sign_in(&mut request(1)).expect("accepted");
        assert_eq!(caller, SignedIn::without_token(scope));
        assert!(check(&caller.scope, PATH, "tasks.work").is_ok());
        assert_eq!(access.sign_in(&mut request(2)), Err(Refusal::Unknown));
        let serves = ["python", "orders"].map(|component| ComponentFunction {
            component: component.into(),
            function: String::new(),
        });
        let accepted = access.check_components(&caller.scope, &serves[..1]);
        assert!(accepted.is_ok(), "{accepted:?}");
        let refused = access.check_components(&caller.scope, &serves);
        let refused = refused.expect_err("the worker runs only Python code");
        assert_eq!(refused.code(), Code::PermissionDenied);
        // Nobody can revoke it, so its streams stay open, and its tasks belong to no stored token.
        assert!(caller.credential.is_none());
        let refused = check(&caller.scope, PATH, "flows.read").expect_err("another permission");
        assert_eq!(refused.code(), Code::PermissionDenied);

        let scope = Scope {
            actor: "components".into(),
            ..caller.scope
        };
        access.trust(&token(2), scope.clone());
        assert!(access.sign_in(&mut request(1)).is_ok() && access.sign_in(&mut request(2)).is_ok());
        assert!(access.check_components(&scope, &serves[1..]).is_ok());
        assert!(
            access.check_components(&scope, &serves).is_err(),
            "it gets no pushed code"
        );
    }
}
