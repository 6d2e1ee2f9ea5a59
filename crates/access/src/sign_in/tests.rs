use std::pin::pin;

use axum::http::header::AUTHORIZATION;
use futures::poll;
use tidemill_proto::v1::{self, resource::Spec, token::Owner};
use tidemill_types::{
    TenantId,
    token::{TokenKind, TokenText},
};
use tonic::Code;
use tonic_types::StatusExt as _;

use super::*;

const PATH: &str = "/tidemill.v1.JournalService/ReadJournal";

fn request(token: u8) -> HeaderMap {
    let token = TokenText::new(TokenKind::Personal, [token; 32]);
    let header = format!("Bearer {}", token.expose());
    HeaderMap::from_iter([(AUTHORIZATION, header.parse().expect("ASCII"))])
}

/// Returns a table with the auditor `ada`, who has token 1.
fn table(revision: u64, disabled: bool) -> Table {
    let token = TokenText::new(TokenKind::Personal, [1; 32]);
    let grant = v1::Grant {
        role: "auditor".into(),
        environments: Vec::new(),
    };
    let specs = [
        Spec::User(v1::User {
            grants: vec![grant],
            disabled,
            ..v1::User::default()
        }),
        Spec::Token(v1::Token {
            owner: Some(Owner::User("ada".into())),
            hash: TokenHash::of(token.expose()).to_bytes(),
            ..v1::Token::default()
        }),
    ];
    let resource = |spec| v1::Resource {
        name: "ada".into(),
        spec: Some(spec),
        ..v1::Resource::default()
    };
    let resources = specs.map(|spec| (TenantId::DEFAULT, resource(spec)));
    Table::new(revision, resources.into())
}

fn credential(token: u8) -> Option<Credential> {
    access().sign_in(&mut request(token)).ok()?.credential
}

fn access() -> Arc<Access> {
    let access = Access::new(true);
    access.replace(table(1, false));
    access.set_current(true);
    Arc::new(access)
}

#[tokio::test(start_paused = true)]
async fn table_is_not_trusted_after_a_pause_until_the_leader_confirms_it() {
    let (access, time) = (access(), Duration::from_secs(10));
    access.confirm(Instant::now() + time);
    assert!(access.sign_in(&mut request(1)).is_ok());
    tokio::time::advance(time).await;
    assert_eq!(access.sign_in(&mut request(1)), Err(Refusal::Behind));
    access.confirm(Instant::now() + time);
    assert!(access.sign_in(&mut request(1)).is_ok());
}

#[tokio::test(start_paused = true)]
async fn unread_changes_of_one_tenant_do_not_stop_the_tokens_of_others() {
    let (access, time) = (access(), Duration::from_secs(10));
    let confirm_except = |tenant: TenantId| {
        let changed = std::collections::BTreeSet::from([tenant]);
        access.confirm_except(&changed, Instant::now() + time);
    };
    access.confirm(Instant::now() + time);
    let mut stream = pin!(access.revoked(credential(1), PATH, "signed_in"));
    assert!(poll!(&mut stream).is_pending());
    tokio::time::advance(time).await;
    confirm_except(TenantId(7));
    access.report_if_behind();
    assert!(access.sign_in(&mut request(1)).is_ok());
    assert!(access.check_again(credential(1), PATH, "signed_in").is_ok());
    assert!(poll!(&mut stream).is_pending());
    // An unknown token may be a new one of the changed tenant.
    assert_eq!(access.sign_in(&mut request(2)), Err(Refusal::Behind));
    access.set_current(false);
    assert_eq!(access.sign_in(&mut request(1)), Err(Refusal::Behind));
    access.set_current(true);

    // The token's own tenant changes. Its last confirmation still counts, but later ones do not.
    tokio::time::advance(time / 2).await;
    confirm_except(TenantId::DEFAULT);
    assert!(access.sign_in(&mut request(1)).is_ok());
    tokio::time::advance(time / 2).await;
    confirm_except(TenantId::DEFAULT);
    access.report_if_behind();
    assert_eq!(access.sign_in(&mut request(1)), Err(Refusal::Behind));
    assert!(poll!(&mut stream).is_ready());
}

#[test]
fn caller_needs_a_known_token() {
    let access = access();
    let caller = access.sign_in(&mut request(1)).expect("a valid token");
    assert_eq!(&*caller.scope.actor, "user:ada");
    assert_eq!(access.sign_in(&mut request(2)), Err(Refusal::Unknown));
    let without_token = access.sign_in(&mut HeaderMap::new());
    assert_eq!(without_token, Err(Refusal::NoToken));
}

#[test]
fn only_callers_with_a_valid_token_are_known() {
    let access = access();
    let account = access.account(&request(1)).expect("a valid token");
    assert_eq!(&*account.actor, "user:ada");
    for stranger in [request(2), HeaderMap::new()] {
        assert_eq!(access.account(&stranger), None);
    }
}

#[test]
fn node_without_access_control_needs_no_token() {
    let access = Access::default();
    for mut headers in [HeaderMap::new(), request(2)] {
        let caller = access.sign_in(&mut headers).expect("accepted");
        assert_eq!(caller.scope, Scope::open());
    }
}

#[test]
fn node_that_may_lack_changes_rejects_tokens_for_now() {
    let access = access();
    assert!(access.set_current(false));
    let refusal = access.sign_in(&mut request(1)).expect_err("rejected");
    assert_eq!(refusal, Refusal::Behind);
    let status = Status::from(refusal);
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.get_details_retry_info().is_some());
    assert_eq!(Status::from(Refusal::Unknown).code(), Code::Unauthenticated);
}

#[tokio::test]
async fn monitoring_accepts_known_tokens_while_the_node_may_lack_changes() {
    let access = access();
    access.set_current(false);
    let caller = access.sign_in_to_monitor(&mut request(1)).await;
    assert_eq!(&*caller.expect("a known token").scope.actor, "user:ada");
    let unknown = access.sign_in_to_monitor(&mut request(2)).await;
    assert_eq!(unknown, Err(Refusal::Behind));
    // Nobody has an account if no node has data. Then the reason is more useful than an error about the token.
    access.set_no_data(true);
    let unknown = access.sign_in_to_monitor(&mut request(2)).await;
    let status = Status::from(unknown.expect_err("rejected"));
    assert_eq!(status.code(), Code::Unavailable);
    assert!(
        status.message().contains("no node has any data; "),
        "{status}"
    );
}

#[tokio::test]
async fn requests_with_unknown_tokens_share_a_wait() {
    let access = access();
    let (mut first, mut second) = (request(2), request(3));
    let mut first = pin!(access.sign_in_new(&mut first));
    let mut second = pin!(access.sign_in_new(&mut second));
    assert!(poll!(&mut first).is_pending());
    access.rounds.wanted().await;
    let mut round = pin!(access.rounds.run(async {
        tokio::task::yield_now().await;
        true
    }));
    assert!(poll!(&mut round).is_pending());
    // This request arrives during the round. The token may have been created after the round has begun.
    assert!(poll!(&mut second).is_pending());
    round.await;
    assert_eq!(first.await, Err(Refusal::Unknown));
    assert!(poll!(&mut second).is_pending());
    access.rounds.wanted().await;
    access.rounds.run(async { false }).await;
    assert_eq!(second.await, Err(Refusal::Behind));
}

#[tokio::test]
async fn stream_ends_when_its_caller_loses_the_permission() {
    let access = access();
    let mut revoked = pin!(access.revoked(credential(1), PATH, "logs.read"));
    assert!(poll!(&mut revoked).is_pending());
    access.replace(table(2, false));
    assert!(poll!(&mut revoked).is_pending(), "the caller still has it");
    access.replace(table(3, true));
    assert_eq!(revoked.await.code(), Code::Unauthenticated);
    access.replace(table(4, false));
    let revoked = access.revoked(credential(1), PATH, "flows.read");
    assert_eq!(revoked.await.code(), Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn stream_ends_when_the_node_could_miss_that_its_token_is_revoked() {
    for has_lost_its_leader in [true, false] {
        let access = access();
        access.confirm(Instant::now() + Duration::from_secs(10));
        let mut revoked = pin!(access.revoked(credential(1), PATH, "logs.read"));
        for _ in 0..2 {
            assert!(poll!(&mut revoked).is_pending());
            access.report_if_behind();
        }
        if has_lost_its_leader {
            access.set_current(false);
        } else {
            tokio::time::advance(Duration::from_secs(11)).await;
        }
        access.report_if_behind();
        let code = poll!(&mut revoked).map(|status| status.code());
        assert_eq!(code, Code::Unavailable.into());
    }
}

#[tokio::test(start_paused = true)]
async fn open_stream_counts_as_a_use_of_its_token() {
    let access = access();
    let mut revoked = pin!(access.revoked(credential(1), PATH, "logs.read"));
    assert!(poll!(&mut revoked).is_pending());
    assert_eq!(access.table().unreported(), []);
    tokio::time::advance(STREAM_USED_EVERY + Duration::from_secs(1)).await;
    assert!(poll!(&mut revoked).is_pending());
    assert_eq!(access.table().unreported().len(), 1);
}

#[tokio::test]
async fn stream_without_a_token_does_not_end() {
    for access in [access(), Arc::new(Access::default())] {
        let mut revoked = pin!(access.revoked(None, PATH, "logs.read"));
        assert!(poll!(&mut revoked).is_pending());
    }
}

#[test]
fn token_is_checked_again_only_after_a_change() {
    let access = access();
    let caller = access.sign_in(&mut request(1)).expect("a valid token");
    let again = |permission| access.check_again(caller.credential, PATH, permission);
    assert!(again("flows.read").is_ok(), "nothing has changed");
    access.set_current(false);
    assert!(again("logs.read").is_err(), "it may have missed a change");
    access.set_current(true);
    access.replace(table(2, false));
    assert!(again("logs.read").is_ok(), "the caller still has it");
    let error = again("flows.read").expect_err("not allowed");
    assert_eq!(error.code(), Code::PermissionDenied);
    access.replace(table(3, true));
    let error = again("logs.read").expect_err("disabled");
    assert_eq!(error.code(), Code::Unauthenticated);
}

#[test]
fn worker_token_ends_with_its_account_or_its_permission() {
    let worker = |revision, role: &str, disabled| {
        let text = TokenText::new(TokenKind::Service, [1; 32]);
        let account = v1::ServiceAccount {
            grants: vec![v1::Grant {
                role: role.into(),
                environments: Vec::new(),
            }],
            disabled,
            ..v1::ServiceAccount::default()
        };
        let token = v1::Token {
            owner: Some(Owner::ServiceAccount("w".into())),
            hash: TokenHash::of(text.expose()).to_bytes(),
            ..v1::Token::default()
        };
        let specs = [Spec::ServiceAccount(account), Spec::Token(token)];
        let resource = |spec| v1::Resource {
            name: "w".into(),
            spec: Some(spec),
            ..v1::Resource::default()
        };
        let resources = specs.map(|spec| (TenantId::DEFAULT, resource(spec)));
        let mark = TokenHash::of(text.expose()).mark();
        (mark, Table::new(revision, resources.into()))
    };
    let access = access();
    let (mark, valid) = worker(2, "worker", false);
    assert_eq!(access.ended(&[mark]), [mark], "an unknown token");
    access.replace(valid);
    assert!(access.ended(&[mark]).is_empty());
    for (revision, role, disabled) in [(3, "worker", true), (4, "viewer", false)] {
        access.replace(worker(revision, role, disabled).1);
        assert_eq!(access.ended(&[mark]), [mark], "{role} {disabled}");
    }
}
