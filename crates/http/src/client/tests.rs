use super::*;

async fn client(clients: &Clients, id: &str, revision: u64) -> Arc<Client> {
    let client = clients.client(id, revision, Target::default).await;
    client.expect("the target is valid")
}

#[tokio::test]
async fn client_is_kept_until_its_connection_changes() {
    let clients = Clients::new("test");
    let first = client(&clients, "a", 1).await;
    assert!(Arc::ptr_eq(&first, &client(&clients, "a", 1).await));
    assert!(!Arc::ptr_eq(&first, &client(&clients, "b", 1).await));
    assert!(!Arc::ptr_eq(&first, &client(&clients, "a", 2).await));
}

#[test]
fn only_the_last_used_clients_are_kept() {
    let mut kept = Kept::default();
    let first = kept.place("0", 1);
    let second = kept.place("1", 1);
    for id in 2..HTTP_CLIENTS_MAX {
        kept.place(&id.to_string(), 1);
    }
    assert!(Arc::ptr_eq(&first, &kept.place("0", 1)));
    kept.place("one more", 1);
    assert_eq!(kept.by_id.len(), HTTP_CLIENTS_MAX);
    assert!(Arc::ptr_eq(&first, &kept.place("0", 1)));
    assert!(!Arc::ptr_eq(&second, &kept.place("1", 1)));
}

#[tokio::test]
async fn only_http_proxies_are_accepted() {
    let target = || Target {
        proxy: Some(Url::parse("socks5://proxy.example:1080").expect("a URL")),
        ..Target::default()
    };
    let problem = Clients::new("test").client("a", 1, target).await.err();
    let message = problem.expect("the proxy is refused").message;
    assert!(message.contains("`proxy`"), "{message}");
}

#[tokio::test]
async fn connection_without_a_place_is_closed_after_its_request() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let client = client(&Clients::new("test"), "a", 1).await;
    let _all: Vec<_> = std::iter::from_fn(|| client.room.keep("a")).collect();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let request = http::Request::get(url)
        .body(bytes::Bytes::new())
        .expect("a request");
    let serve = async {
        let (mut socket, _) = listener.accept().await?;
        socket.read_u8().await?;
        socket.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
        // A connection with a place would stay open for longer.
        let idle = std::time::Duration::from_millis(tidemill_types::limits::HTTP_IDLE_MS_MAX / 2);
        tokio::time::timeout(idle, socket.read_to_end(&mut Vec::new())).await?
    };
    let (answer, closed) = tokio::join!(client.transport.send(request, true), serve);
    assert_eq!(answer.expect("an answer").status(), 204);
    closed.expect("the client closes the connection");
}
