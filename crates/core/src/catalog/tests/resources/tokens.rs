//! Tests of the tokens that connections get from their providers.

use tidemill_api::v1::{Connection, ConnectionAuth};
use tidemill_rows::{
    Hash,
    table::{ConnectionTokenRow, connection_token_key},
};
use tidemill_types::limits::{
    CONNECTION_AUTHORIZATION_MS_MAX, CONNECTION_PROBLEM_CHARS_MAX, TENANT_TOKEN_BYTES_MAX,
};

use super::*;
use crate::command::{ChangeTokens, IssuedTokens, TokenChange, TokenFailure};

const HOUR_MS: u64 = 3_600_000;

/// Returns a connection that needs no secret, so that it needs no seal either.
fn ledger() -> Connection {
    Connection {
        base_url: "https://erp.example".into(),
        auth: Some(ConnectionAuth {
            r#type: "oauth2".into(),
            grant: "authorizationCode".into(),
            authorization_url: "https://login.example/authorize".into(),
            token_url: "https://login.example/token".into(),
            client_id: "tidemill".into(),
            ..ConnectionAuth::default()
        }),
        ..Connection::default()
    }
}

fn issued(text: &str) -> IssuedTokens {
    IssuedTokens {
        sealed: text.into(),
        life_ms: HOUR_MS,
        age_ms: 0,
    }
}

impl Bench {
    fn change(&mut self, change: TokenChange) -> bool {
        let command = ChangeTokens {
            tenant: TenantId::DEFAULT,
            connection: "ledger".into(),
            change,
        };
        let answer = self.ask(CatalogCommand::ChangeTokens(command));
        answer.expect("accepted").changed
    }

    fn token_row(&self) -> Option<ConnectionTokenRow> {
        let key = connection_token_key(TenantId::DEFAULT, "ledger");
        let row = self.catalog.writes.read(&self.rows, &key);
        row.expect("no damage")
    }

    fn generation(&self) -> u64 {
        self.token_row().expect("tokens").generation
    }

    fn begin(&mut self, refused: u64, attempt: u64, instead_of: u64) -> bool {
        self.change(TokenChange::Begin {
            refused,
            attempt,
            instead_of,
            timeout_ms: 20_000,
        })
    }

    fn renewed(&mut self, generation: u64, attempt: u64) -> bool {
        let tokens = issued(&format!("token {attempt}"));
        self.change(TokenChange::Renewed {
            generation,
            attempt,
            tokens,
        })
    }

    fn failed(&mut self, attempt: u64, failure: TokenFailure) -> bool {
        self.change(TokenChange::Failed {
            generation: self.generation(),
            attempt,
            problem: "no".repeat(CONNECTION_PROBLEM_CHARS_MAX),
            failure,
        })
    }

    /// Gets the first tokens of the connection. Returns their number.
    fn first_tokens(&mut self) -> u64 {
        self.store("ledger", ledger()).expect("created");
        assert!(self.begin(0, 1, 0));
        let before = self.generation();
        assert!(self.renewed(before, 1));
        before + 1
    }
}

#[test]
fn tokens_are_renewed_once_when_most_of_their_life_is_over() {
    let mut bench = Bench::new();
    let first = bench.first_tokens();
    assert!(!bench.begin(0, 2, 0), "they are new");
    bench.now = bench.now.plus_millis(HOUR_MS / 10 * 8);
    assert!(bench.begin(0, 2, 0));
    assert!(!bench.begin(0, 3, 0), "another attempt is under way");
    assert!(!bench.renewed(first, 3), "of an unknown attempt");
    assert!(bench.renewed(first, 2));
    assert!(!bench.renewed(first, 2), "a repeated report");
    let row = bench.token_row().expect("tokens");
    assert_eq!((row.generation, &*row.tokens), (first + 1, "token 2"));
    assert_eq!(row.renewal, None);
    let kinds: Vec<_> = bench
        .journal()
        .into_iter()
        .map(|record| record.kind)
        .collect();
    assert_eq!(kinds[1..], ["connection.renewed"; 2]);
}

#[test]
fn refused_tokens_are_renewed_at_most_once_a_minute() {
    let mut bench = Bench::new();
    let first = bench.first_tokens();
    bench.now = bench.now.plus_millis(59_999);
    assert!(!bench.begin(first, 2, 0));
    bench.now = bench.now.plus_millis(1);
    assert!(!bench.begin(first - 1, 2, 0), "the caller has an old token");
    assert!(bench.begin(first, 2, 0));
}

#[test]
fn pause_follows_a_failure_of_the_provider() {
    let mut bench = Bench::new();
    bench.store("ledger", ledger()).expect("created");
    assert!(bench.begin(0, 1, 0));
    assert!(bench.failed(1, TokenFailure::Later { after_ms: None }));
    let problem = bench.token_row().expect("a row").problem;
    assert_eq!(problem.len(), CONNECTION_PROBLEM_CHARS_MAX);
    bench.now = bench.now.plus_millis(29_999);
    assert!(!bench.begin(0, 2, 0));
    bench.now = bench.now.plus_millis(1);
    assert!(bench.begin(0, 2, 0));
    let after_ms = Some(100_000);
    assert!(bench.failed(2, TokenFailure::Later { after_ms }));
    bench.now = bench.now.plus_millis(99_999);
    assert!(!bench.begin(0, 3, 0));
    bench.now = bench.now.plus_millis(1);
    assert!(bench.begin(0, 3, 0));
}

#[test]
fn late_result_cures_a_refused_connection() {
    let mut bench = Bench::new();
    let first = bench.first_tokens();
    bench.now = bench.now.plus_millis(HOUR_MS);
    assert!(bench.begin(0, 2, 0));
    // The node with the result of attempt 2 leads no longer, and cannot reach the next leader.
    assert!(bench.begin(0, 3, 2));
    assert!(!bench.renewed(first, 2), "attempt 3 is under way");
    assert!(bench.failed(3, TokenFailure::Refused));
    assert!(bench.token_row().expect("a row").needs_authorization);
    assert!(!bench.begin(0, 4, 0), "only a person can help");
    assert!(bench.renewed(first, 2));
    assert!(!bench.token_row().expect("a row").needs_authorization);
}

#[test]
fn new_leader_finishes_a_renewal() {
    let mut bench = Bench::new();
    bench.first_tokens();
    bench.fail_over();
    assert_eq!(bench.effects, []);
    bench.now = bench.now.plus_millis(HOUR_MS);
    assert!(bench.begin(0, 2, 0));
    bench.fail_over();
    let effect = CatalogEffect::RenewTokens {
        tenant: TenantId::DEFAULT,
        connection: "ledger".into(),
    };
    assert_eq!(bench.effects, [effect]);
}

#[test]
fn code_is_used_once_and_within_ten_minutes() {
    let mut bench = Bench::new();
    bench.store("ledger", ledger()).expect("created");
    let authorize = |bench: &mut Bench, state: u8| {
        assert!(bench.change(TokenChange::Authorize {
            state: Hash([state; 32]),
            verifier: "sealed:1:aaaa".into(),
            redirect_url: "https://a.example/oauth/callback".into(),
            token: 0,
            by: "user:ada".into(),
            request_id: "r".into(),
        }));
    };
    let use_code = |bench: &mut Bench, state: u8, attempt: u64| {
        let state = Hash([state; 32]);
        bench.change(TokenChange::UseCode { state, attempt })
    };
    authorize(&mut bench, 1);
    bench.now = bench.now.plus_millis(CONNECTION_AUTHORIZATION_MS_MAX);
    assert!(!use_code(&mut bench, 1, 7), "too late");
    authorize(&mut bench, 2);
    assert!(!use_code(&mut bench, 1, 7), "a newer one has replaced it");
    assert!(use_code(&mut bench, 2, 7));
    assert!(!use_code(&mut bench, 2, 8), "used");
    let finish = |attempt| TokenChange::Authorized {
        attempt,
        tokens: issued("by ada"),
    };
    assert!(!bench.change(finish(8)));
    assert!(bench.change(finish(7)));
    assert!(!bench.change(finish(7)));
    assert_eq!(bench.token_row().expect("tokens").tokens, "by ada");
    let journal = bench.journal();
    let last = journal.last().expect("a record");
    assert_eq!(
        (&*last.kind, &*last.actor),
        ("connection.authorized", "user:ada")
    );
}

#[test]
fn tokens_end_with_their_connection_and_with_its_account() {
    let mut bench = Bench::new();
    let first = bench.first_tokens();
    let described = Connection {
        description: "ERP".into(),
        ..ledger()
    };
    bench.store("ledger", described).expect("changed");
    assert_eq!(bench.generation(), first);
    let moved = Connection {
        base_url: "https://evil.example".into(),
        ..ledger()
    };
    bench.store("ledger", moved).expect("changed");
    assert_eq!(bench.token_row(), None);
    bench.store("ledger", ledger()).expect("changed");
    bench.now = bench.now.plus_millis(1);
    assert!(bench.begin(0, 5, 0));
    assert!(
        !bench.renewed(first, 5),
        "the number belongs to the old account"
    );
    bench.remove("connection", "ledger").expect("deleted");
    assert_eq!(bench.token_row(), None);
    assert!(!bench.begin(0, 6, 0), "there is no connection");
}

#[test]
fn changed_connection_gets_another_chance() {
    let mut bench = Bench::new();
    bench.store("ledger", ledger()).expect("created");
    assert!(bench.begin(0, 1, 0));
    assert!(bench.failed(1, TokenFailure::Refused));
    assert!(!bench.begin(0, 2, 0));
    let mut corrected = ledger();
    corrected.auth.as_mut().expect("it has some").client_auth = "header".into();
    bench.store("ledger", corrected).expect("changed");
    assert!(bench.begin(0, 2, 0));
}

#[test]
fn new_tokens_need_the_newest_seal() {
    let mut bench = Bench::new();
    let first = bench.first_tokens();
    assert!(connections::add_seal(&mut bench, 1));
    bench.now = bench.now.plus_millis(HOUR_MS);
    assert!(bench.begin(0, 2, 0));
    let renewed = |sealed: &str| {
        CatalogCommand::ChangeTokens(ChangeTokens {
            tenant: TenantId::DEFAULT,
            connection: "ledger".into(),
            change: TokenChange::Renewed {
                generation: first,
                attempt: 2,
                tokens: issued(sealed),
            },
        })
    };
    let old = bench.ask(renewed("sealed:7:aaaa"));
    assert_eq!(old, Err(Rejection::SealReplaced));
    assert!(
        bench
            .ask(renewed("sealed:1:aaaa"))
            .expect("accepted")
            .changed
    );
    assert!(connections::add_seal(&mut bench, 2));
    let reseal = |generation, sealed: &str| TokenChange::Reseal {
        generation,
        sealed: sealed.into(),
    };
    assert!(
        !bench.change(reseal(first, "sealed:2:bbbb")),
        "they are renewed"
    );
    assert!(bench.change(reseal(first + 1, "sealed:2:bbbb")));
    assert_eq!(bench.token_row().expect("tokens").tokens, "sealed:2:bbbb");
}

#[test]
fn full_tenant_gets_no_further_tokens_but_renews_its_own() {
    /// Gets tokens of this size. Returns false if the tenant has no room to ask for them.
    fn get(bench: &mut Bench, name: &str, bytes: u64) -> bool {
        let ask = |bench: &mut Bench, change| {
            bench.ask(CatalogCommand::ChangeTokens(ChangeTokens {
                tenant: TenantId::DEFAULT,
                connection: name.into(),
                change,
            }))
        };
        bench.store(name, ledger()).expect("stored");
        let begin = TokenChange::Begin {
            refused: 0,
            attempt: 1,
            instead_of: 0,
            timeout_ms: 20_000,
        };
        if matches!(ask(bench, begin), Err(Rejection::LimitReached { .. })) {
            return false;
        }
        let key = connection_token_key(TenantId::DEFAULT, name);
        let row = bench
            .catalog
            .writes
            .read::<ConnectionTokenRow>(&bench.rows, &key);
        let renewed = TokenChange::Renewed {
            generation: row.expect("no damage").expect("a row").generation,
            attempt: 1,
            tokens: issued(&"a".repeat(usize::try_from(bytes).expect("small"))),
        };
        assert!(ask(bench, renewed).expect("never rejected").changed);
        true
    }

    let mut bench = Bench::new();
    bench
        .store("staging", Environment::default())
        .expect("created");
    let half = TENANT_TOKEN_BYTES_MAX / 2;
    assert!(get(&mut bench, "ledger", 100));
    // Few rows stand in for many: only the nodes limit the size of each.
    for name in ["a", "b", "c", "d"] {
        assert!(get(&mut bench, name, half / 4));
    }
    assert!(!get(&mut bench, "shop@staging", 100));
    for name in ["e", "f", "g", "h"] {
        assert!(get(&mut bench, name, half / 4));
    }
    assert!(!get(&mut bench, "shop", 100));
    bench.fail_over();
    assert!(!get(&mut bench, "shop", 100));
    bench.now = bench.now.plus_millis(HOUR_MS);
    assert!(get(&mut bench, "ledger", 10_000));
    bench.remove("connection", "a").expect("deleted");
    assert!(get(&mut bench, "shop", 100));
}

#[test]
fn disabled_connection_keeps_its_tokens_until_it_is_revoked() {
    let mut bench = Bench::new();
    let first = bench.first_tokens();
    assert!(connections::add_seal(&mut bench, 1));
    let store = |bench: &mut Bench, disabled, secret: &str| {
        let mut connection = Connection {
            disabled,
            ..ledger()
        };
        connection.auth.as_mut().expect("it has some").client_secret = Some(secret.into());
        bench.store("ledger", connection).expect("changed");
    };
    bench.now = bench.now.plus_millis(HOUR_MS);
    assert!(bench.begin(0, 2, 0));
    store(&mut bench, true, "sealed:1:aaaa");
    assert!(bench.change(TokenChange::Renewed {
        generation: first,
        attempt: 2,
        tokens: issued("sealed:1:bbbb"),
    }));
    bench.now = bench.now.plus_millis(HOUR_MS);
    assert!(!bench.begin(0, 3, 0), "it is disabled");
    store(&mut bench, false, "sealed:1:aaaa");
    assert_eq!(bench.token_row().expect("tokens").tokens, "sealed:1:bbbb");
    store(&mut bench, true, "");
    assert_eq!(bench.token_row(), None);
}
