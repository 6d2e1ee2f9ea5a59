//! Mistakes that are found before a mail is sent.

use tidemill_types::limits::{
    MAIL_ATTACHMENTS_MAX, MAIL_BYTES_MAX, MAIL_HEADER_BYTES_MAX, MAIL_RECIPIENTS_MAX,
};

use super::*;

/// Nothing listens on this port.
const NOWHERE: &str = "smtp://127.0.0.1:1";

async fn rejects(cases: impl IntoIterator<Item = (Value, &str)>) {
    let endpoint = plain(NOWHERE).await;
    for (changes, part) in cases {
        fails(
            send(&endpoint, changes).await,
            Verdict::Failed,
            "FIELD_INVALID",
            part,
        );
    }
}

#[tokio::test]
async fn no_field_can_add_a_header() {
    for end in ["\r\n", "\n", "\r", "\0", "\u{85}"] {
        let evil = format!("x{end}Bcc: eve");
        for field in ["from", "to", "cc", "bcc", "replyTo", "subject"] {
            let changes = json!({field: format!("{evil} <ada@example.com>")});
            rejects([(changes, format!("`{field}`: must be one line").as_str())]).await;
        }
        for field in ["name", "contentType"] {
            let changes = json!({"attachments": [{"attachment": "payload", field: evil}]});
            rejects([(
                changes,
                format!("`attachments[0].{field}`: must be one line").as_str(),
            )])
            .await;
        }
    }
}

#[tokio::test]
async fn encoded_word_is_rejected_where_it_cannot_be_escaped() {
    for field in ["from", "to", "cc", "bcc", "replyTo"] {
        let changes = json!({field: "Ada <=?utf-8?q?eve?=@example.com>"});
        let part = format!("`{field}`: cannot contain `=?`");
        rejects([(changes, part.as_str())]).await;
    }
    for (field, text) in [
        ("name", "=?utf-8?b?YS5leGU=?="),
        ("contentType", "text/plain; name=\"=?utf-8?b?YS5leGU=?=\""),
    ] {
        let changes = json!({"attachments": [{"attachment": "payload", field: text}]});
        let part = format!("`attachments[0].{field}`: cannot contain `=?`");
        rejects([(changes, part.as_str())]).await;
    }
}

#[tokio::test]
async fn text_that_is_not_exactly_one_address_is_rejected() {
    let texts = [
        "ada",
        "@example.com",
        "ada@",
        "a..b@example.com",
        "ada@exa%6dple.com",
        "\"a> b\"@example.com",
        "<>",
        "ada@example.com> NOTIFY=NEVER",
        "ada@example.com, bob@example.com",
        "ada@example.com;bob@example.com",
        "ada@example.com, Bob <bob@example.com>",
        "Ada <ada@example.com>, Bob <bob@example.com>",
        "\"Ada\" ada@example.com, \"Bob\" <bob@example.com>",
    ];
    rejects(texts.map(|text| (json!({"to": text}), "is not one address"))).await;
}

#[tokio::test]
async fn wrong_fields_are_named() {
    let typed = |text| json!({"attachments": {"attachment": "payload", "contentType": text}});
    rejects([
        (json!({"to": []}), "`to`: needs at least one"),
        (json!({"cc": [7]}), "`cc`: must be a text"),
        (json!({"from": addresses(2)}), "`from`: must be one address"),
        (json!({"text": null}), "Give `text`, `html` or both"),
        (json!({"body": "x"}), "unknown field `body`"),
        (
            json!({"attachments": ["scan"]}),
            "no attachment \"scan\". It has [\"payload\"]",
        ),
        (
            json!({"attachments": [7]}),
            "`attachments[0]`: must be the name",
        ),
        (typed("pdf"), "must be a type"),
        (typed("Multipart/mixed"), "cannot be `multipart/"),
    ])
    .await;
    let mut endpoint = plain(NOWHERE).await;
    let list = Call {
        function: "list".to_owned(),
        ..call(&endpoint, json!({}))
    };
    fails(
        run(&list).await,
        Verdict::Failed,
        "FIELD_INVALID",
        "must be `send`",
    );
    endpoint.from.clear();
    fails(
        send(&endpoint, json!({})).await,
        Verdict::Failed,
        "FIELD_INVALID",
        "`from`: is missing",
    );
}

#[tokio::test]
async fn fields_over_their_limits_are_rejected() {
    rejects([
        (
            json!({"cc": addresses(MAIL_RECIPIENTS_MAX)}),
            "at most 50 addresses",
        ),
        (
            json!({"replyTo": addresses(MAIL_RECIPIENTS_MAX + 1)}),
            "at most 50 items",
        ),
        (
            json!({"subject": "x".repeat(MAIL_HEADER_BYTES_MAX + 1)}),
            "at most 900 bytes",
        ),
        (
            json!({"attachments": vec!["payload"; MAIL_ATTACHMENTS_MAX + 1]}),
            "at most 100 items",
        ),
        (
            json!({"text": "x".repeat(MAIL_BYTES_MAX), "attachments": "payload"}),
            "texts and attachments have",
        ),
    ])
    .await;
}

#[tokio::test]
async fn connection_that_cannot_work_is_named() {
    for (url, part) in [
        ("https://127.0.0.1:1", "must begin with"),
        ("smtps://127.0.0.1:1", "`tls.disabled`"),
    ] {
        fails(
            send(&plain(url).await, json!({})).await,
            Verdict::Failed,
            "CONNECTION_INVALID",
            part,
        );
    }
    let private = plain("smtp://10.1.2.3").await;
    fails(
        send(&private, json!({})).await,
        Verdict::Failed,
        "ADDRESS_NOT_ALLOWED",
        "10.1.2.3",
    );
    fails(
        send(&plain(NOWHERE).await, json!({})).await,
        Verdict::Retry,
        "NOT_CONNECTED",
        "127.0.0.1:1",
    );
}
