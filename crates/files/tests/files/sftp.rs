//! SFTP, with OpenSSH.

use std::{fs, sync::atomic::Ordering::SeqCst, time::Duration};

use serde_json::json;
use tidemill_connector::{Connector, Login, Verdict};
use tidemill_test_servers::files::Sshd;
use tidemill_types::limits::FILE_IDLE_MS_MAX;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::{Rig, entries, proxy::Proxy, scenarios, until};

async fn connect(server: &Sshd, key_type: &str, port: u16) -> Rig {
    let mut rig = Rig::new(&server.url()).await;
    rig.endpoint.url.set_port(Some(port)).unwrap();
    rig.endpoint.host_key.clone_from(&server.host_key);
    rig.endpoint.login = Login::Key {
        user: server.user.clone(),
        key: server.new_key(key_type).into(),
    };
    rig
}

#[tokio::test]
async fn sftp_passes_all_scenarios() {
    let server = Sshd::start();
    let rig = connect(&server, "ed25519", server.port).await;
    scenarios::all(&rig).await;
    assert_eq!(
        rig.code("list", json!({"path": "none/*"})).await,
        "FOLDER_NOT_FOUND"
    );
    assert_eq!(
        rig.code("read", json!({"path": "a"})).await,
        "FILE_NOT_REGULAR"
    );

    // Two protocols reach one folder.
    let local = Rig::folder(&server.folder).await;
    let fault = rig
        .files
        .run(&rig.transfer("move", "s/b", &local.endpoint, "s/b"))
        .await;
    assert!(fault.unwrap_err().message.contains("same file"));
    assert_eq!(entries(&server.folder.join("s")), ["b"]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn sftp_and_folders_take_no_file_that_is_longer_than_its_size() {
    // These files have the size 0.
    let folder = "/proc/sys/kernel";
    let server = Sshd::start();
    let mut remote = connect(&server, "ed25519", server.port).await;
    remote.endpoint.url.set_path(folder);
    let target = Rig::folder(&server.folder).await;
    for rig in [remote, Rig::folder(folder.as_ref()).await] {
        assert_eq!(
            rig.code("read", json!({"path": "ostype"})).await,
            "FILE_CHANGED"
        );
        let copy = rig.transfer("copy", "ostype", &target.endpoint, "copy");
        assert_eq!(rig.files.run(&copy).await.unwrap_err().code, "FILE_CHANGED");
    }
}

#[tokio::test]
async fn sftp_cut_leaves_no_half_file() {
    let server = Sshd::start();
    let proxy = Proxy::start(server.port).await;
    let rig = connect(&server, "ed25519", proxy.port).await;
    scenarios::cut_connection_leaves_no_half_file(&rig, &proxy).await;
    assert_eq!(
        entries(&server.folder.join("cut")),
        ["large", "old"],
        "the next attempt has cleaned up"
    );
}

#[tokio::test]
async fn sftp_replaces_files_without_the_extensions_of_openssh() {
    let server = Sshd::start_with("ecdsa", "-P posix-rename,fsync");
    let rig = connect(&server, "ecdsa", server.port).await;
    rig.write("a", "one").await;
    rig.write("a", "two").await;
    assert_eq!(rig.text("a").await, "two");
    rig.write("b", "three").await;
    rig.ok(
        "move",
        json!({"path": "b", "to": {"path": "a"}, "overwrite": true}),
    )
    .await;
    assert_eq!(entries(&server.folder), ["a"]);
    assert_eq!(rig.text("a").await, "three");
}

#[tokio::test]
async fn sftp_opposite_moves_keep_a_file_without_listings() {
    let server = Sshd::start_with("ed25519", "-P opendir");
    let mut rig = connect(&server, "ed25519", server.port).await;
    rig.endpoint.sockets_max = 2;
    let run = |from: &str, to: &str| rig.run("move", json!({"path": from, "to": {"path": to}}));
    let names = || ["a", "b"].map(|folder| entries(&server.folder.join(folder)).join(" "));
    for _ in 0..10 {
        tokio::join!(rig.write("a/x", "same"), rig.write("b/x", "same"));
        let results = tokio::join!(run("a/x", "b/x"), run("b/x", "a/x"));
        assert_ne!(names(), ["", ""], "{results:?}");
        // A repeated move finishes, and no marker is left.
        run("a/x", "b/x").await.unwrap();
        assert_eq!(names(), ["", "x"]);
    }
}

#[tokio::test]
async fn sftp_needs_the_right_host_key_login_and_address() {
    let server = Sshd::start();
    let mut rig = connect(&server, "ed25519", server.port).await;
    for wrong in ["", "SHA256:other"] {
        rig.endpoint.host_key = wrong.into();
        let fault = rig.files.test(&rig.endpoint).await.unwrap_err();
        assert_eq!(
            (fault.verdict, fault.code),
            (Verdict::Failed, "HOST_KEY_UNKNOWN")
        );
        assert!(fault.message.contains(&server.host_key));
    }
    rig.endpoint.host_key.clone_from(&server.host_key);
    let _ = server.new_key("ed25519");
    assert_eq!(rig.code("list", json!({})).await, "LOGIN_REFUSED");
    rig.endpoint.login = Login::Password {
        user: server.user.clone(),
        password: "wrong".into(),
    };
    assert_eq!(rig.code("list", json!({})).await, "LOGIN_REFUSED");
    rig.forbid_private_networks().await;
    assert_eq!(rig.code("list", json!({})).await, "ADDRESS_NOT_ALLOWED");
}

#[tokio::test]
async fn sftp_reaches_servers_without_curve25519() {
    for exchange in [
        "ecdh-sha2-nistp256",
        "ecdh-sha2-nistp384",
        "ecdh-sha2-nistp521",
    ] {
        let server = Sshd::start_configured("ecdsa", "", &format!("KexAlgorithms {exchange}"));
        let rig = connect(&server, "ecdsa", server.port).await;
        let tested = rig.files.test(&rig.endpoint).await;
        assert!(tested.is_ok(), "{exchange}: {tested:?}");
    }
}

#[tokio::test]
async fn sftp_explains_why_rsa_is_missing() {
    for (host, user) in [("rsa", "ed25519"), ("ed25519", "rsa")] {
        let server = Sshd::start_with(host, "");
        let rig = connect(&server, user, server.port).await;
        let fault = rig.files.test(&rig.endpoint).await.unwrap_err();
        assert!(fault.message.contains("RUSTSEC-2023-0071"), "{fault:?}");
    }
}

#[tokio::test]
async fn sftp_session_is_kept_until_it_is_idle_or_outdated() {
    let server = Sshd::start();
    let proxy = Proxy::start(server.port).await;
    let mut rig = connect(&server, "ed25519", proxy.port).await;
    fs::write(server.folder.join("a"), "a").unwrap();
    for revision in [1, 1, 1, 2, 2] {
        rig.endpoint.revision = revision;
        assert_eq!(rig.text("a").await, "a");
        assert_eq!(proxy.accepted.load(SeqCst), revision as usize);
    }
    until(|| proxy.open.load(SeqCst) == 1).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(FILE_IDLE_MS_MAX)).await;
    tokio::time::resume();
    until(|| proxy.open.load(SeqCst) == 0).await;
}

#[tokio::test]
async fn idle_sessions_of_all_connections_are_limited() {
    const IDLE_MAX: usize = 64;
    let server = Sshd::start();
    let proxy = Proxy::start(server.port).await;
    let mut rig = connect(&server, "ed25519", proxy.port).await;
    // The first connection loses its session to the last one. It needs a new session, and then keeps it.
    for id in (0..=IDLE_MAX).chain([0, 0]) {
        rig.endpoint.id = id.to_string();
        rig.files.test(&rig.endpoint).await.unwrap();
    }
    assert_eq!(proxy.accepted.load(SeqCst), IDLE_MAX + 2);
    until(|| proxy.open.load(SeqCst) <= IDLE_MAX).await;
}

#[tokio::test]
async fn silent_ssh_server_loses_its_socket_when_the_time_is_up() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rig = Rig::new(&format!("sftp://{}/", listener.local_addr().unwrap())).await;
    let call = rig.call("list", json!({}));
    let server = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_all(b"SSH-2.0-silent\r\n").await.unwrap();
        // These bytes reach into the exchange of keys, which a task of the library runs.
        socket.read_exact(&mut [0; 100]).await.unwrap();
        tokio::time::pause();
        tokio::time::advance(call.timeout).await;
        tokio::time::resume();
        let mut rest = Vec::new();
        tokio::time::timeout(Duration::from_secs(60), socket.read_to_end(&mut rest))
            .await
            .is_ok()
    };
    let (result, is_closed) = tokio::join!(rig.files.run(&call), server);
    assert_eq!(
        (result.unwrap_err().code, is_closed),
        ("FILE_TIMED_OUT", true)
    );
}

#[tokio::test]
async fn sftp_keeps_the_old_file_if_the_account_may_not_rename() {
    let server = Sshd::start_with("ed25519", "-P posix-rename,rename");
    let rig = connect(&server, "ed25519", server.port).await;
    fs::write(server.folder.join("a"), "old").unwrap();
    let fields = json!({"path": "a", "text": "new", "overwrite": true});
    assert_eq!(rig.code("write", fields).await, "FILE_DENIED");
    assert_eq!(entries(&server.folder), ["a"]);
    assert_eq!(rig.text("a").await, "old");
}

#[tokio::test]
async fn sftp_move_that_cannot_delete_says_that_the_target_is_written() {
    let (server, other) = (
        Sshd::start_with("ed25519", "-R"),
        tempfile::tempdir().unwrap(),
    );
    let rig = connect(&server, "ed25519", server.port).await;
    fs::write(server.folder.join("a"), "a").unwrap();
    let call = rig.transfer("move", "a", &Rig::folder(other.path()).await.endpoint, "b");
    let fault = rig.files.run(&call).await.unwrap_err();
    assert!(fault.message.contains("the target is written"), "{fault:?}");
    assert_eq!(entries(other.path()), ["b"]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn name_that_is_not_utf8_does_not_count_as_deleted() {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt};
    let server = Sshd::start();
    fs::write(server.folder.join(OsStr::from_bytes(b"M\xfcller")), "").unwrap();
    let remote = connect(&server, "ed25519", server.port).await;
    for rig in [remote, Rig::folder(&server.folder).await] {
        let fields = json!({"path": rig.names("").await[0]});
        assert_eq!(rig.code("delete", fields).await, "FILE_NOT_FOUND");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn names_that_differ_only_in_bytes_that_are_not_utf8_are_all_listed() {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt};
    let server = Sshd::start();
    let remote = connect(&server, "ed25519", server.port).await;
    let mut rigs = [(remote, None), (Rig::folder(&server.folder).await, None)];
    let fields = json!({"new": {"from": "start", "still": "0s"}});
    for (name, listed) in [
        (b"M\xf6ller", "M\u{fffd}ller"),
        (b"M\xfcller", "M\u{fffd}ller\\2"),
    ] {
        fs::write(server.folder.join(OsStr::from_bytes(name)), "").unwrap();
        for (rig, place) in &mut rigs {
            assert_eq!(rig.poll(&fields, place, 0).await.0, [listed]);
        }
    }
}

async fn start_odd(habit: &str) -> (Sshd, Rig) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/files/odd_server.py");
    // The arguments end the server's configuration, so they can add a line to it.
    let server = Sshd::start_with(
        "ed25519",
        &format!("\nForceCommand python3 '{script}' {habit}"),
    );
    let rig = connect(&server, "ed25519", server.port).await;
    (server, rig)
}

#[tokio::test]
async fn sftp_returns_a_file_that_a_mailbox_removes_after_its_download() {
    let (server, rig) = start_odd("mailbox").await;
    fs::write(server.folder.join("a"), "once").unwrap();
    assert_eq!(rig.text("a").await, "once");
    assert!(entries(&server.folder).is_empty());
}

#[tokio::test]
async fn sftp_keeps_a_file_that_arrives_during_an_upload() {
    let (server, rig) = start_odd("replacing").await;
    let fields = json!({"path": "a", "text": "ours"});
    assert_eq!(rig.code("write", fields).await, "FILE_EXISTS");
    assert_eq!(rig.text("a").await, "theirs");
    assert_eq!(entries(&server.folder), ["a"]);
}

#[tokio::test]
async fn sftp_syncs_the_name_of_a_new_file() {
    let (server, rig) = start_odd("forgetful").await;
    rig.ok("write", json!({"path": "a", "text": "ours"})).await;
    assert_eq!(entries(&server.folder), ["a"]);
}
