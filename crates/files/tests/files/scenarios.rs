//! The behaviour that all stores share. Each scenario has a folder of its own.

use std::{fs, time::Duration};

use serde_json::json;
use tidemill_connector::{Connector, Pieces, Verdict};
use tidemill_types::limits::FILE_PART_BYTES_MAX;

use crate::{Rig, entries, large, proxy::Proxy, until};

pub async fn all(rig: &Rig) {
    rig.files.test(&rig.endpoint).await.unwrap();
    written_file_is_read_back(rig).await;
    write_replaces_other_content_only_if_told(rig).await;
    list_matches_the_files_of_one_folder(rig).await;
    new_returns_each_version_once_when_it_is_still(rig).await;
    copy_move_and_delete_can_be_repeated(rig).await;
    move_to_the_same_file_keeps_it(rig).await;
    newer_upload_is_left_alone(rig).await;
    opposite_moves_keep_a_file(rig).await;
    pieces_end_with_the_file(rig).await;
    large_file_is_moved_in_and_out(rig).await;
}

async fn written_file_is_read_back(rig: &Rig) {
    let path = "a/b c/ü+%20#?.json";
    let written = rig
        .ok("write", json!({"path": path, "json": {"a": 1}}))
        .await;
    assert_eq!(
        written,
        json!({"path": path, "name": "ü+%20#?.json", "size": 7, "written": true})
    );
    let read = rig.run("read", json!({"path": path})).await.unwrap();
    assert_eq!(read.attachments["payload"], r#"{"a":1}"#);
    assert!(read.body["changedAt"].as_str().unwrap().starts_with("20"));
    assert_eq!(
        rig.ok("read", json!({"path": path, "as": "json"})).await["content"],
        json!({"a": 1})
    );
    assert_eq!(
        rig.ok("list", json!({"path": "a/b c/"})).await[0]["path"],
        path
    );
    rig.write("a/empty", "").await;
    assert_eq!(rig.text("a/empty").await, "");
    assert_eq!(
        rig.code("read", json!({"path": "a/none"})).await,
        "FILE_NOT_FOUND"
    );
    assert_eq!(
        rig.code("read", json!({"path": "a/../a/empty"})).await,
        "FIELD_INVALID"
    );
}

async fn write_replaces_other_content_only_if_told(rig: &Rig) {
    for is_written in [true, false] {
        assert_eq!(
            rig.ok("write", json!({"path": "w/a", "text": "one"})).await["written"],
            is_written
        );
    }
    assert_eq!(
        rig.code("write", json!({"path": "w/a", "text": "two"}))
            .await,
        "FILE_EXISTS"
    );
    assert_eq!(rig.text("w/a").await, "one");
    rig.write("w/a", "two").await;
    assert_eq!(rig.text("w/a").await, "two");

    // Two connections find the name free at the same time.
    let (first, mut second) = (
        rig.call("write", json!({"path": "w/b", "text": "1"})),
        rig.call("write", json!({"path": "w/b", "text": "2"})),
    );
    second.endpoint.as_mut().unwrap().id = "t/rival".into();
    let (first, second) = tokio::join!(rig.files.run(&first), rig.files.run(&second));
    // moto checks the condition without a lock.
    if rig.endpoint.url.scheme() != "s3" {
        assert_eq!(rig.text("w/b").await, if first.is_ok() { "1" } else { "2" });
        assert_eq!(first.and(second).unwrap_err().code, "FILE_EXISTS");
    }
}

async fn list_matches_the_files_of_one_folder(rig: &Rig) {
    for path in [
        "l/b.csv",
        "l/a.csv",
        "l/c.txt",
        "l/sub.csv/d.csv",
        "l2/e.csv",
    ] {
        rig.write(path, "x").await;
    }
    assert_eq!(rig.names("l/").await, ["a.csv", "b.csv", "c.txt"]);
    assert_eq!(rig.names("l/*.csv").await, ["a.csv", "b.csv"]);
    assert_eq!(rig.names("l/?.t*").await, ["c.txt"]);
}

async fn new_returns_each_version_once_when_it_is_still(rig: &Rig) {
    let (fields, place) = (
        json!({"path": "n/*", "new": {"from": "start", "still": "1h"}}),
        &mut None,
    );
    rig.write("n/a", "whole").await;
    rig.write("n/b", "ha").await;
    // The clock is a year ahead at first.
    assert_eq!(rig.poll(&fields, place, 32_000_000).await, (vec![], true));
    assert_eq!(rig.poll(&fields, place, 0).await, (vec![], true));
    // The time that the first listing took does not count.
    assert_eq!(rig.poll(&fields, place, 3_600).await, (vec![], false));
    rig.write("n/b", "half").await;
    assert_eq!(rig.poll(&fields, place, 4_000).await.0, ["a"]);
    assert_eq!(rig.poll(&fields, place, 8_000).await.0, ["b"]);
    assert_eq!(rig.poll(&fields, place, 12_000).await, (vec![], false));
    for path in ["n/a", "n/b"] {
        rig.ok("delete", json!({"path": path})).await;
    }
    // An empty folder may be a share that is not mounted.
    let is_bucket = !["file", "sftp"].contains(&rig.endpoint.url.scheme());
    assert_eq!(rig.poll(&fields, place, 16_000).await, (vec![], is_bucket));
    rig.write("n/c", "").await;
    rig.poll(&fields, place, 20_000).await;
    assert_eq!(place.as_ref().unwrap()["returned"], "");
}

async fn copy_move_and_delete_can_be_repeated(rig: &Rig) {
    rig.write("c/\u{fffd}", "").await;
    for is_first in [true, false] {
        let reply = rig.ok("delete", json!({"path": "c/\u{fffd}"})).await;
        assert_eq!(reply["deleted"], is_first);
    }
    rig.write("c/a", "one").await;
    rig.write("c/other", "two").await;
    let to = |from: &str, to: &str| json!({"path": from, "to": {"path": to}});
    for is_first in [true, false] {
        assert_eq!(rig.ok("copy", to("c/a", "c/b")).await["written"], is_first);
    }
    for is_first in [true, false] {
        assert_eq!(
            rig.ok("move", to("c/b", "c/done/b")).await["moved"],
            is_first
        );
    }
    assert_eq!(
        rig.code("move", to("c/none", "c/nothing")).await,
        "FILE_NOT_FOUND"
    );
    assert_eq!(
        rig.code("move", to("c/other", "c/done/b")).await,
        "FILE_EXISTS"
    );
    // An attempt has ended between its copy and its delete.
    assert_eq!(rig.ok("move", to("c/a", "c/done/b")).await["moved"], true);
    assert_eq!(rig.names("c/").await, ["other"]);
    rig.ok(
        "move",
        json!({"path": "c/other", "to": {"path": "c/done/b"}, "overwrite": true}),
    )
    .await;
    assert_eq!(rig.text("c/done/b").await, "two");
    assert!(rig.names("c/").await.is_empty());
    for is_first in [true, false] {
        assert_eq!(
            rig.ok("delete", json!({"path": "c/done/b"})).await["deleted"],
            is_first
        );
    }
}

async fn move_to_the_same_file_keeps_it(rig: &Rig) {
    rig.write("s/a", "one").await;
    assert_eq!(
        rig.code("move", json!({"path": "s/a", "to": {"path": "s/a"}}))
            .await,
        "FIELD_INVALID"
    );
    let mut alias = rig.endpoint.clone();
    alias.id = "t/alias".into();
    alias.url = format!("{}/s", alias.url).parse().unwrap();
    for overwrite in [false, true] {
        let mut call = rig.transfer("move", "s/a", &alias, "a");
        call.fields["overwrite"] = overwrite.into();
        assert!(
            rig.files
                .run(&call)
                .await
                .unwrap_err()
                .message
                .contains("same file")
        );
    }
    assert_eq!(rig.text("s/a").await, "one");
    // A second name for an equal file in the same folder is another file.
    rig.write("s/b", "one").await;
    rig.files
        .run(&rig.transfer("move", "s/a", &alias, "b"))
        .await
        .unwrap();
    assert_eq!(rig.names("s/").await, ["b"]);
}

async fn newer_upload_is_left_alone(rig: &Rig) {
    let file = || json!({"path": "u/a"});
    for (function, mut fields) in [
        ("read", file()),
        ("copy", json!({"path": "u/a", "to": {"path": "u-copy/a"}})),
    ] {
        rig.write("u/a", "old").await;
        let listed = rig.ok("list", file()).await[0]["version"].take();
        let time = Duration::from_secs(60);
        let piece = rig.files.piece(&rig.endpoint, "u/a", 0, 1, time).await;
        assert_eq!(piece.unwrap().version, listed);
        fields["ifUnchanged"] = listed;
        assert_eq!(rig.ok(function, fields.clone()).await["size"], 3);
        rig.write("u/a", "n").await;
        assert_eq!(rig.code(function, fields).await, "FILE_REPLACED");
    }
    for (function, verb, mut fields) in [
        ("delete", "deleted", file()),
        (
            "move",
            "moved",
            json!({"path": "u/a", "to": {"path": "u/b"}}),
        ),
    ] {
        rig.write("u/a", "old").await;
        fields["ifUnchanged"] = json!(null);
        assert_eq!(rig.code(function, fields.clone()).await, "FIELD_INVALID");
        fields["ifUnchanged"] = rig.ok("read", file()).await["version"].take();
        rig.write("u/a", "newer").await;
        assert_eq!(rig.code(function, fields.clone()).await, "FILE_REPLACED");
        assert_eq!(rig.names("u/").await, ["a"]);
        fields["ifUnchanged"] = rig.ok("list", file()).await[0]["version"].take();
        for is_first in [true, false] {
            assert_eq!(rig.ok(function, fields.clone()).await[verb], is_first);
        }
    }
}

async fn opposite_moves_keep_a_file(rig: &Rig) {
    let run = async |from: &str, to: &str| {
        let mut call = rig.call("move", json!({"path": from, "to": {"path": to}}));
        call.endpoint.as_mut().unwrap().sockets_max = 2;
        rig.files.run(&call).await
    };
    for _ in 0..5 {
        rig.write("o/a", "same").await;
        rig.write("o/b", "same").await;
        let results = tokio::join!(run("o/a", "o/b"), run("o/b", "o/a"));
        // No marker is left that would stop the next attempt.
        assert!(run("o/a", "o/b").await.is_ok(), "{results:?}");
        assert_eq!(rig.names("o/").await, ["b"]);
    }
}

async fn pieces_end_with_the_file(rig: &Rig) {
    let piece = |offset, length| {
        rig.files.piece(
            &rig.endpoint,
            "p/a",
            offset,
            length,
            Duration::from_secs(60),
        )
    };
    rig.write("p/a", "0123456789").await;
    let version = piece(0, 1).await.unwrap().version;
    for (offset, length, expected) in [
        (2, 3, "234"),
        (8, 5, "89"),
        (10, 5, ""),
        (u64::MAX, 5, ""),
        (0, 0, ""),
    ] {
        let found = piece(offset, length).await.unwrap();
        assert_eq!(
            (found.bytes, found.size, &found.version),
            (expected.into(), 10, &version)
        );
    }
    rig.write("p/a", "other").await;
    assert_ne!(piece(0, 1).await.unwrap().version, version);
}

async fn large_file_is_moved_in_and_out(rig: &Rig) {
    let folder = tempfile::tempdir().unwrap();
    let local = Rig::folder(folder.path()).await;
    fs::write(folder.path().join("large"), large()).unwrap();
    rig.files
        .run(&local.transfer("move", "large", &rig.endpoint, "g/large"))
        .await
        .unwrap();
    assert!(entries(folder.path()).is_empty());
    let fault = rig
        .run("read", json!({"path": "g/large"}))
        .await
        .unwrap_err();
    assert!(fault.message.contains("`table, read`") && fault.message.contains("`file, copy`"));
    let whole = rig.files.piece(
        &rig.endpoint,
        "g/large",
        1,
        usize::MAX,
        Duration::from_secs(60),
    );
    assert!(whole.await.unwrap().bytes == large().slice(1..));
    rig.files
        .run(&rig.transfer("move", "g/large", &local.endpoint, "back"))
        .await
        .unwrap();
    assert!(fs::read(folder.path().join("back")).unwrap() == large());
    assert!(rig.names("g/").await.is_empty());
}

/// Cuts the connection during a write, and after the first part of a move in each direction.
pub async fn cut_connection_leaves_no_half_file(rig: &Rig, proxy: &Proxy) {
    let folder = tempfile::tempdir().unwrap();
    let local = Rig::folder(folder.path()).await;
    fs::write(folder.path().join("large"), large()).unwrap();
    rig.write("cut/old", "old").await;
    let mut write = rig.call("write", json!({"path": "cut/old", "overwrite": true}));
    write
        .attachments
        .insert("payload".into(), large().slice(..1_000_000));
    let upload = local.transfer("move", "large", &rig.endpoint, "cut/large");
    for (call, bytes) in [(&write, 500_000), (&upload, FILE_PART_BYTES_MAX + 500_000)] {
        proxy.cut_after(bytes);
        let fault = rig.files.run(call).await.unwrap_err();
        assert_eq!(
            (fault.verdict, fault.code),
            (Verdict::Retry, "NOT_CONNECTED"),
            "{fault:?}"
        );
        proxy.mend();
        assert_eq!(rig.names("cut/").await, ["old"]);
        assert_eq!(rig.text("cut/old").await, "old");
    }
    rig.files.run(&upload).await.unwrap();

    proxy.cut_after(FILE_PART_BYTES_MAX + 500_000);
    let download = rig.transfer("move", "cut/large", &local.endpoint, "back");
    assert_eq!(
        rig.files.run(&download).await.unwrap_err().verdict,
        Verdict::Retry
    );
    proxy.mend();
    until(|| entries(folder.path()).is_empty()).await;
    assert_eq!(rig.names("cut/").await, ["large", "old"]);
}
