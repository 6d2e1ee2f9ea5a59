//! Sends mails to aiosmtpd, and lets Python read them.

use tidemill_test_servers::{Smtp, SmtpPort};
use tidemill_types::limits::{MAIL_HEADER_BYTES_MAX, MAIL_RECIPIENTS_MAX};

use super::*;

async fn trusting(server: &Smtp, port: SmtpPort) -> Endpoint {
    endpoint(
        &server.url(port),
        Tls {
            ca: server.ca(),
            ..Tls::default()
        },
    )
    .await
}

async fn start() -> (Smtp, Endpoint) {
    let server = Smtp::start();
    let endpoint = trusting(&server, SmtpPort::StartTls).await;
    (server, endpoint)
}

/// Returns the newest mail, which must be well-formed.
fn last(server: &Smtp) -> Value {
    let mail: Value = serde_json::from_str(&server.mails().pop().unwrap()).unwrap();
    assert_eq!(mail["defects"], json!([]));
    for line in mail["raw"].as_str().unwrap().split("\r\n") {
        assert!(
            line.len() <= 998 && !line.contains(['\r', '\n', '\0']),
            "{line:?}"
        );
    }
    mail
}

#[tokio::test]
async fn smtp_mail_arrives_with_all_its_parts_and_without_bcc() {
    let (server, endpoint) = start().await;
    let file = "Rechnung für \"März\" 請求書 with a name that needs several lines.PDF";
    let fields = json!({
        "to": ["Lovelace, Ada <ada@example.com>", "Jörg Müller <joerg@bücher.example>"],
        "cc": r#""Bob \"B\" @home" <bob@example.com>"#,
        "bcc": ["Hidden <hidden@example.com>", "ada@example.com"],
        "replyTo": "help@example.com",
        "text": "Grüße \nline 2",
        "html": "<p>Grüße</p>",
        "attachments": [
            "payload",
            {"attachment": "payload", "name": file},
            {"attachment": "payload", "name": "a\"; b=\\.pdf", "contentType": "text/csv; charset=latin1"},
        ],
    });
    let reply = send(&endpoint, fields).await.unwrap();
    let mail = last(&server);
    let id = &mail["headers"]["message-id"];
    assert_eq!(
        reply.body,
        json!({"messageId": id, "answer": "250 2.0.0 Queued as 0"})
    );
    let joerg = "joerg@xn--bcher-kva.example";
    let hex = "610a620d0a2e0d0a00ff";
    let expected = json!({
        "sender": "shop@example.com",
        "recipients": ["ada@example.com", joerg, "bob@example.com", "hidden@example.com"],
        "isEncrypted": true,
        "from": [["Shop", "shop@example.com"]],
        "to": [["Lovelace, Ada", "ada@example.com"], ["Jörg Müller", joerg]],
        "cc": [["Bob \"B\" @home", "bob@example.com"]],
        "reply-to": [["", "help@example.com"]],
        "text": "Grüße \r\nline 2",
        "html": "<p>Grüße</p>",
        "attachments": [
            {"name": "payload", "contentType": "application/octet-stream", "hex": hex},
            {"name": file, "contentType": "application/pdf", "hex": hex},
            {"name": "a\"; b=\\.pdf", "contentType": "text/csv", "hex": hex},
        ],
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&mail[name], value, "{name}");
    }
    assert_eq!(mail["headers"]["date"], "Sat, 26 Dec 2026 10:00:00 +0000");
    let raw = mail["raw"].as_str().unwrap();
    assert!(
        raw.is_ascii() && !raw.contains("idden") && !raw.contains("Bcc:"),
        "{raw}"
    );
}

#[tokio::test]
async fn smtp_awkward_texts_arrive_unchanged() {
    let (server, endpoint) = start().await;
    let longest = [
        "x".repeat(MAIL_HEADER_BYTES_MAX),
        "語".repeat(MAIL_HEADER_BYTES_MAX / 3),
    ];
    for subject in [
        "",
        "ä  ö\t🌊",
        "=?utf-8?q?a=0D=0Ab?=",
        "  a ",
        &longest[0],
        &longest[1],
    ] {
        let to = addresses(MAIL_RECIPIENTS_MAX);
        send(&endpoint, json!({"subject": subject, "to": to}))
            .await
            .unwrap();
        let mail = last(&server);
        assert_eq!(mail["headers"]["subject"], subject);
        assert_eq!(mail["recipients"], json!(to));
        assert_eq!(mail["to"].as_array().unwrap().len(), to.len());
    }
    let dots = ".".repeat(3000);
    let html = format!(".\r\n.\n.\r.\nMAIL FROM:<eve@example.com>\0\n{dots}");
    send(&endpoint, json!({"text": null, "html": html}))
        .await
        .unwrap();
    let expected = format!(".\r\n.\r\n.\r\n.\r\nMAIL FROM:<eve@example.com>\0\r\n{dots}\r\n");
    assert_eq!(last(&server)["html"], expected);
}

#[tokio::test]
async fn smtp_address_with_other_letters_needs_smtputf8() {
    let (server, endpoint) = start().await;
    let fields = json!({"to": "jörg@example.com"});
    send(&endpoint, fields.clone()).await.unwrap();
    assert_eq!(last(&server)["recipients"], json!(["jörg@example.com"]));
    let without = trusting(&server, SmtpPort::Tls).await;
    fails(
        send(&without, fields).await,
        Verdict::Failed,
        "MAIL_REJECTED",
        "lacks SMTPUTF8",
    );
}

#[tokio::test]
async fn smtp_logins_work_and_wrong_ones_are_refused() {
    let server = Smtp::start();
    let token = |token: &str| Login::Token {
        user: Smtp::USER.to_owned(),
        token: token.into(),
    };
    let long = format!("{}{}", Smtp::TOKEN, "x".repeat(600));
    for (port, right, wrong, mechanism, verdict) in [
        (
            SmtpPort::StartTls,
            password(Smtp::PASSWORD),
            password("wrong"),
            "PLAIN",
            Verdict::Failed,
        ),
        (
            SmtpPort::Tls,
            password(Smtp::PASSWORD),
            password("wrong"),
            "LOGIN",
            Verdict::Failed,
        ),
        (
            SmtpPort::StartTls,
            token(Smtp::TOKEN),
            token("old"),
            "XOAUTH2",
            Verdict::Expired,
        ),
        (
            SmtpPort::Tls,
            token(&long),
            token(&long[1..]),
            "XOAUTH2",
            Verdict::Expired,
        ),
    ] {
        let mut endpoint = trusting(&server, port).await;
        endpoint.login = right;
        let sentence = Mail::default().test(&endpoint).await.unwrap();
        assert!(
            sentence.starts_with("connected with TLS, logged in: 220 mail.test"),
            "{sentence}"
        );
        send(&endpoint, json!({})).await.unwrap();
        assert_eq!(last(&server)["login"], mechanism);
        endpoint.login = wrong;
        let fault = fails(
            send(&endpoint, json!({})).await,
            verdict,
            "LOGIN_REFUSED",
            "535",
        );
        assert_eq!(Mail::default().test(&endpoint).await, Err(fault));
    }
    assert_eq!(server.mails().len(), 4);
}

#[tokio::test]
async fn smtp_mail_is_sent_only_with_verified_tls_unless_it_is_disabled() {
    let server = Smtp::start();
    let (starttls, tls) = (server.url(SmtpPort::StartTls), server.url(SmtpPort::Tls));
    for (endpoint, part) in [
        (endpoint(&starttls, Tls::default()).await, "`tls.ca`"),
        (endpoint(&tls, Tls::default()).await, "`tls.ca`"),
        (
            endpoint(&starttls.replace("smtp", "smtps"), Tls::default()).await,
            "need `smtp://`",
        ),
        (
            trusting(&server, SmtpPort::Plain).await,
            "`tls: {disabled: true}`",
        ),
    ] {
        fails(
            send(&endpoint, json!({})).await,
            Verdict::Failed,
            "TLS_FAILED",
            part,
        );
    }
    let mut other_name = trusting(&server, SmtpPort::Tls).await;
    other_name.url.set_host(Some("localhost")).unwrap();
    fails(
        send(&other_name, json!({})).await,
        Verdict::Failed,
        "TLS_FAILED",
        "not valid for name",
    );
    assert!(server.mails().is_empty());
    send(&plain(&server.url(SmtpPort::Plain)).await, json!({}))
        .await
        .unwrap();
    assert_eq!(last(&server)["isEncrypted"], false);
}

#[tokio::test]
async fn smtp_server_gets_the_certificate_of_the_connection() {
    let server = Smtp::start();
    let without = trusting(&server, SmtpPort::ClientCertificate).await;
    send(&without, json!({})).await.unwrap_err();
    let (certificate, key) = server.client_certificate();
    let tls = Tls {
        ca: server.ca(),
        certificate,
        key: Some(key.into()),
    };
    send(&endpoint(without.url.as_str(), tls).await, json!({}))
        .await
        .unwrap();
    assert_eq!(server.mails().len(), 1);
}

#[tokio::test]
async fn smtp_refused_mail_reaches_nobody() {
    let (server, endpoint) = start().await;
    for (address, verdict, status) in [
        ("refused@example.com", Verdict::Failed, 550),
        ("later@example.com", Verdict::Retry, 450),
    ] {
        let result = send(&endpoint, json!({"cc": address})).await;
        let fault = fails(result, verdict, "MAIL_RECIPIENT_REJECTED", address);
        assert_eq!(fault.details["recipient"], address);
        assert_eq!(fault.details["status"], status);
    }
    let spam = send(&endpoint, json!({"to": "spam@example.com"})).await;
    fails(
        spam,
        Verdict::Failed,
        "MAIL_REJECTED",
        "554 5.7.1 Looks like spam",
    );
    let small = plain(&server.url(SmtpPort::Plain)).await;
    let large = send(&small, json!({"text": "x".repeat(100_000)})).await;
    fails(
        large,
        Verdict::Failed,
        "MAIL_REJECTED",
        "a mail from shop@example.com: 552",
    );
    assert!(server.mails().is_empty());
}

#[tokio::test]
async fn smtp_mail_without_an_answer_is_repeated_only_if_it_is_idempotent() {
    let (server, endpoint) = start().await;
    let mut call = call(&endpoint, json!({"to": "closes@example.com"}));
    let fault = fails(
        run(&call).await,
        Verdict::Unknown,
        "OUTCOME_UNKNOWN",
        "after the last line",
    );
    let id = last(&server)["headers"]["message-id"].clone();
    assert_eq!(fault.details, json!({"messageId": id}));

    call.may_have_run = true;
    fails(
        run(&call).await,
        Verdict::Unknown,
        "OUTCOME_UNKNOWN",
        "an earlier attempt",
    );
    assert_eq!(server.mails().len(), 1);

    call.is_idempotent = true;
    fails(
        run(&call).await,
        Verdict::Retry,
        "MAIL_NO_ANSWER",
        "connection",
    );
    assert_eq!(server.mails().len(), 2);
    assert_eq!(last(&server)["headers"]["message-id"], id);

    call.key = "step 2".to_owned();
    run(&call).await.unwrap_err();
    assert_ne!(last(&server)["headers"]["message-id"], id);
}
