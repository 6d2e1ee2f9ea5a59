//! The settings of HTTP/2 on the peer port.

use tidemill_replica::SnapshotPolicy;
use tidemill_types::limits::GRPC_LARGE_MESSAGES_BYTES_MAX;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::node::{Node, PATIENCE};

/// The preface of HTTP/2, and an empty frame SETTINGS.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of the frame `WINDOW_UPDATE`.
const WINDOW_UPDATE: u8 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_requests_of_all_clients_cannot_fill_the_window_of_a_connection() {
    let mut node = Node::new(1, SnapshotPolicy::default()).await;
    let address = node.replica().peer_address();
    let window = async {
        let mut stream = TcpStream::connect(address).await.expect("connected");
        stream.write_all(GREETING).await.expect("sent");
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.expect("a frame");
            if head[3] == WINDOW_UPDATE {
                return stream.read_u32().await.expect("its size");
            }
            let mut rest = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            stream.read_exact(&mut rest).await.expect("its content");
        }
    };
    let window = timeout(PATIENCE, window).await.expect("in time");
    let window = usize::try_from(window).expect("four bytes");
    assert!(window > 4 * GRPC_LARGE_MESSAGES_BYTES_MAX, "{window}");
    node.stop().await;
}
