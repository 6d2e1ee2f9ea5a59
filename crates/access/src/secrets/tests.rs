//! Tests of the encryption, without a cluster.

use std::os::unix::fs::PermissionsExt as _;

use secrecy::ExposeSecret as _;
use tidemill_node::{
    config::{KeySource, SecretText},
    engine::Turns,
};
use tidemill_types::TenantId;

use super::*;

const OLD: &str = "0101010101010101010101010101010101010101010101010101010101010101";
const NEW: &str = "0202020202020202020202020202020202020202020202020202020202020202";

async fn roots(text: &str) -> RootKeys {
    let source = KeySource::Text(SecretText::new(text));
    let loaded = RootKeys::load(Some(&source), "/nowhere".as_ref()).await;
    loaded.expect("valid keys")
}

fn place(field: &str) -> Place<'_> {
    Place {
        tenant: TenantId(7),
        kind: "connection",
        name: "shop",
        field,
    }
}

/// Returns the seals of a tenant, created with the first of these keys.
fn seals(roots: &RootKeys) -> SealsRow {
    let root = roots.first().expect("a key");
    SealsRow {
        seals: vec![root.new_seal(TenantId(7), 1)],
    }
}

fn encrypt(roots: &RootKeys, seals: &SealsRow, text: &str) -> String {
    let seal = roots.open(TenantId(7), &seals.seals[0]).expect("readable");
    seal.encrypt(place("auth.token"), text)
}

#[tokio::test]
async fn same_secret_has_the_same_text_only_at_the_same_place() {
    let roots = roots(OLD).await;
    let seals = seals(&roots);
    let text = encrypt(&roots, &seals, "s3cret");
    assert!(text.starts_with("sealed:1:") && !text.contains("s3cret"));
    assert_eq!(text, encrypt(&roots, &seals, "s3cret"));
    assert_ne!(text, encrypt(&roots, &seals, "s3creT"));
    let secrets = Secrets::new(roots);
    let open = |place| secrets.open(&seals, place, &text);
    let clear = open(place("auth.token")).expect("readable");
    assert_eq!(clear.expose_secret(), "s3cret");
    for elsewhere in [
        place("auth.key"),
        Place {
            name: "other",
            ..place("auth.token")
        },
        Place {
            tenant: TenantId(8),
            ..place("auth.token")
        },
    ] {
        assert_eq!(open(elsewhere).err(), Some(Unreadable::Damaged));
    }
    let damaged = secrets.open(&seals, place("auth.token"), "sealed:1:AAAA");
    assert_eq!(damaged.err(), Some(Unreadable::Damaged));
}

#[tokio::test]
async fn old_keys_still_decrypt_but_other_keys_do_not() {
    let old = roots(OLD).await;
    let seals = seals(&old);
    let text = encrypt(&old, &seals, "s3cret");
    let both = Secrets::new(roots(&format!("# new\n{NEW}\n{OLD}")).await);
    let first = both.roots.first().map(|root| root.id.clone());
    assert_eq!(first, roots(NEW).await.first().map(|root| root.id.clone()));
    assert!(both.open(&seals, place("auth.token"), &text).is_ok());
    let without = Secrets::new(roots(NEW).await);
    let error = without.open(&seals, place("auth.token"), &text);
    let error = error.expect_err("another key").to_string();
    let id = &old.first().expect("a key").id;
    assert!(
        error.contains(id.as_str()) && error.contains("[secrets]"),
        "{error}"
    );
}

#[tokio::test]
async fn keys_come_from_a_file_a_command_or_the_data_directory() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("keys");
    std::fs::write(&file, format!("{OLD}\n")).expect("written");
    let expected = roots(OLD).await.ids();
    let command = format!("cat {}", file.display());
    for source in [KeySource::File(file), KeySource::Command(command)] {
        let loaded = RootKeys::load(Some(&source), folder.path()).await;
        assert_eq!(loaded.expect("readable").ids(), expected);
    }
    let own = async || RootKeys::load(Some(&KeySource::Own), folder.path()).await;
    // A crash during the first start has left this file.
    let torn = folder.path().join("secrets.tmp");
    std::fs::write(&torn, "ab").expect("written");
    let created = own().await.expect("created").ids();
    assert!(!torn.exists());
    assert_eq!(own().await.expect("readable").ids(), created);
    assert_ne!(created, expected);
}

// A paused clock stands still during blocking calls, so a slow machine causes no timeout.
#[tokio::test(start_paused = true)]
async fn key_file_that_everybody_may_read_is_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("secrets.key");
    std::fs::write(&file, "").expect("written");
    let source = KeySource::File(file.clone());
    for (mode, is_exposed) in [(0o600, false), (0o640, false), (0o644, true), (0o604, true)] {
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&file, mode).expect("changed");
        let why = exposed(Some(&source), &Turns::default()).await;
        let names_it = why.is_some_and(|why| why.contains(&file.display().to_string()));
        assert_eq!(names_it, is_exposed);
    }
    assert_eq!(exposed(None, &Turns::default()).await, None);
}

#[tokio::test]
async fn key_file_is_not_read_again_while_an_earlier_call_hangs() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mode = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(&file, mode).expect("changed");
    let source = KeySource::File(file.path().to_owned());
    let turns = Turns::default();
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    // The call keeps its turn although its caller has gone.
    let hanging = turns.run(move || released.blocking_recv());
    let _ = futures::poll!(Box::pin(hanging));
    assert_eq!(exposed(Some(&source), &turns).await, None);

    drop(release);
    turns.run(|| ()).await.expect("the call has ended");
    tokio::time::pause();
    assert!(exposed(Some(&source), &turns).await.is_some());
}

#[tokio::test]
async fn invalid_keys_are_rejected_without_being_shown() {
    let short = &OLD[1..];
    for source in [
        KeySource::Text(SecretText::new(short)),
        KeySource::Text(SecretText::new("# nothing")),
        KeySource::Command(format!("echo {OLD}; exit 1")),
        KeySource::File("/nowhere/secrets.key".into()),
    ] {
        let error = RootKeys::load(Some(&source), "/nowhere".as_ref()).await;
        let error = format!("{:#}", error.err().expect("invalid"));
        assert!(
            error.contains("secrets") && !error.contains(short),
            "{error}"
        );
    }
}

#[tokio::test]
async fn resealed_secret_has_the_same_text_as_one_that_is_applied_again() {
    use tidemill_api::v1::{Connection, ConnectionAuth};

    let with_token = |token: String| Resource {
        name: "shop".into(),
        spec: Some(Spec::from(Connection {
            auth: Some(ConnectionAuth {
                r#type: "token".into(),
                token: Some(token),
                ..ConnectionAuth::default()
            }),
            ..Connection::default()
        })),
        ..Resource::default()
    };
    let roots = roots(OLD).await;
    let mut seals = seals(&roots);
    let mut stored = with_token(encrypt(&roots, &seals, "s3cret"));
    let newest = roots.first().expect("a key").new_seal(TenantId(7), 2);
    let opened = roots.open(TenantId(7), &newest).expect("readable");
    let applied = with_token(opened.encrypt(place("auth.token"), "s3cret"));
    seals.seals.push(newest);
    assert_ne!(stored, applied);
    let changed = rotate::reseal(&Secrets::new(roots), TenantId(7), &seals, &mut stored);
    assert!(matches!(changed, Ok(true)));
    assert_eq!(stored, applied);
}
