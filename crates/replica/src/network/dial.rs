//! Connects to another node, even if all ports that the kernel hands out are in use.
//!
//! Users' code can occupy these with closed connections, which no limit counts. But from Linux 6.7 on, its sandbox lets it bind
//! no other TCP port.

use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::Range,
};

use tokio::net::{TcpSocket, TcpStream, lookup_host};

/// Above the default range of Linux. Connections to different addresses can share a port.
const SPARE_PORTS: Range<u16> = 61_000..61_256;

/// Connects to the first address of a host that accepts the connection.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(ErrorKind::InvalidInput, "the host has no address");
    let addresses: Vec<SocketAddr> = lookup_host(address).await?.collect();
    for address in addresses {
        let mut connected = TcpStream::connect(address).await;
        for port in SPARE_PORTS {
            if !connected.as_ref().is_err_and(lacks_port) {
                break;
            }
            connected = connect_from(port, address).await;
        }
        match connected {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn lacks_port(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::AddrNotAvailable | ErrorKind::AddrInUse
    )
}

async fn connect_from(port: u16, address: SocketAddr) -> io::Result<TcpStream> {
    let (socket, own) = match address {
        SocketAddr::V4(_) => (
            TcpSocket::new_v4()?,
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
        ),
        SocketAddr::V6(_) => (
            TcpSocket::new_v6()?,
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
        ),
    };
    socket.set_reuseaddr(true)?;
    socket.bind(own)?;
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use std::{env, net::TcpListener, process::Command};

    use super::*;

    /// The only port that the kernel hands out in the network of the test.
    const ADDRESS: &str = "127.0.0.1:40000";
    const INSIDE: &str = "IS_IN_OWN_NETWORK";

    #[tokio::test]
    async fn namespaces_node_connects_when_all_ports_are_in_use() {
        if env::var_os(INSIDE).is_none() {
            let script =
                "ip link set lo up; echo 40000 40000 > /proc/sys/net/ipv4/ip_local_port_range
                exec \"$0\" namespaces_node_connects_when_all_ports_are_in_use";
            let mut again = Command::new("unshare");
            again.args(["--net", "sh", "-ec", script]).env(INSIDE, "1");
            again.arg(env::current_exe().expect("this test"));
            let output = again.output().expect("started");
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(printed.contains(" 1 passed"), "{output:?}");
            return;
        }
        let _listener = TcpListener::bind(ADDRESS).expect("a free port");
        let usual = TcpStream::connect(ADDRESS).await;
        assert!(usual.as_ref().is_err_and(lacks_port));
        let _first = connect(ADDRESS).await.expect("a spare port");
        let _second = connect(ADDRESS).await.expect("another one");
    }
}
