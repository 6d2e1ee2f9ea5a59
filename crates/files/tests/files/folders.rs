//! Folders, and the behaviour that does not depend on the store.

use std::{fs, io::Write, os::unix::fs::symlink, process::Command};

use serde_json::json;
use tempfile::TempDir;
use tidemill_connector::Connector;
use tidemill_types::limits::{CONNECTOR_PAGE_ITEMS_MAX, FILES_LISTED_MAX};

use crate::{Rig, entries, names, scenarios};

async fn start() -> (TempDir, Rig) {
    let folder = tempfile::tempdir().unwrap();
    let rig = Rig::folder(folder.path()).await;
    (folder, rig)
}

#[tokio::test]
async fn folder_passes_all_scenarios() {
    let (_folder, rig) = start().await;
    scenarios::all(&rig).await;
}

#[tokio::test]
async fn files_leave_space_only_on_the_disk_of_the_node() {
    let (folder, mut rig) = start().await;
    rig.endpoint.keep_free = Some((folder.path().to_owned(), u64::MAX));
    let fields = json!({"path": "a", "text": "1"});
    assert_eq!(rig.code("write", fields).await, "FILE_STORE_FAILED");
    assert!(rig.names("").await.is_empty());
    let (_other, mut rig) = start().await;
    rig.endpoint.keep_free = Some(("/dev".into(), u64::MAX));
    rig.write("a", "1").await;
}

#[tokio::test]
async fn no_folder_is_created_in_the_space_of_the_node() {
    let (folder, mut rig) = start().await;
    rig.write("a", "1").await;
    rig.endpoint.keep_free = Some((folder.path().to_owned(), u64::MAX));
    for (function, fields) in [
        ("write", json!({"path": "b/c/d", "text": "1"})),
        ("move", json!({"path": "a", "to": {"path": "b/c/d"}})),
    ] {
        assert_eq!(rig.code(function, fields).await, "FILE_STORE_FAILED");
        assert_eq!(entries(folder.path()), ["a"]);
    }
}

#[tokio::test]
async fn file_that_is_still_being_uploaded_is_not_returned() {
    let (folder, rig) = start().await;
    let (fields, place) = (json!({"new": {"from": "start"}}), &mut None);
    let mut upload = fs::File::create(folder.path().join("a")).unwrap();
    fs::write(folder.path().join(".tidemill-1.part"), "").unwrap();
    for minute in 0..3 {
        upload.write_all(b"more").unwrap();
        assert!(rig.poll(&fields, place, minute * 60).await.0.is_empty());
    }
    assert_eq!(rig.poll(&fields, place, 180).await.0, ["a"]);
}

#[tokio::test]
async fn share_that_is_not_mounted_forgets_nothing() {
    let ((_share, mounted), (empty, unmounted)) = (start().await, start().await);
    for folder in ["", "share/"] {
        let fields = json!({"path": format!("{folder}*"), "new": {"from": "start"}});
        let (place, mut returned) = (&mut None, Vec::new());
        mounted.write(&format!("{folder}a"), "").await;
        for minute in 0..5 {
            returned.extend(mounted.poll(&fields, place, minute * 60).await.0);
            unmounted.poll(&fields, place, minute * 60).await;
        }
        assert_eq!(returned.len(), 1, "{folder}: {returned:?}");
        // The mount point for the next round.
        std::fs::create_dir_all(empty.path().join("share")).unwrap();
    }
}

#[tokio::test]
async fn files_do_not_come_again_after_a_version_with_another_pattern() {
    let (_folder, rig) = start().await;
    rig.write("a.csv", "").await;
    let (place, mut returned) = (&mut None, Vec::new());
    for path in ["*.csv", "*.cvs", "*.cvs", "*.txt", "*.csv", "*.csv"] {
        let fields = json!({"path": path, "new": {"from": "start", "still": "0s"}});
        returned.extend(rig.poll(&fields, place, 0).await.0);
    }
    let fields = json!({"path": "*.csv", "new": {"from": "start", "still": "0s"}});
    let (_other_folder, other) = start().await;
    other.write("b.txt", "").await;
    for rig in [&other, &rig] {
        returned.extend(rig.poll(&fields, place, 0).await.0);
    }
    assert_eq!(returned, ["a.csv"]);
}

#[tokio::test]
async fn change_that_is_not_idempotent_leaves_the_next_file_alone() {
    let (_folder, rig) = start().await;
    let mut call = rig.call("delete", json!({"path": "a"}));
    call.is_idempotent = false;
    rig.write("a", "Monday").await;
    rig.files.run(&call).await.unwrap();
    assert!(rig.names("").await.is_empty());
    rig.write("a", "Tuesday").await;
    call.may_have_run = true;
    assert_eq!(
        rig.files.run(&call).await.unwrap_err().code,
        "OUTCOME_UNKNOWN"
    );
    assert_eq!(rig.text("a").await, "Tuesday");
}

#[tokio::test]
async fn place_can_be_set_to_start_or_now() {
    let (_folder, rig) = start().await;
    let fields = json!({"new": {"from": "now", "still": "0s"}});
    let place = &mut None;
    rig.write("old", "").await;
    assert_eq!(rig.poll(&fields, place, 0).await, (vec![], true));
    rig.write("young", "").await;
    assert_eq!(rig.poll(&fields, place, 1).await.0, ["young"]);
    assert_eq!(
        rig.poll(&fields, &mut Some(json!("start")), 2).await.0,
        ["old", "young"]
    );
    assert_eq!(
        rig.poll(&fields, &mut Some(json!("now")), 2).await,
        (vec![], true)
    );
}

#[tokio::test]
async fn full_folder_is_listed_in_pages_and_a_fuller_one_fails() {
    let (folder, rig) = start().await;
    let expected: Vec<_> = (0..FILES_LISTED_MAX)
        .map(|number| format!("{number:05}"))
        .collect();
    for name in &expected {
        fs::write(folder.path().join(name), "").unwrap();
    }
    let (fields, place) = (json!({"new": {"from": "start", "still": "0s"}}), &mut None);
    assert_eq!(rig.poll(&fields, place, 0).await.0, expected);
    assert_eq!(rig.poll(&fields, place, 1).await, (vec![], false));
    assert_eq!(rig.names("").await.len(), CONNECTOR_PAGE_ITEMS_MAX);
    rig.write("more", "").await;
    assert_eq!(rig.code("list", json!({})).await, "FOLDER_TOO_LARGE");
    assert_eq!(rig.names("m*").await, ["more"]);
}

#[tokio::test]
async fn pages_fit_the_message() {
    let (_folder, rig) = start().await;
    for name in ["a", "b", "c"] {
        rig.write(name, "").await;
    }
    let mut call = rig.call("list", json!({}));
    call.bytes_max = 260;
    let first = rig.files.run(&call).await.unwrap();
    assert_eq!(names(&first.body), ["a", "b"]);
    call.page = first.next;
    let second = rig.files.run(&call).await.unwrap();
    assert_eq!(
        (names(&second.body), second.next),
        (vec!["c".to_owned()], None)
    );
    call.bytes_max = 10;
    assert_eq!(
        rig.files.run(&call).await.unwrap_err().code,
        "FILE_TOO_LARGE"
    );
}

#[tokio::test]
async fn missing_folder_is_an_error() {
    let (folder, mut rig) = start().await;
    assert_eq!(
        rig.code("list", json!({"path": "none/*"})).await,
        "FOLDER_NOT_FOUND"
    );
    rig.endpoint.url = format!("{}/unmounted", rig.endpoint.url).parse().unwrap();
    assert_eq!(
        rig.code("write", json!({"path": "a/b", "text": ""})).await,
        "FOLDER_NOT_FOUND"
    );
    assert!(entries(folder.path()).is_empty());
}

#[tokio::test]
async fn nothing_outside_of_the_allowed_folders_is_reached() {
    let ((folder, mut rig), (outside, other)) = (start().await, start().await);
    other.write("secret", "secret").await;
    symlink(outside.path(), folder.path().join("out")).unwrap();
    symlink(outside.path().join("secret"), folder.path().join("link")).unwrap();
    for function in ["list", "read", "delete"] {
        assert_eq!(
            rig.code(function, json!({"path": "out/secret"})).await,
            "FOLDER_NOT_ALLOWED"
        );
    }
    assert_eq!(
        rig.code("write", json!({"path": "out/new/a", "text": ""}))
            .await,
        "FOLDER_NOT_ALLOWED"
    );
    assert_eq!(
        rig.code("read", json!({"path": "link"})).await,
        "FILE_NOT_REGULAR"
    );
    assert_eq!(
        rig.code(
            "write",
            json!({"path": "link", "text": "", "overwrite": true})
        )
        .await,
        "FILE_NOT_REGULAR"
    );
    assert_eq!(entries(outside.path()), ["secret"]);

    rig.write("real/a", "inside").await;
    symlink("real", folder.path().join("in")).unwrap();
    assert_eq!(rig.text("in/a").await, "inside");
    assert_eq!(
        rig.code("move", json!({"path": "in/a", "to": {"path": "real/a"}}))
            .await,
        "FIELD_INVALID"
    );

    let base = rig.endpoint.url.clone();
    for url in [
        other.endpoint.url.to_string(),
        format!("{base}/out"),
        format!("{base}/..%2Fnone"),
        "file:///none".into(),
    ] {
        rig.endpoint.url = url.parse().unwrap();
        assert_eq!(
            rig.code("list", json!({})).await,
            "FOLDER_NOT_ALLOWED",
            "{url}"
        );
    }
}

#[tokio::test]
async fn pipe_does_not_block() {
    let (folder, rig) = start().await;
    assert!(
        Command::new("mkfifo")
            .arg(folder.path().join("pipe"))
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(
        rig.code("read", json!({"path": "pipe"})).await,
        "FILE_NOT_REGULAR"
    );
    assert_eq!(
        rig.code("list", json!({"path": "pipe/*"})).await,
        "FOLDER_NOT_FOUND"
    );
    assert!(rig.names("*").await.is_empty());
}

#[tokio::test]
async fn text_is_decoded_without_guessing() {
    let (folder, rig) = start().await;
    fs::write(folder.path().join("latin"), b"K\xf6ln").unwrap();
    fs::write(folder.path().join("marked"), b"\xef\xbb\xbf[1]").unwrap();
    assert_eq!(
        rig.code("read", json!({"path": "latin", "as": "text"}))
            .await,
        "FILE_UNREADABLE"
    );
    let mut latin = json!({"path": "latin", "as": "text", "charset": "windows-1252"});
    assert_eq!(rig.ok("read", latin.clone()).await["content"], "Köln");
    latin["as"] = "json".into();
    assert_eq!(rig.code("read", latin).await, "FILE_UNREADABLE");
    assert_eq!(
        rig.ok("read", json!({"path": "marked", "as": "json"}))
            .await["content"],
        json!([1])
    );
    // JSON needs six bytes for each of these.
    fs::write(folder.path().join("zeros"), vec![0; 1_000_000]).unwrap();
    assert_eq!(
        rig.code("read", json!({"path": "zeros", "as": "text"}))
            .await,
        "FILE_TOO_LARGE"
    );
}

#[tokio::test]
async fn write_needs_exactly_one_content() {
    let (_folder, rig) = start().await;
    let mut call = rig.call("write", json!({}));
    call.attachments.insert("one".into(), "1".into());
    for fields in [
        json!({"path": "a", "text": null}),
        json!({"path": "a", "text": "", "json": 1}),
        json!({"path": "a", "attachment": "two"}),
    ] {
        call.fields = fields;
        assert_eq!(
            rig.files.run(&call).await.unwrap_err().code,
            "FIELD_INVALID"
        );
    }
    call.fields = json!({"path": "a"});
    rig.files.run(&call).await.unwrap();
    assert_eq!(rig.text("a").await, "1");
    call.attachments.insert("two".into(), "2".into());
    assert_eq!(
        rig.files.run(&call).await.unwrap_err().code,
        "FIELD_INVALID"
    );
}

#[tokio::test]
async fn null_is_the_default_only_where_that_does_no_harm() {
    let folder = tempfile::tempdir().unwrap();
    let rig = Rig::folder(folder.path()).await;
    rig.ok(
        "write",
        json!({"path": "a", "json": null, "overwrite": null}),
    )
    .await;
    assert_eq!(rig.text("a").await, "null");
    rig.ok("read", json!({"path": "a", "as": null, "charset": null}))
        .await;
    for (function, fields) in [
        ("write", json!({"path": "b", "text": null})),
        ("write", json!({"path": "b", "attachment": null})),
        (
            "copy",
            json!({"path": "a", "to": {"path": "b", "connection": null}}),
        ),
        ("list", json!({"new": null})),
    ] {
        let mut call = rig.call(function, fields);
        call.attachments.insert("payload".into(), "secret".into());
        assert_eq!(
            rig.files.run(&call).await.unwrap_err().code,
            "FIELD_INVALID",
            "{}",
            call.fields
        );
    }
}

#[tokio::test]
async fn marker_of_a_crashed_move_expires() {
    let (folder, rig) = start().await;
    rig.write("a", "same").await;
    rig.write("b", "same").await;
    // The name has the hash of `a`.
    let marker = fs::File::create(folder.path().join(".tidemill-ca978112ca1bbdca-0.part"));
    marker.unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let mut call = rig.call("move", json!({"path": "a", "to": {"path": "b"}}));
    assert_eq!(rig.files.run(&call).await.unwrap_err().code, "FILE_CHANGED");
    call.now = tidemill_types::Timestamp::from_millis(600_000);
    rig.files.run(&call).await.unwrap();
    assert_eq!(rig.names("").await, ["b"]);
}
