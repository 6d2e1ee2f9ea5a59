//! S3 with moto, and all kinds of buckets with a server that sends fixed answers.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::json;
use tidemill_connector::{Connector, Login, Pieces, Verdict};
use tidemill_http::AwsKeys;
use tidemill_test_servers::files::S3;
use tidemill_types::{
    Timestamp,
    limits::{FILE_PART_BYTES_MAX, FILE_PARTS_MAX},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::{Rig, proxy::Proxy, scenarios};

const URLS: [&str; 3] = [
    "s3://files/base",
    "azure://account/files/base",
    "gs://files/base",
];

async fn connect(url: &str, port: u16) -> Rig {
    let mut rig = Rig::new(url).await;
    rig.endpoint.store_url = Some(format!("http://127.0.0.1:{port}").parse().unwrap());
    rig.endpoint.is_plain = true;
    rig.endpoint.login = match rig.endpoint.url.scheme() {
        "s3" => Login::Aws(AwsKeys {
            access_key_id: "id".into(),
            secret_access_key: "key".into(),
            session_token: Some("t0ken".into()),
            region: "us-east-1".into(),
            service: "s3".into(),
            // 30 August 2015, 12:36.
            clock: || Timestamp::from_millis(1_440_938_160_000),
        }),
        _ => Login::Token {
            user: String::new(),
            token: "t0ken".into(),
        },
    };
    rig
}

/// Starts a server that answers small requests. Returns its port, and the requests that it has received.
async fn serve(answer: impl Fn(&str) -> String + Send + 'static) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, requests) = (
        listener.local_addr().unwrap().port(),
        Arc::new(Mutex::new(Vec::new())),
    );
    let seen = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(socket.read_u8().await.unwrap().into());
            }
            let answer = format!("HTTP/1.0 {}", answer(&request));
            seen.lock().unwrap().push(request);
            let _ = socket.write_all(answer.as_bytes()).await;
            let _ = socket.shutdown().await;
            let _ = socket.read_to_end(&mut Vec::new()).await;
        }
    });
    (port, requests)
}

#[tokio::test]
async fn s3_passes_all_scenarios() {
    let server = S3::start();
    let rig = connect(URLS[0], server.port).await;
    scenarios::all(&rig).await;
    assert!(
        server
            .request("PUT", "/base/l2/")
            .starts_with("HTTP/1.1 200")
    );
    let fields = json!({"path": "l2/", "new": {"from": "start"}});
    assert_eq!(
        rig.poll(&fields, &mut None, 0).await.0,
        ["e.csv"],
        "buckets need no second listing"
    );
    for key in ["/base/l2/a%09b", "/base/l2//c"] {
        assert!(server.request("PUT", key).starts_with("HTTP/1.1 200"));
    }
    assert_eq!(rig.names("l2/").await, ["a\tb", "e.csv"]);
    let none = connect("s3://none", server.port).await;
    for function in ["list", "delete"] {
        assert_eq!(
            none.code(function, json!({"path": "a"})).await,
            "FOLDER_NOT_FOUND"
        );
    }
    let root = connect("s3://files", server.port).await;
    root.write("top", "").await;
    assert_eq!(root.names("").await, ["top"]);
}

#[tokio::test]
async fn s3_cut_leaves_no_half_file() {
    let server = S3::start();
    let proxy = Proxy::start(server.port).await;
    scenarios::cut_connection_leaves_no_half_file(&connect(URLS[0], proxy.port).await, &proxy)
        .await;
}

#[tokio::test]
async fn bucket_sends_nothing_without_a_login_tls_or_an_allowed_address() {
    let (port, requests) = serve(|_| "200 OK\r\n\r\n".into()).await;
    for url in URLS {
        let mut rig = connect(url, port).await;
        let login = std::mem::take(&mut rig.endpoint.login);
        assert_eq!(rig.code("list", json!({})).await, "CONNECTION_INVALID");
        (rig.endpoint.login, rig.endpoint.is_plain) = (login, false);
        assert!(
            rig.files
                .test(&rig.endpoint)
                .await
                .unwrap_err()
                .message
                .contains("tls: {disabled: true}")
        );
        rig.endpoint.is_plain = true;
        rig.forbid_private_networks().await;
        for host in ["127.0.0.1", "localhost"] {
            rig.endpoint.store_url = Some(format!("http://{host}:{port}").parse().unwrap());
            assert_eq!(
                rig.code("list", json!({})).await,
                "ADDRESS_NOT_ALLOWED",
                "{url}"
            );
        }
    }
    assert!(requests.lock().unwrap().is_empty());
}

#[tokio::test]
async fn bucket_follows_no_redirect() {
    let (port, requests) = serve(|_| "307 Moved\r\nlocation: /elsewhere\r\n\r\n".into()).await;
    for url in URLS {
        let fault = connect(url, port)
            .await
            .run("list", json!({}))
            .await
            .unwrap_err();
        assert!(
            fault.message.contains("redirects are not followed"),
            "{fault:?}"
        );
    }
    assert_eq!(requests.lock().unwrap().len(), URLS.len());
}

#[tokio::test]
async fn refusal_of_a_bucket_shows_no_token() {
    let (port, requests) =
        serve(|request| format!("401 No\r\n\r\n<Code>Stale</Code>{request}")).await;
    for (url, verdict) in
        URLS.into_iter()
            .zip([Verdict::Failed, Verdict::Expired, Verdict::Expired])
    {
        let fault = connect(url, port)
            .await
            .run("list", json!({}))
            .await
            .unwrap_err();
        assert_eq!(
            (fault.verdict, &fault.details),
            (verdict, &json!({"status": 401, "code": "Stale"}))
        );
        assert!(!fault.message.contains("t0ken"));
    }
    assert!(
        requests
            .lock()
            .unwrap()
            .iter()
            .all(|request| request.contains("t0ken"))
    );
}

#[tokio::test]
async fn list_with_too_many_tags_is_not_parsed() {
    let (port, _) = serve(|_| format!("200 OK\r\n\r\n{}", "<a/>".repeat(200_001))).await;
    let rig = connect(URLS[0], port).await;
    let fault = rig.run("list", json!({})).await.unwrap_err();
    assert!(fault.message.contains("200000 tags"), "{fault:?}");
}

#[tokio::test]
async fn answer_that_is_no_whole_list_is_no_empty_folder() {
    for (body, verdict) in [
        ("<html><body>Maintenance</body></html>", Verdict::Retry),
        (
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
            Verdict::Failed,
        ),
    ] {
        let (port, _) = serve(move |_| format!("200 OK\r\n\r\n{body}")).await;
        for url in URLS {
            let fault = connect(url, port)
                .await
                .run("list", json!({}))
                .await
                .unwrap_err();
            assert_eq!(fault.verdict, verdict, "{url}: {fault:?}");
        }
    }
}

#[tokio::test]
async fn page_of_a_proxy_confirms_no_change() {
    for body in [
        "<!DOCTYPE html><title>Maintenance</title>",
        "<Error><Code>Down</Code></Error>",
        "<?xml version=\"1.0\"?><status>down</status>",
        "{\"status\": \"maintenance\"}",
        "Back at noon",
    ] {
        let head = "200 OK\r\nETag: \"1\"\r\nLast-Modified: Tue, 05 Jan 2027 10:00:00 GMT";
        let (port, _) =
            serve(move |_| format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())).await;
        let rig = connect("s3://files", port).await;
        let write = json!({"path": "a", "text": "", "overwrite": true});
        for (function, fields) in [("write", write), ("delete", json!({"path": "a"}))] {
            let fault = rig.run(function, fields).await.unwrap_err();
            assert!(
                fault.message.contains("perhaps from a proxy"),
                "{function}: {fault:?}"
            );
        }
    }
}

#[tokio::test]
async fn page_of_a_proxy_confirms_no_deletion_in_azure() {
    for body in ["<!DOCTYPE html><title>Maintenance</title>", "{}", ""] {
        let head = "200 OK\r\nETag: \"1\"\r\nLast-Modified: Tue, 05 Jan 2027 10:00:00 GMT";
        let (port, _) =
            serve(move |_| format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())).await;
        let rig = connect(URLS[1], port).await;
        let fault = rig.run("delete", json!({"path": "a"})).await.unwrap_err();
        assert_eq!(fault.code, "FILE_STORE_FAILED", "{body}: {fault:?}");
    }
}

#[tokio::test]
async fn huge_answer_of_a_bucket_is_rejected() {
    let (port, _) =
        serve(|_| format!("200 OK\r\n\r\n{}", " ".repeat(FILE_PART_BYTES_MAX + 1))).await;
    let fault = connect(URLS[0], port)
        .await
        .run("list", json!({}))
        .await
        .unwrap_err();
    assert!(
        fault.message.contains("more than 8388608 bytes"),
        "{fault:?}"
    );
}

#[tokio::test]
async fn impossible_range_is_an_error() {
    let (port, _) = serve(|_| {
        format!(
            "206 OK\r\ncontent-length: 0\r\ncontent-range: bytes 0-{}/1\r\n\r\n",
            u64::MAX
        )
    })
    .await;
    let rig = connect(URLS[0], port).await;
    let piece = rig
        .files
        .piece(&rig.endpoint, "a", 0, 1, Duration::from_secs(60))
        .await;
    let fault = piece.unwrap_err();
    assert_eq!(fault.code, "FILE_STORE_FAILED");
    assert!(fault.message.contains("Content-Range"), "{fault:?}");
}

#[tokio::test]
async fn file_that_changes_while_it_is_read_is_retried() {
    let (port, _) = serve(|request| match request.starts_with("HEAD") {
        true => "200 OK\r\ncontent-length: 1\r\netag: old\r\n\r\n".into(),
        false => {
            "206 OK\r\ncontent-length: 1\r\ncontent-range: bytes 0-0/1\r\netag: new\r\n\r\nx".into()
        }
    })
    .await;
    let fault = connect(URLS[0], port)
        .await
        .run("read", json!({"path": "a"}))
        .await
        .unwrap_err();
    assert_eq!(
        (fault.verdict, fault.code),
        (Verdict::Retry, "FILE_CHANGED")
    );
}

#[tokio::test]
async fn account_that_may_only_upload_writes_conditionally() {
    let (port, _) =
        serve(
            |request| match request.starts_with("PUT") && request.contains("if-none-match: *") {
                true => "200 OK\r\netag: a\r\n\r\n".into(),
                false => "403 No\r\n\r\n".into(),
            },
        )
        .await;
    let written = connect(URLS[0], port)
        .await
        .ok("write", json!({"path": "a", "text": "a"}))
        .await;
    assert_eq!(written["written"], true);
}

#[tokio::test]
async fn file_with_too_many_parts_is_not_begun() {
    let size = FILE_PARTS_MAX * FILE_PART_BYTES_MAX as u64 + 1;
    let (port, _) = serve(
        move |request| match request.starts_with("HEAD /files/base/a ") {
            true => format!("200 OK\r\ncontent-length: {size}\r\n\r\n"),
            false => "404 No\r\n\r\n".into(),
        },
    )
    .await;
    let fields = json!({"path": "a", "to": {"path": "b"}});
    assert_eq!(
        connect(URLS[0], port).await.code("copy", fields).await,
        "FILE_TOO_LARGE"
    );
}

/// Answers like a bucket whose only file is the empty `a`. All changes get the answer `changed`.
fn with_one_file(request: &str, changed: &str) -> String {
    match request.split(' ').collect::<Vec<_>>()[..2] {
        ["HEAD", "/files/base/a"] => {
            "200 OK\r\ncontent-length: 0\r\ncontent-type: text/csv\r\nx-amz-meta-batch: 7\r\n\r\n"
        }
        ["HEAD", _] => "404 No\r\n\r\n",
        ["GET", "/files/base/a"] => "416 Empty\r\n\r\n",
        ["GET", _] => "200 OK\r\n\r\n<ListBucketResult/>",
        _ => changed,
    }
    .into()
}

#[tokio::test]
async fn change_whose_answer_is_lost_is_repeated_only_if_it_is_idempotent() {
    for (function, fields) in [
        ("write", json!({"path": "b", "text": ""})),
        ("copy", json!({"path": "a", "to": {"path": "b"}})),
        ("move", json!({"path": "a", "to": {"path": "b"}})),
        ("delete", json!({"path": "a"})),
    ] {
        for (is_idempotent, answer, expected) in [
            (false, "502 No\r\n\r\n", (1, Verdict::Unknown)),
            (
                false,
                "503 No\r\n\r\n<Code>SlowDown</Code>",
                (3, Verdict::Unknown),
            ),
            (true, "502 No\r\n\r\n", (3, Verdict::Retry)),
        ] {
            let (port, requests) = serve(move |request| with_one_file(request, answer)).await;
            let rig = connect(URLS[0], port).await;
            let mut call = rig.call(function, fields.clone());
            call.is_idempotent = is_idempotent;
            let fault = rig.files.run(&call).await.unwrap_err();
            let mut sent = requests.lock().unwrap();
            sent.retain(|one| one.starts_with("PUT") || one.starts_with("DELETE"));
            assert_eq!((sent.len(), fault.verdict), expected, "{function}");
        }
    }
}

#[tokio::test]
async fn signature_has_the_time_of_the_given_clock_and_its_rejection_names_the_clocks() {
    let (port, requests) =
        serve(|_| "403 No\r\n\r\n<Code>RequestTimeTooSkewed</Code>".into()).await;
    let rig = connect(URLS[0], port).await;
    let call = rig.call("list", json!({}));
    let fault = rig.files.run(&call).await.unwrap_err();
    assert!(fault.message.contains("check the clocks"), "{fault:?}");
    assert!(requests.lock().unwrap()[0].contains("x-amz-date: 20150830T123600Z"));
}

#[tokio::test]
async fn move_within_a_bucket_keeps_type_and_metadata() {
    let (port, requests) =
        serve(|request| with_one_file(request, "200 OK\r\netag: b\r\n\r\n")).await;
    let fields = json!({"path": "a", "to": {"path": "b"}});
    connect(URLS[0], port).await.ok("move", fields).await;
    let sent = requests.lock().unwrap();
    let heads = sent
        .iter()
        .filter(|one| one.starts_with("HEAD /files/base/a "));
    assert_eq!(
        heads.count(),
        3,
        "to find, to read and to delete the empty file"
    );
    let put = sent.iter().find(|one| one.starts_with("PUT")).unwrap();
    for header in ["content-type: text/csv", "x-amz-meta-batch: 7"] {
        assert!(put.contains(header), "{put}");
    }
}

#[tokio::test]
async fn file_is_missing_only_after_one_successful_or_forbidden_test_of_the_base() {
    for (answer, expected, tests) in [
        ("200 OK\r\n\r\n<ListBucketResult/>", None, 1),
        ("403 No\r\n\r\n", None, 1),
        ("404 No\r\n\r\n", Some(Verdict::Failed), 1),
        // The library repeats this request.
        ("503 No\r\n\r\n", Some(Verdict::Retry), 3),
    ] {
        for is_idempotent in [true, false] {
            let (port, requests) = serve(move |request| match request.starts_with("HEAD") {
                true => "404 No\r\n\r\n".into(),
                false => answer.into(),
            })
            .await;
            let rig = connect(URLS[0], port).await;
            let mut call = rig.call("delete", json!({"path": "a"}));
            call.is_idempotent = is_idempotent;
            let verdict = rig.files.run(&call).await.err().map(|fault| fault.verdict);
            let mut sent = requests.lock().unwrap();
            sent.retain(|one| one.starts_with("GET"));
            assert_eq!((verdict, sent.len()), (expected, tests), "{answer}");
        }
    }
}

#[tokio::test]
async fn odd_keys_do_not_stop_a_listing_of_azure() {
    let (port, _) = serve(|_| {
        "200 OK\r\n\r\n<EnumerationResults><Prefix>base/</Prefix><Blobs>\
         <BlobPrefix><Name>base//</Name></BlobPrefix><Blob><Name>base/a&#9;&amp;b</Name><Properties>\
         <Last-Modified>Thu, 01 Jan 2026 10:00:00 GMT</Last-Modified><Content-Length>1</Content-Length>\
         <Content-Type>text/csv</Content-Type></Properties></Blob></Blobs></EnumerationResults>"
            .into()
    })
    .await;
    assert_eq!(connect(URLS[1], port).await.names("").await, ["a\t&b"]);
}

#[tokio::test]
async fn list_with_too_many_attributes_is_not_parsed() {
    let element = format!("<u b='>'{}><v></v></u>", " xmlns:a=''".repeat(200));
    let body = format!(
        "<ListBucketResult>{}</ListBucketResult>",
        element.repeat(40)
    );
    let (port, _) = serve(move |_| format!("200 OK\r\n\r\n{body}")).await;
    let rig = connect(URLS[0], port).await;
    let fault = rig.run("list", json!({})).await.unwrap_err();
    assert!(fault.message.contains("bytes of attributes"), "{fault:?}");
}

#[tokio::test]
async fn huge_token_of_a_bucket_is_rejected() {
    let (token, size) = ("t".repeat(100_000), FILE_PART_BYTES_MAX + 1);
    let (port, _) = serve(move |request| match request.split(' ').collect::<Vec<_>>()[..2] {
        ["HEAD", "/files/base/a"] => format!("200 OK\r\ncontent-length: {size}\r\n\r\n"),
        ["HEAD", _] => "404 No\r\n\r\n".into(),
        ["POST", _] => format!("200 OK\r\n\r\n<Result><UploadId>{token}</UploadId></Result>"),
        _ => format!(
            "200 OK\r\n\r\n<ListBucketResult><NextContinuationToken>{token}</NextContinuationToken></ListBucketResult>"
        ),
    })
    .await;
    let rig = connect(URLS[0], port).await;
    let fault = rig.run("list", json!({})).await.unwrap_err();
    assert!(fault.message.contains("token has more than"), "{fault:?}");
    let fields = json!({"path": "a", "to": {"path": "b"}});
    let fault = rig.run("copy", fields).await.unwrap_err();
    assert!(fault.message.contains("upload has more than"), "{fault:?}");
}

#[tokio::test]
async fn test_of_a_bucket_gets_a_turn_for_a_long_answer() {
    let padding = " ".repeat(100_000);
    let (port, _) = serve(move |_| format!("200 OK\r\n\r\n<ListBucketResult/>{padding}")).await;
    let rig = connect(URLS[0], port).await;
    rig.files.test(&rig.endpoint).await.unwrap();
}

#[tokio::test]
async fn long_answer_of_azure_to_a_deletion_is_not_parsed() {
    let (port, _) = serve(|request| match request.starts_with("POST") {
        true => format!(
            "202 OK\r\ncontent-type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\n{}",
            "-".repeat(20_000)
        ),
        false => "200 OK\r\ncontent-length: 0\r\netag: a\r\n\
                  last-modified: Thu, 01 Jan 2026 10:00:00 GMT\r\n\r\n"
            .into(),
    })
    .await;
    let rig = connect(URLS[1], port).await;
    let fault = rig.run("delete", json!({"path": "a"})).await.unwrap_err();
    assert!(fault.message.contains("more than 16384 bytes"), "{fault:?}");
}
