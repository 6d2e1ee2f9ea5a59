//! Tests every scheme that signs the content, with `GET` and `POST`. The tests sign like the real senders.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use tidemill_proto::v1::GetFlowRequest;

use super::server::*;

const LOG: &str = "nodes: [{id: a, componentId: log, function: write}]";
/// An age that is too old: signatures are valid for five minutes.
const OLD_SECONDS: u64 = 600;

#[allow(
    clippy::disallowed_methods,
    reason = "the server compares with the real time"
)]
fn now_seconds() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.expect("after 1970").as_secs()
}

fn hmac(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("any length");
    for part in parts {
        mac.update(part);
    }
    mac.finalize().into_bytes().to_vec()
}

/// Returns the headers with which a sender signs this content at this time.
fn signed(scheme: &str, content: &[u8], seconds: u64) -> Vec<(&'static str, String)> {
    let time = seconds.to_string();
    let text_key = SECRET.as_bytes();
    match scheme {
        "standardWebhooks" => {
            let key = BASE64_STANDARD
                .decode(SECRET.strip_prefix("whsec_").expect("a prefix"))
                .expect("base64");
            let id = format!("msg_{:x}", rand::random::<u64>());
            let digest = hmac(&key, &[id.as_bytes(), b".", time.as_bytes(), b".", content]);
            vec![
                ("webhook-id", id),
                ("webhook-timestamp", time),
                (
                    "webhook-signature",
                    format!("v1,{}", BASE64_STANDARD.encode(digest)),
                ),
            ]
        }
        "github" => {
            let digest = HEXLOWER.encode(&hmac(text_key, &[content]));
            vec![("X-Hub-Signature-256", format!("sha256={digest}"))]
        }
        "stripe" => {
            let digest = HEXLOWER.encode(&hmac(text_key, &[time.as_bytes(), b".", content]));
            vec![("Stripe-Signature", format!("t={time},v1={digest}"))]
        }
        "oih" => vec![("x-hmac", BASE64_STANDARD.encode(hmac(text_key, &[content])))],
        "slack" => {
            let digest =
                HEXLOWER.encode(&hmac(text_key, &[b"v0:", time.as_bytes(), b":", content]));
            vec![
                ("X-Slack-Request-Timestamp", time),
                ("X-Slack-Signature", format!("v0={digest}")),
            ]
        }
        other => panic!("{other} is not a scheme"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_signatures_are_rejected_on_get_and_post_for_every_scheme() {
    let server = Server::start().await;
    let now = now_seconds();
    for scheme in ["standardWebhooks", "github", "stripe", "oih", "slack"] {
        let trigger =
            format!("trigger: {{webhook: {{signature: {{scheme: {scheme}, secret: hooks}}}}}}");
        let flow = server.activate(&trigger, LOG).await;
        let signs_time = matches!(scheme, "standardWebhooks" | "stripe" | "slack");
        let (get, post) = (
            format!("GET /hook/{flow}?a=1"),
            format!("POST /hook/{flow}"),
        );
        for (line, body, accepted) in [(post, &b"{\"a\":1}"[..], 200), (get, b"", 403)] {
            // A signature covers the body. That of a query counts for nothing.
            let content = if body.is_empty() { &b"a=1"[..] } else { body };
            let status = async |headers: Vec<(&str, String)>| {
                let mut all = vec![JSON];
                all.extend(headers.iter().map(|(name, value)| (*name, &**value)));
                server.send(&line, &all, body).await.status
            };
            let good = signed(scheme, content, now);
            assert_eq!(status(good.clone()).await, accepted, "{scheme} {line}");
            assert_eq!(status(vec![]).await, 403, "{scheme} {line}: no signature");
            for missing in 0..good.len() {
                let mut part = good.clone();
                part.remove(missing);
                assert_eq!(
                    status(part).await,
                    403,
                    "{scheme} {line}: a header is missing"
                );
            }
            let other = signed(scheme, b"another", now);
            assert_eq!(
                status(other).await,
                403,
                "{scheme} {line}: signature of other content"
            );
            let mut flipped = good.clone();
            let last = &mut flipped.last_mut().expect("a header").1;
            // Change a character before the last one. In base64, the last character may contain unused bits.
            let at = last.len() - 4;
            let digit = if &last[at..=at] == "a" { "b" } else { "a" };
            last.replace_range(at..=at, digit);
            assert_eq!(
                status(flipped).await,
                403,
                "{scheme} {line}: signature was changed"
            );
            for seconds in [now - OLD_SECONDS, now + OLD_SECONDS] {
                let old = status(signed(scheme, content, seconds)).await;
                let want = if signs_time { 403 } else { accepted };
                assert_eq!(old, want, "{scheme} {line}: signed at {seconds}");
            }
        }
        let unsigned_head = server.send(&format!("HEAD /hook/{flow}"), &[], b"").await;
        assert_eq!(
            unsigned_head.status, 200,
            "needs no signature, because it starts nothing"
        );
    }
    server.running.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_rejected_when_the_secret_is_missing_and_secrets_stay_hidden() {
    let server = Server::start().await;
    let trigger = |name: &str| {
        format!("trigger: {{webhook: {{signature: {{scheme: oih, secret: {name}}}}}}}")
    };
    let missing = server.activate(&trigger("another"), LOG).await;
    let content = b"{}";
    let headers = signed("oih", content, 0);
    let headers = [JSON, (headers[0].0, &*headers[0].1)];
    let answer = server
        .send(&format!("POST /hook/{missing}"), &headers, content)
        .await;
    assert_eq!(answer.status, 503, "{}", answer.text);
    assert!(answer.header("retry-after").is_some(), "{}", answer.head);
    let known = server.activate(&trigger("hooks"), LOG).await;
    let wrong = [JSON, ("x-hmac", "AAAA")];
    let refused = server
        .send(&format!("POST /hook/{known}"), &wrong, content)
        .await;
    let flow = server
        .flows()
        .get_flow(GetFlowRequest { flow: known })
        .await;
    let shown = format!("{refused:?} {answer:?} {flow:?} {}", server.metrics().await);
    assert!(!shown.contains(&SECRET[6..]), "{shown}");
    server.running.drain().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signature_proves_nothing_about_a_variable_that_the_operator_has_not_allowed() {
    // Only a server for development allows all variables.
    let server = Server::with(|config| config.webhook_secret_env = "HOOK_*".to_owned()).await;
    let trigger = "trigger: {webhook: {signature: {scheme: oih, secretEnv: PATH}}}";
    let flow = server.activate(trigger, LOG).await;
    let path = std::env::var("PATH").expect("every process has this variable");
    let guessed = BASE64_STANDARD.encode(hmac(path.as_bytes(), &[b"{}"]));
    let headers = [JSON, ("x-hmac", &*guessed)];
    let line = format!("POST /hook/{flow}");
    let answer = server.send(&line, &headers, b"{}").await;
    assert_eq!(answer.status, 503, "{}", answer.text);
    server.running.drain().await;
}
