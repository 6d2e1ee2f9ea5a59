//! Tests of signatures: published examples, and signatures that must be rejected.

use data_encoding::HEXLOWER;

use super::*;

pub(super) fn signed(scheme: SignatureScheme) -> WebhookTrigger {
    WebhookTrigger {
        signature: Some(WebhookSignature {
            scheme,
            ..WebhookSignature::default()
        }),
        ..WebhookTrigger::default()
    }
}

/// Verifies a request at a time in seconds since 1970.
pub(super) fn check(
    scheme: SignatureScheme,
    secret: &str,
    request: &Request,
    now_seconds: i64,
) -> Result<(), SignatureError> {
    let secret = Secret::new(scheme, secret).expect("a secret");
    let signature = WebhookSignature {
        scheme,
        ..WebhookSignature::default()
    };
    verify(
        &signature,
        &secret,
        request,
        Timestamp::from_millis(now_seconds * 1_000),
    )
}

#[test]
fn published_standard_webhooks_signature_is_accepted() {
    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    const BODY: &str = "{\"test\": 2432232314}";
    const SIGNATURE: &str = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
    const AT: i64 = 1_614_265_330;
    let scheme = SignatureScheme::StandardWebhooks;
    let request = |body: &str, id: &str, time: &str, signature: &str| {
        with(
            post("application/json", body.to_owned()),
            &[
                ("webhook-id", id),
                ("webhook-timestamp", time),
                ("webhook-signature", signature),
            ],
        )
    };
    let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
    let time = AT.to_string();
    let good = request(BODY, id, &time, SIGNATURE);
    assert_eq!(check(scheme, SECRET, &good, AT), Ok(()));
    assert_eq!(check(scheme, &SECRET[6..], &good, AT + 300), Ok(()));
    assert_eq!(check(scheme, SECRET, &good, AT - 300), Ok(()));
    for space in [" ", "\u{a0}"] {
        let repeated = request(BODY, &format!("{id}{space}"), &time, SIGNATURE);
        assert!(check(scheme, SECRET, &repeated, AT).is_err());
    }
    let off = |seconds| {
        Err(SignatureError::TimeOff {
            seconds,
            tolerance_seconds: 300,
        })
    };
    assert_eq!(check(scheme, SECRET, &good, AT + 301), off(301));
    assert_eq!(check(scheme, SECRET, &good, AT - 301), off(301));
    for list in [
        format!("v1,AAAA v1a,xx {SIGNATURE}"),
        format!("{SIGNATURE} v1,AAAA"),
        format!("v1,AAAA, {SIGNATURE}"),
        SIGNATURE.trim_end_matches('=').to_owned(),
    ] {
        assert_eq!(
            check(scheme, SECRET, &request(BODY, id, &time, &list), AT),
            Ok(()),
            "{list}"
        );
    }
    let other_secret = "whsec_AAAA9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    assert_eq!(
        check(scheme, other_secret, &good, AT),
        Err(SignatureError::Wrong)
    );
    for bad in [
        request("{\"test\": 2432232315}", id, &time, SIGNATURE),
        request(BODY, "msg_other", &time, SIGNATURE),
        request(BODY, id, &(AT + 1).to_string(), SIGNATURE),
        request(BODY, id, &time, "v1,AAAA"),
        request(BODY, id, &time, &SIGNATURE.replace("v1,", "v2,")),
        request(BODY, id, &time, &SIGNATURE[3..]),
    ] {
        assert_eq!(check(scheme, SECRET, &bad, AT), Err(SignatureError::Wrong));
    }
    assert!(check(scheme, SECRET, &request(BODY, id, "soon", SIGNATURE), AT).is_err());
    assert!(
        check(
            scheme,
            SECRET,
            &request(BODY, id, "9223372036854775807", SIGNATURE),
            AT
        )
        .is_err()
    );
    let missing = |name: &str| Err(SignatureError::Missing(name.into()));
    assert_eq!(
        check(scheme, SECRET, &request(BODY, "", &time, SIGNATURE), AT),
        missing("webhook-id")
    );
    let unsigned = post("application/json", BODY);
    assert_eq!(check(scheme, SECRET, &unsigned, AT), missing("webhook-id"));
}

#[test]
fn published_github_signature_is_accepted() {
    const SECRET: &str = "It's a Secret to Everybody";
    const SIGNATURE: &str =
        "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
    let scheme = SignatureScheme::Github;
    let request = |body: &str, signature: &str| {
        with(
            post("text/plain", body.to_owned()),
            &[("X-Hub-Signature-256", signature)],
        )
    };
    assert_eq!(
        check(scheme, SECRET, &request("Hello, World!", SIGNATURE), 0),
        Ok(())
    );
    let upper = format!("sha256={}", SIGNATURE[7..].to_uppercase());
    assert_eq!(
        check(scheme, SECRET, &request("Hello, World!", &upper), 0),
        Ok(())
    );
    assert_eq!(
        check(scheme, SECRET, &request("Hello, World?", SIGNATURE), 0),
        Err(SignatureError::Wrong)
    );
    assert_eq!(
        check(scheme, "x", &request("Hello, World!", SIGNATURE), 0),
        Err(SignatureError::Wrong)
    );
    for malformed in [
        &SIGNATURE[7..],
        "sha256=",
        "sha1=757107ea",
        &SIGNATURE[..70],
        &SIGNATURE.replace('7', "ü"),
    ] {
        let rejected = check(scheme, SECRET, &request("Hello, World!", malformed), 0);
        assert!(
            matches!(rejected, Err(SignatureError::Malformed { .. })),
            "{malformed}"
        );
    }
}

#[test]
fn signature_of_a_body_is_worth_nothing_without_the_body() {
    const AT: i64 = 1_800_000_000;
    let time = AT.to_string();
    let sign = |scheme, body: &str| {
        use base64::{Engine, engine::general_purpose::STANDARD};
        let hex = |text: String| HEXLOWER.encode(&hmac(b"secret", text.as_bytes()));
        let headers = match scheme {
            SignatureScheme::StandardWebhooks => {
                let signature = hmac(b"secret", format!("id.{AT}.{body}").as_bytes());
                let signature = format!("v1,{}", STANDARD.encode(signature));
                vec![
                    ("webhook-id", "id".to_owned()),
                    ("webhook-timestamp", time.clone()),
                    ("webhook-signature", signature),
                ]
            }
            SignatureScheme::Github => {
                vec![(
                    "x-hub-signature-256",
                    format!("sha256={}", hex(body.into())),
                )]
            }
            SignatureScheme::Stripe => {
                let signature = hex(format!("{AT}.{body}"));
                vec![("stripe-signature", format!("t={AT},v1={signature}"))]
            }
            SignatureScheme::Oih => vec![("x-hmac", hex(body.into()))],
            SignatureScheme::Slack => vec![
                ("x-slack-request-timestamp", time.clone()),
                (
                    "x-slack-signature",
                    format!("v0={}", hex(format!("v0:{AT}:{body}"))),
                ),
            ],
            SignatureScheme::Gitlab => vec![("x-gitlab-token", "secret".to_owned())],
        };
        move |request| {
            let headers = headers.iter().map(|(name, value)| (*name, &**value));
            with(request, &headers.collect::<Vec<_>>())
        }
    };
    for (_, scheme) in SignatureScheme::ALL {
        let secret = match scheme {
            SignatureScheme::StandardWebhooks => "c2VjcmV0",
            _ => "secret",
        };
        let check = |request| check(scheme, secret, &request, AT);
        let signed = sign(scheme, "a=1&b=2");
        let form = "application/x-www-form-urlencoded";
        assert_eq!(check(signed(post(form, "a=1&b=2"))), Ok(()), "{scheme:?}");
        // GitLab signs nothing: its header contains the secret.
        let expected = match scheme {
            SignatureScheme::Gitlab => Ok(()),
            _ => Err(SignatureError::NoBody),
        };
        assert_eq!(check(signed(get("a=1&b=2"))), expected, "{scheme:?}");
        let empty = sign(scheme, "");
        assert_eq!(check(empty(post(form, ""))), expected, "{scheme:?}");
    }
}

#[test]
fn signed_bytes_cannot_be_divided_into_another_request() {
    use base64::{Engine, engine::general_purpose::STANDARD};
    const AT: i64 = 1_830_000_000;
    let id = "msg_1.1614265330.name=x";
    let signature = hmac(b"secret", format!("{id}.{AT}.rest").as_bytes());
    let (time, signature) = (AT.to_string(), format!("v1,{}", STANDARD.encode(signature)));
    let headers = [
        ("webhook-id", id),
        ("webhook-timestamp", &time),
        ("webhook-signature", &signature),
    ];
    let request = with(post("text/plain", "rest"), &headers);
    let checked = check(SignatureScheme::StandardWebhooks, "c2VjcmV0", &request, AT);
    assert!(matches!(checked, Err(SignatureError::Malformed { .. })));
}

pub(super) fn hmac(secret: &[u8], text: &[u8]) -> Vec<u8> {
    use hmac::{Hmac, KeyInit as _, Mac};
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(secret).expect("any length");
    mac.update(text);
    mac.finalize().into_bytes().to_vec()
}

#[test]
fn stripe_signatures_are_verified() {
    const AT: i64 = 1_492_774_577;
    let scheme = SignatureScheme::Stripe;
    let right = HEXLOWER.encode(&hmac(b"whsec_test", format!("{AT}.{{}}").as_bytes()));
    let wrong = "0".repeat(64);
    let request = |header: &str| {
        with(
            post("application/json", "{}"),
            &[("stripe-signature", header)],
        )
    };
    for header in [
        format!("t={AT},v1={right}"),
        format!("t={AT}, v1={wrong}, v1={right}, v0={wrong}"),
        format!("v1={right},t={AT}"),
    ] {
        assert_eq!(
            check(scheme, "whsec_test", &request(&header), AT + 300),
            Ok(()),
            "{header}"
        );
        assert!(check(scheme, "whsec_test", &request(&header), AT + 301).is_err());
        assert!(check(scheme, "test", &request(&header), AT).is_err());
    }
    for header in [
        format!("t={AT},v0={right}"),
        format!("t={},v1={right}", AT + 1),
        format!("v1={right}"),
        format!("t=x,v1={right}"),
        format!("t={AT},v1={wrong}"),
        String::new(),
    ] {
        assert!(
            check(scheme, "whsec_test", &request(&header), AT).is_err(),
            "{header}"
        );
    }
}

#[test]
fn oih_signatures_are_verified() {
    use base64::{Engine, engine::general_purpose::STANDARD};
    let scheme = SignatureScheme::Oih;
    let digest = hmac(b"key", b"{\"a\":1}");
    let request = |header: &str| with(post("application/json", "{\"a\":1}"), &[("x-hmac", header)]);
    for right in [
        STANDARD.encode(&digest),
        HEXLOWER.encode(&digest),
        format!("sha256={}", HEXLOWER.encode(&digest)),
        format!("sha256={}", STANDARD.encode(&digest)),
    ] {
        assert_eq!(check(scheme, "key", &request(&right), 0), Ok(()), "{right}");
        assert_eq!(
            check(scheme, "other", &request(&right), 0),
            Err(SignatureError::Wrong)
        );
    }
    for wrong in [
        "",
        "!",
        "AAAA",
        &HEXLOWER.encode(&digest[..31]),
        &HEXLOWER.encode(&hmac(b"key", b"{}")),
    ] {
        assert!(check(scheme, "key", &request(wrong), 0).is_err(), "{wrong}");
    }
    let own = WebhookSignature {
        scheme,
        header: Some("x-acme".into()),
        tolerance: Some(FlowDuration::from_ms(1)),
        ..WebhookSignature::default()
    };
    let secret = Secret::new(scheme, "key").expect("a secret");
    let header = STANDARD.encode(&digest);
    let request = with(
        post("application/json", "{\"a\":1}"),
        &[("X-Acme", &header)],
    );
    assert_eq!(
        verify(&own, &secret, &request, Timestamp::from_millis(0)),
        Ok(())
    );
}

#[test]
fn published_slack_signature_is_accepted() {
    const SECRET: &str = "8f742231b10e8888abcd99yyyzzz85a5";
    const AT: i64 = 1_531_420_618;
    const SIGNATURE: &str = "v0=a2114d57b48eac39b9ad189dd8316235a7b4a8d21a10bd27519666489c69b503";
    const BODY: &str = "token=xyzz0WbapA4vBCDEFasx0q6G&team_id=T1DC2JH3J&team_domain=testteamnow&channel_id=G8PSS9T3V&channel_name=foobar&user_id=U2CERLKJA&user_name=roadrunner&command=%2Fwebhook-collect&text=&response_url=https%3A%2F%2Fhooks.slack.com%2Fcommands%2FT1DC2JH3J%2F397700885554%2F96rGlfmibIGlgcZRskXaIFfN&trigger_id=398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c";
    let scheme = SignatureScheme::Slack;
    let request = |body: &str, time: &str, signature: &str| {
        let headers = [
            ("X-Slack-Request-Timestamp", time),
            ("X-Slack-Signature", signature),
        ];
        with(
            post("application/x-www-form-urlencoded", body.to_owned()),
            &headers,
        )
    };
    let time = AT.to_string();
    let right = request(BODY, &time, SIGNATURE);
    assert_eq!(data(&right)["command"], "/webhook-collect");
    for seconds in [AT - 300, AT, AT + 300] {
        assert_eq!(check(scheme, SECRET, &right, seconds), Ok(()));
    }
    assert!(check(scheme, SECRET, &right, AT + 301).is_err());
    let later = (AT + 1).to_string();
    for wrong in [
        request("text=", &time, SIGNATURE),
        request(BODY, &later, SIGNATURE),
        request(BODY, &time, &SIGNATURE.replace("v0=", "v1=")),
        request(BODY, &time, ""),
        request(BODY, "", SIGNATURE),
    ] {
        assert!(check(scheme, SECRET, &wrong, AT).is_err(), "{wrong:?}");
    }
    assert!(check(scheme, "other", &right, AT).is_err());
}

#[test]
fn gitlab_token_must_be_the_secret() {
    let request = |token: &str| with(post("application/json", "{}"), &[("X-Gitlab-Token", token)]);
    let answer = |token: &str| check(SignatureScheme::Gitlab, "s3cret", &request(token), 0);
    assert_eq!(answer("s3cret"), Ok(()));
    for wrong in ["s3cre", "s3cret2", "S3CRET", "x"] {
        assert_eq!(answer(wrong), Err(SignatureError::Wrong), "{wrong}");
    }
    assert_eq!(
        answer(""),
        Err(SignatureError::Missing("x-gitlab-token".into()))
    );
    // Other senders have the secret in a header of their own. The message must not contain it.
    let mut trigger = signed(SignatureScheme::Gitlab);
    if let Some(signature) = &mut trigger.signature {
        signature.header = Some("x-telegram-bot-api-secret-token".into());
    }
    let headers = [("X-Telegram-Bot-Api-Secret-Token", "s3cret")];
    let request = with(post("application/json", "{}"), &headers);
    let message = message(&request, &trigger, BYTES_MAX).expect("a message");
    let names: Vec<&str> = message.headers.keys().map(String::as_str).collect();
    assert_eq!(names, ["content-type"]);
}

#[test]
fn invalid_secrets_are_rejected() {
    for (_, scheme) in SignatureScheme::ALL {
        assert_eq!(Secret::new(scheme, " \n").err(), Some(SecretError::Empty));
    }
    let standard = SignatureScheme::StandardWebhooks;
    assert_eq!(
        Secret::new(standard, "whsec_").err(),
        Some(SecretError::Empty)
    );
    assert_eq!(
        Secret::new(standard, "whsec_???").err(),
        Some(SecretError::NotBase64)
    );
    let secret = Secret::new(SignatureScheme::Oih, "key").expect("a secret");
    assert!(!format!("{secret:?}").contains("key"));
}

#[test]
fn signed_body_cannot_be_read_as_another_type() {
    const FORM: &str = "application/x-www-form-urlencoded";
    const FILES: &str = "multipart/form-data; boundary=b";
    let part = |boundary: &str, text: &str| {
        format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"role\"\r\n\r\n{text}\r\n--{boundary}--\r\n"
        )
    };
    let inner = part("b", "admin");
    let cases = [
        (FORM, r#"{"text":"&role=admin&\ud800"}"#.to_owned(), false),
        (FORM, "<e><![CDATA[&role=admin&]]></e>".to_owned(), false),
        (FORM, "Mallory wrote: &role=admin&".to_owned(), false),
        (FORM, part("outer", "&role=admin&"), false),
        (FILES, format!("<e><![CDATA[\r\n{inner}]]></e>"), false),
        (FILES, part("outer", &inner), false),
        ("text/plain; charset=latin1", "\"Jörg\"".to_owned(), false),
        (
            "text/xml; charset=shift_jis",
            "<e>Jörg</e>".to_owned(),
            false,
        ),
        (
            "application/x-www-form-urlencoded; charset=iso-2022-jp",
            "user=bo%1B%28Bss".to_owned(),
            false,
        ),
        (FORM, "text=a+b%26c&list[]=1\n".to_owned(), true),
        (FORM, r#"{"text": "a b"}"#.to_owned(), true),
        (FILES, inner.clone(), true),
        ("text/plain; charset=latin1", "George".to_owned(), true),
        ("text/xml; charset=utf-8", "<e>Jörg</e>".to_owned(), true),
    ];
    for (content_type, body, is_accepted) in cases {
        let request = post(content_type, body.clone());
        assert!(message_of(&request).is_ok(), "without a signature: {body}");
        let read = message(&request, &signed(SignatureScheme::Github), BYTES_MAX);
        assert_eq!(read.is_ok(), is_accepted, "{content_type}: {body}");
    }
}

#[test]
fn content_type_cannot_change_the_structure_of_a_signed_body() {
    const JAPANESE: &[u8] = b"<?xml version='1.0' encoding='Shift_JIS'?>\
        <e><c><![CDATA[\x83]]></c><paid>true</paid><c><![CDATA[]]></c></e>";
    const FRENCH: &[u8] = b"<e><c><![CDATA[Ren\xe9]]></c><refunded/><c><![CDATA[]]></c></e>";
    const FILES: &[u8] =
        b"------b\r\nContent-Disposition: form-data; name=a\r\n\r\n1\r\n------b--\r\n";
    let trigger = signed(SignatureScheme::Github);
    let is_accepted = |content_type: &str, body: &[u8]| {
        let request = post(content_type, body.to_vec());
        message(&request, &trigger, BYTES_MAX).is_ok()
    };
    for (body, right, wrong) in [
        (JAPANESE, "text/xml", "text/xml; charset=latin1"),
        (
            JAPANESE,
            "text/xml; charset=sjis",
            "text/xml; charset=latin1",
        ),
        (FRENCH, "text/xml; charset=latin1", "text/xml; charset=gbk"),
        (
            FILES,
            "multipart/form-data; boundary=----b",
            "multipart/form-data; boundary=--",
        ),
        (
            b"a[%E3%81%82]=1".as_slice(),
            "application/x-www-form-urlencoded",
            "application/x-www-form-urlencoded; charset=gbk",
        ),
    ] {
        assert!(is_accepted(right, body), "{right}");
        assert!(!is_accepted(wrong, body), "{wrong}");
    }
    assert!(is_accepted("text/plain; charset=latin1", b"[\"\xe9\"]"));
    assert!(!is_accepted("text/plain; charset=gbk", b"[\"\xe9\\\",1]"));
}
