use std::{collections::BTreeMap, net::Ipv4Addr, sync::atomic::Ordering::SeqCst};

use axum::http::header::{AUTHORIZATION, COOKIE};
use serde_json::json;
use tidemill_node::config::SecretText;
use tokio::net::TcpListener;

use super::{
    provider::{REASON_CHARS_MAX, tests::Local},
    *,
};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Returns options whose provider does not exist.
pub(super) fn options() -> SingleSignOn {
    let groups = [
        ("dev", &["developer", "auditor"][..]),
        ("ops", &["operator"][..]),
    ];
    let roles = |roles: &[&str]| roles.iter().map(|role| (*role).to_owned()).collect();
    let groups = groups.map(|(group, of)| (group.to_owned(), roles(of)));
    SingleSignOn {
        issuer: "https://id.example.com".into(),
        client_id: "tidemill".into(),
        client_secret: SecretText::new("the-secret-of-the-client"),
        scopes: "openid".into(),
        name: "Keycloak".into(),
        group_claim: "groups".into(),
        groups: BTreeMap::from(groups),
        default_role: None,
        tenant: "default".into(),
        ca_file: None,
    }
}

fn sign_on() -> SignOn {
    let provider = Provider::new(options(), "https://tidemill.example.com/back".into());
    with(provider.expect("valid options"))
}

fn with(provider: Provider) -> SignOn {
    SignOn {
        seal: Seal::new("orders", &provider.options),
        provider,
        callers: HttpCallers::default(),
        permits: Shares::new(PROVIDER_LOGINS_MAX),
        attempts: Attempts::default(),
        failure_log: FailureLog::default(),
    }
}

/// Returns the headers of the browser that has begun a login.
fn headers_of(sign_on: &SignOn, pending: &Pending) -> HeaderMap {
    let cookies = sign_on.callers.cookies;
    let cookie = cookies.header(PENDING, &sign_on.seal.close(pending), 600);
    let (cookie, _) = cookie
        .to_str()
        .expect("ASCII")
        .split_once(';')
        .expect("attributes");
    HeaderMap::from_iter([(COOKIE, cookie.parse().expect("ASCII"))])
}

#[tokio::test]
async fn invented_answers_reach_the_provider_once_for_each_login_and_seldom() {
    let Local { provider, requests } = Local::start(json!({}), Vec::new()).await;
    let sign_on = with(provider);
    // Reads the documents.
    let begun = sign_on.begin(ADDRESS, &HeaderMap::new(), "/", None).await;
    assert!(begun.is_ok());
    let before = requests.load(SeqCst);
    let mut waits = None;
    for failed in 0..100 {
        let pending = Pending::new("/".into(), None, clock::now());
        let headers = headers_of(&sign_on, &pending);
        let answer = || Answer {
            state: Some(pending.state.clone()),
            code: Some("invented".into()),
            ..Answer::default()
        };
        let first = sign_on.finish(ADDRESS, &headers, answer()).await;
        if let Err(Failure::TooMany(wait)) = first {
            waits = Some((failed, sign_on.explain(Failure::TooMany(wait))));
            break;
        }
        assert!(matches!(first, Err(Failure::Provider(_))));
        let second = sign_on.finish(ADDRESS, &headers, answer()).await;
        assert!(matches!(second, Err(Failure::Expired)));
    }
    let (failed, page) = waits.expect("a limit");
    assert_eq!(requests.load(SeqCst) - before, failed);
    assert_eq!(page.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(page.headers()[REFRESH], page.headers()[RETRY_AFTER]);
}

#[tokio::test]
async fn logins_that_wait_for_the_provider_are_limited() {
    let sign_on = sign_on();
    let permits: Vec<_> = (0..PROVIDER_LOGINS_MAX as u32)
        .map(|number| sign_on.permit(&Caller::Network(Ipv4Addr::from_bits(number).into())))
        .collect();
    assert!(permits.iter().all(Result::is_ok));
    let rejected = sign_on.begin(ADDRESS, &HeaderMap::new(), "/", None).await;
    assert!(matches!(rejected, Err(Failure::Busy)));
}

#[tokio::test]
async fn planted_cookies_do_not_hide_the_own_login() {
    let sign_on = sign_on();
    let [planted, own] = [(); 2].map(|()| Pending::new("/".into(), None, clock::now()));
    let cookies = [
        "x".to_owned(),
        sign_on.seal.close(&planted),
        sign_on.seal.close(&own),
    ];
    let cookies = cookies
        .map(|value| format!("tidemill-sign-on={value}"))
        .join("; ");
    let headers = HeaderMap::from_iter([(COOKIE, cookies.parse().expect("ASCII"))]);
    assert_eq!(sign_on.pending(&headers, &own.state), Some(own.clone()));
}

#[tokio::test]
async fn answer_needs_the_cookie_of_its_own_login() {
    let sign_on = sign_on();
    let pending = Pending::new("/".into(), None, clock::now());
    let sealed = sign_on.seal.close(&pending);
    let cookie = sign_on.callers.cookies.header(PENDING, &sealed, 600);
    let cookie = cookie.to_str().expect("ASCII");
    assert!(
        cookie.ends_with("; Max-Age=600; HttpOnly; SameSite=Lax"),
        "{cookie}"
    );
    let (cookie, _) = cookie.split_once(';').expect("attributes");
    let headers = |cookie: &str| {
        let cookie = cookie.parse().expect("ASCII");
        HeaderMap::from_iter([(COOKIE, cookie)])
    };
    let with_others = headers(&format!("a=b; {cookie}; c"));
    assert_eq!(
        sign_on.pending(&with_others, &pending.state),
        Some(pending.clone())
    );
    for (headers, state) in [
        (HeaderMap::new(), Some(pending.state.clone())),
        (headers(cookie), Some("another".to_owned())),
        (headers(cookie), None),
        (headers("tidemill-sign-on=x"), Some(pending.state.clone())),
    ] {
        let answer = Answer {
            state,
            code: Some("code".into()),
            ..Answer::default()
        };
        let finished = sign_on.finish(ADDRESS, &headers, answer).await;
        assert!(matches!(finished, Err(Failure::Expired)));
    }
}

/// Finishes a login that must fail because of the provider, and returns the reason for the log.
async fn reason_of(sign_on: &SignOn, answer: Answer) -> String {
    let pending = Pending::new("/".into(), None, clock::now());
    let headers = headers_of(sign_on, &pending);
    let answer = Answer {
        state: Some(pending.state),
        code: Some("the-code-of-the-login".into()),
        ..answer
    };
    match sign_on.finish(ADDRESS, &headers, answer).await {
        Err(Failure::Provider(error)) => format!("{error:#}"),
        Err(Failure::Refused(reason)) => reason,
        _ => panic!("the login has not failed because of the provider"),
    }
}

#[tokio::test]
async fn secrets_are_hidden_if_the_provider_repeats_the_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it has one");
    let routes = Router::new().fallback(|headers: HeaderMap, body: String| async move {
        let answer = json!({
            "error": headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()),
            "error_description": body,
        });
        (StatusCode::UNAUTHORIZED, answer.to_string())
    });
    tokio::spawn(async move { axum::serve(listener, routes).await });
    for (method, expected) in [
        ("client_secret_basic", ": Basic ***: "),
        ("client_secret_post", "&client_secret=***"),
    ] {
        let changes = json!({
            "token_endpoint": format!("http://{address}/token"),
            "token_endpoint_auth_methods_supported": [method],
        });
        let mut provider = Local::start(changes, Vec::new()).await.provider;
        // The secret needs encoding, and is longer than the part of the reason that the log gets.
        provider.options.client_secret = SecretText::new("s3/cr+t &=".repeat(30).as_str());
        let reason = reason_of(&with(provider), Answer::default()).await;
        for part in [expected, "&code=***&", "&code_verifier=***"] {
            assert!(reason.contains(part), "{reason}");
        }
    }
}

#[tokio::test]
async fn secrets_are_hidden_in_the_other_texts_of_the_provider() {
    let secret = options().client_secret.expose().to_owned();
    let sign_on = with(Local::start(json!({}), Vec::new()).await.provider);
    let other_issuer = Answer {
        iss: Some(format!("{secret} the-code-of-the-login")),
        ..Answer::default()
    };
    let reason = reason_of(&sign_on, other_issuer).await;
    assert!(reason.contains("\"*** ***\""), "{reason}");

    let start = "x".repeat(REASON_CHARS_MAX - 10);
    let refusal = Answer {
        error: Some(start.clone()),
        error_description: Some(secret.clone()),
        ..Answer::default()
    };
    assert_eq!(reason_of(&sign_on, refusal).await, format!("{start}: ***"));

    let changes = json!({ "issuer": secret });
    let sign_on = with(Local::start(changes, Vec::new()).await.provider);
    let begun = sign_on.begin(ADDRESS, &HeaderMap::new(), "/", None).await;
    let Err(Failure::Provider(error)) = begun else {
        panic!("the document of another issuer was accepted");
    };
    assert!(error.to_string().ends_with("names \"***\""), "{error}");
}
