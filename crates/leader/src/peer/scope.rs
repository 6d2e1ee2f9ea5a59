//! Carries the scope of a client to another node, in the metadata of a call.

use std::sync::Arc;

use tidemill_types::{ErrorClass, Permissions, Scope, TenantId, Timestamp};
use tonic::{Request, Status, codegen::http::HeaderMap, metadata::MetadataValue};

use crate::status::grpc_code;

/// Metadata of a forwarded call: the scope of the client, as [`with_scope`] writes it.
pub const SCOPE: &str = "tidemill-scope";
/// The first part of that text. Another format gets another number.
const SCOPE_FORMAT: &str = "1";

/// Metadata of a forwarded call whose client has grants for some environments: `staging=1c,default=8`.
const ENVIRONMENTS: &str = "tidemill-environments";

/// Metadata of a forwarded call: when the client's account was created, in microseconds. Older releases do not send it.
const CREATED_AT: &str = "tidemill-account-created-at";

/// Metadata of a forwarded call: the mark of the client's token. Older releases do not send it.
const TOKEN: &str = "tidemill-token-mark";

/// Returns a request for another node that contains the scope of the client.
pub fn with_scope<M>(scope: &Scope, message: M) -> Request<M> {
    let Scope {
        tenant,
        actor,
        created_at,
        permissions,
        environments,
        // The other node finds it again from the method.
        needed: _,
        withheld: _,
        token,
    } = scope;
    let text = format!("{SCOPE_FORMAT} {tenant} {:x} {actor}", permissions.bits());
    let value = MetadataValue::try_from(text.as_bytes());
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert(SCOPE, value.expect("an actor has no control characters"));
    if created_at.0 != 0 {
        metadata.insert(CREATED_AT, created_at.0.into());
    }
    if let Some(token) = *token {
        metadata.insert(TOKEN, token.into());
    }
    if let Some(environments) = environments {
        let parts = environments
            .iter()
            .map(|(name, permissions)| format!("{name}={:x}", permissions.bits()));
        let value = MetadataValue::try_from(parts.collect::<Vec<_>>().join(","));
        metadata.insert(
            ENVIRONMENTS,
            value.expect("names of environments are ASCII"),
        );
    }
    request
}

/// Returns the scope of a call that another node has forwarded. Rejects calls without one.
pub fn forwarded_scope(headers: &HeaderMap) -> Result<Scope, Status> {
    let read = || {
        let text = str::from_utf8(headers.get(SCOPE)?.as_bytes()).ok()?;
        let text = text.strip_prefix(SCOPE_FORMAT)?.strip_prefix(' ')?;
        let (tenant, text) = text.split_once(' ')?;
        let (permissions, actor) = text.split_once(' ')?;
        let permissions = u64::from_str_radix(permissions, 16).ok()?;
        let of_environment = |part: &str| {
            let (name, bits) = part.split_once('=')?;
            Some((
                name.to_owned(),
                Permissions::from_bits(u64::from_str_radix(bits, 16).ok()?),
            ))
        };
        let environments = match headers.get(ENVIRONMENTS) {
            Some(text) => Some(Arc::new(
                text.to_str()
                    .ok()?
                    .split(',')
                    .map(of_environment)
                    .collect::<Option<_>>()?,
            )),
            None => None,
        };
        let created_at = match headers.get(CREATED_AT) {
            Some(text) => text.to_str().ok()?.parse().ok()?,
            None => 0,
        };
        let token = match headers.get(TOKEN) {
            Some(text) => Some(text.to_str().ok()?.parse().ok()?),
            None => None,
        };
        Some(Scope {
            tenant: TenantId(tenant.parse().ok()?),
            actor: actor.into(),
            created_at: Timestamp(created_at),
            permissions: Permissions::from_bits(permissions),
            environments,
            needed: Permissions::default(),
            withheld: Permissions::default(),
            token,
        })
    };
    read().ok_or_else(|| {
        let message = format!("metadata {SCOPE} is missing or has an unknown format");
        Status::new(grpc_code(ErrorClass::NotSignedIn), message)
    })
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn scope(permission: &str) -> Scope {
        Scope {
            tenant: TenantId(7),
            actor: "service:ü 1".into(),
            permissions: Permissions::named(permission).expect("a permission"),
            ..Scope::open()
        }
    }

    #[test]
    fn forwarded_call_keeps_its_scope() {
        let control = Permissions::named("flows.control").expect("a permission");
        let environments = ["", "staging"].map(|name| (name.to_owned(), control));
        let limited = Scope {
            environments: Some(Arc::new(environments.into())),
            created_at: Timestamp(5),
            token: Some(u64::MAX),
            ..scope("flows.read")
        };
        for scope in [Scope::open(), scope("flows.read"), limited] {
            let headers = with_scope(&scope, ()).into_parts().0.into_headers();
            assert_eq!(forwarded_scope(&headers).expect("a scope"), scope);
        }
    }

    #[test]
    fn forwarded_call_without_valid_scope_is_rejected() {
        let mut headers = HeaderMap::new();
        let error = forwarded_scope(&headers).expect_err("no scope");
        assert_eq!(error.code(), Code::Unauthenticated);
        for wrong in ["", "1", "1 0", "1 0 1", "1 x 1 a", "1 0 x a", "2 0 1 a"] {
            headers.insert(SCOPE, wrong.parse().expect("ASCII"));
            assert!(forwarded_scope(&headers).is_err(), "{wrong}");
        }
    }
}
