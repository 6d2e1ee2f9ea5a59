//! Tests of what is allowed in the document of a connection.

use prost::Name as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, ReflectMessage as _, Value,
};
use tidemill_api::v1::{
    ConnectionAuth, ConnectionLogin, ConnectionRateLimit, ConnectionTest, Resource as Message,
};

use super::*;
use crate::resource::validate;

fn connection() -> Connection {
    Connection {
        base_url: "https://api.example/v2".into(),
        ..Connection::default()
    }
}

fn problems(connection: Connection) -> Vec<String> {
    let resource = Message {
        name: "shop".into(),
        spec: Some(connection.into()),
        ..Message::default()
    };
    let problems = validate(&resource).into_iter();
    problems.map(|problem| problem.pointer).collect()
}

fn with_auth(auth: ConnectionAuth) -> Vec<String> {
    problems(Connection {
        auth: Some(auth),
        ..connection()
    })
}

fn auth(kind: &str) -> ConnectionAuth {
    ConnectionAuth {
        r#type: kind.into(),
        ..ConnectionAuth::default()
    }
}

#[test]
fn connection_with_every_field_of_http_is_valid() {
    let pem = |label: &str| format!("-----BEGIN {label}-----\nAA==\n-----END {label}-----\n");
    let full = Connection {
        description: "ERP".into(),
        base_url: "https://erp.example:8443/api".into(),
        auth: Some(ConnectionAuth {
            grant: "authorizationCode".into(),
            authorization_url: "https://login.example/authorize".into(),
            token_url: "https://login.example/token".into(),
            client_id: "tidemill".into(),
            client_secret: Some("s3cret".into()),
            scopes: vec!["orders.read".into()],
            ..auth("oauth2")
        }),
        headers: [("accept".to_owned(), "application/json".to_owned())].into(),
        tls: Some(ConnectionTls {
            ca: pem("CERTIFICATE"),
            certificate: pem("CERTIFICATE"),
            key: Some(pem("EC PRIVATE KEY")),
            disabled: false,
        }),
        networks: vec!["10.20.0.0/16".into(), "fd00::/8".into()],
        rate_limit: Some(ConnectionRateLimit {
            requests: 5,
            per: "1s".into(),
        }),
        idempotency_header: "Idempotency-Key".into(),
        idempotency_time: "7d".into(),
        expired_status: vec![403],
        test: Some(ConnectionTest {
            path: "/me".into(),
            ..ConnectionTest::default()
        }),
        proxy: "http://proxy.example:3128".into(),
        agent: String::new(),
        disabled: false,
        status: None,
        ..Connection::default()
    };
    assert_eq!(problems(full), Vec::<String>::new());
}

#[test]
fn error_for_a_password_advises_auth_except_at_a_proxy() {
    let url = "http://ada:secret@host.example:3128";
    let message = |connection: Connection| {
        let mut found = Problems::default();
        Resource::validate(&connection, &mut found);
        assert_eq!(found.0.len(), 1);
        found.0.remove(0).message
    };
    let of_api = message(Connection {
        base_url: url.into(),
        ..connection()
    });
    assert!(of_api.contains("use `auth`"), "{of_api}");
    let of_proxy = message(Connection {
        proxy: url.into(),
        ..connection()
    });
    assert!(!of_proxy.contains("`auth`"), "{of_proxy}");
    assert!(of_proxy.contains("`tls.certificate`"), "{of_proxy}");
}

#[test]
fn addresses_must_be_complete_and_without_secrets() {
    for base_url in [
        "api.example",
        "ftp://api.example",
        "https://",
        "https://ada:secret@api.example",
        "https://api.example/?key=1",
        "https://api.example/#a",
        "https://api example",
    ] {
        let connection = Connection {
            base_url: base_url.into(),
            ..Connection::default()
        };
        assert_eq!(problems(connection), ["/connection/baseUrl"], "{base_url}");
    }
    for path in ["me", "//evil.example", "/a/../../b", "/a b", "/a?b=1"] {
        let test = ConnectionTest {
            path: path.into(),
            ..ConnectionTest::default()
        };
        let connection = Connection {
            test: Some(test),
            ..connection()
        };
        assert_eq!(problems(connection), ["/connection/test/path"], "{path}");
    }
}

#[test]
fn time_of_idempotency_keys_is_a_duration_and_needs_their_header() {
    let with = |header: &str, time: &str| Connection {
        idempotency_header: header.into(),
        idempotency_time: time.into(),
        ..connection()
    };
    assert_eq!(
        problems(with("Idempotency-Key", "24h")),
        Vec::<String>::new()
    );
    for (header, time) in [
        ("Idempotency-Key", "a day"),
        ("Idempotency-Key", "0s"),
        ("", "24h"),
    ] {
        let pointers = problems(with(header, time));
        assert_eq!(pointers, ["/connection/idempotencyTime"], "{time}");
    }
}

#[test]
fn reserved_and_malformed_headers_are_rejected() {
    for name in ["Authorization", "cookie", "Host", "Content-Length", "a b"] {
        let headers = [(name.to_owned(), "x".to_owned())].into();
        let connection = Connection {
            headers,
            ..connection()
        };
        let pointer = format!("/connection/headers/{name}");
        assert_eq!(problems(connection), [pointer]);
    }
}

#[test]
fn key_is_sent_only_in_a_header_for_keys() {
    let named = |name: &str| {
        with_auth(ConnectionAuth {
            name: name.into(),
            key: Some("k".into()),
            ..auth("apiKey")
        })
    };
    for name in [
        "X-Api-Key",
        "apikey",
        "Authorization",
        "PRIVATE-TOKEN",
        "Ocp-Apim-Subscription-Key",
        "x-anything",
    ] {
        assert_eq!(named(name), Vec::<String>::new(), "{name}");
    }
    for name in [
        "Host",
        "content-length",
        "Content-Type",
        "transfer-encoding",
        "connection",
        "cookie",
        "te",
        "via",
        "expect",
        "upgrade",
        "range",
        "date",
        "user-agent",
        "proxy-authorization",
        "sec-websocket-key",
        "api key",
        ":authority",
    ] {
        assert_eq!(named(name), ["/connection/auth/name"], "{name}");
    }
}

/// Returns `message` with another value in this field.
fn with_other_value(message: &DynamicMessage, field: &FieldDescriptor) -> DynamicMessage {
    let mut other = message.clone();
    let one = match field.kind() {
        Kind::String => Value::String("other".into()),
        Kind::Bool => Value::Bool(true),
        Kind::Uint32 => Value::U32(7),
        Kind::Int32 => Value::I32(7),
        Kind::Int64 => Value::I64(7),
        Kind::Message(inner) => Value::Message(DynamicMessage::new(inner)),
        kind => panic!("{field:?} needs a value for {kind:?}"),
    };
    let value = if field.is_map() {
        Value::Map(
            [(
                MapKey::String("other".into()),
                Value::String("other".into()),
            )]
            .into(),
        )
    } else if field.is_list() {
        Value::List(vec![one])
    } else {
        one
    };
    other.set_field(field, value);
    other
}

/// Returns `message` once for each field in it and in its messages, with another value there, and the path of the field.
fn variants(message: &DynamicMessage) -> Vec<(String, DynamicMessage)> {
    let mut found = Vec::new();
    for field in message.descriptor().fields() {
        found.push((field.name().to_owned(), with_other_value(message, &field)));
        if let (Kind::Message(inner), false, false) =
            (field.kind(), field.is_map(), field.is_list())
        {
            for (path, part) in variants(&DynamicMessage::new(inner)) {
                let mut whole = message.clone();
                whole.set_field(&field, Value::Message(part));
                found.push((format!("{}.{path}", field.name()), whole));
            }
        }
    }
    found
}

#[test]
fn only_named_fields_can_change_while_secrets_stay() {
    let may_change = [
        "description",
        "headers",
        "networks",
        "rate_limit",
        "idempotency_header",
        "idempotency_time",
        "idempotency_table",
        "max_connections",
        "from",
        "expired_status",
        "test",
        "disabled",
        "status",
    ];
    let secrets = Connection {
        auth: Some(ConnectionAuth::default()),
        tls: Some(ConnectionTls::default()),
        ..Connection::default()
    }
    .secrets()
    .into_iter()
    .map(|(field, _)| field.to_lowercase())
    .collect::<Vec<_>>();
    let pool = DescriptorPool::decode(tidemill_proto::DESCRIPTORS).expect("valid descriptors");
    let descriptor = pool.get_message_by_name(&Connection::full_name());
    let empty = DynamicMessage::new(descriptor.expect("a message"));
    let all = variants(&empty);
    assert!(
        all.iter()
            .any(|(path, _)| path == "auth.login.password_field")
    );
    for (path, changed) in all {
        let (top, _) = path.split_once('.').unwrap_or((&path, ""));
        // The fields of a message that does not exist yet are compared with an empty one.
        let mut before = empty.clone();
        let mut messages = path.split('.').collect::<Vec<_>>();
        messages.pop();
        set_messages(&mut before, &messages);
        let [before, after] =
            [before, changed].map(|one| one.transcode_to::<Connection>().expect("a connection"));
        let is_secret = secrets.contains(&path.replace('_', ""));
        let stays = sending(&before) == sending(&after);
        assert_eq!(stays, is_secret || may_change.contains(&top), "{path}");
    }
}

/// Adds the empty messages on the way to a field.
fn set_messages(message: &mut DynamicMessage, path: &[&str]) {
    if let [first, rest @ ..] = path
        && let Value::Message(inner) = message.get_field_by_name_mut(first).expect("a field")
    {
        set_messages(inner, rest);
    }
}

#[test]
fn each_type_of_authentication_has_its_own_fields() {
    assert_eq!(with_auth(auth("kerberos")), ["/connection/auth/type"]);
    assert_eq!(with_auth(auth("oauth2")), ["/connection/auth/grant"]);
    assert_eq!(with_auth(auth("basic")), ["/connection/auth/username"]);
    // A secret may be missing here, because the stored one stays.
    assert_eq!(with_auth(auth("token")), Vec::<String>::new());
    let mixed = ConnectionAuth {
        token: Some("t".into()),
        username: "ada".into(),
        ..auth("basic")
    };
    assert_eq!(with_auth(mixed), ["/connection/auth/token"]);
    let session = ConnectionAuth {
        username: "ada".into(),
        login: Some(ConnectionLogin {
            token: "$response.body.token".into(),
            ..ConnectionLogin::default()
        }),
        ..auth("session")
    };
    assert_eq!(
        with_auth(session),
        [
            "/connection/auth/login/path",
            "/connection/auth/login/token"
        ]
    );
}

#[test]
fn size_and_rate_of_a_connection_are_limited() {
    let large = Connection {
        tls: Some(ConnectionTls {
            ca: "x".repeat(CONNECTION_BYTES_MAX),
            ..ConnectionTls::default()
        }),
        ..connection()
    };
    assert_eq!(problems(large), ["/connection"]);
    for (requests, per, is_valid) in [
        (5, "1s", true),
        (1, "1d", true),
        (1, "25h", false),
        (0, "1s", false),
        (1, "0s", false),
        (1, "", false),
    ] {
        let per = per.to_owned();
        let limited = Connection {
            rate_limit: Some(ConnectionRateLimit { requests, per }),
            ..connection()
        };
        assert_eq!(problems(limited).is_empty(), is_valid, "{requests}");
    }
}

#[test]
fn networks_must_have_a_size() {
    for network in ["10.0.0.0", "10.0.0.0/33", "fd00::/129", "intranet/8"] {
        let connection = Connection {
            networks: vec![network.into()],
            ..connection()
        };
        assert_eq!(
            problems(connection),
            ["/connection/networks/0"],
            "{network}"
        );
    }
}
