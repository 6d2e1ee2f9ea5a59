//! Keeps the code of flows from answering in the name of this node.
//!
//! `localhost` has two addresses. If a port listens on only one of them, code could listen on the other, and get the tokens
//! of clients without TLS. So the node binds the other address too, but does not listen there. Clients are refused as
//! before, and try the next address.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use tidemill_node::config::Config;
use tokio::net::TcpSocket;

/// Occupies the other address of `localhost` for both public ports, until the result is dropped.
pub(crate) fn occupy(config: &Config) -> Vec<TcpSocket> {
    if config.python.is_none() {
        return Vec::new();
    }
    let others = [config.grpc, config.http]
        .into_iter()
        .filter_map(other_address);
    let bound = others.filter_map(|address| match bind(address) {
        Ok(socket) => Some(socket),
        Err(error) => {
            // Other errors mean that the machine does not have the address.
            if error.kind() == ErrorKind::AddrInUse {
                tracing::warn!(%address, "another program uses this address, and may get requests to `localhost` that are meant for this node");
            }
            None
        }
    });
    bound.collect()
}

/// Returns the address of `localhost` that a port lacks, if it has the other one.
fn other_address(own: SocketAddr) -> Option<SocketAddr> {
    let ip: IpAddr = match own.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST => {
            Ipv6Addr::LOCALHOST.into()
        }
        IpAddr::V6(ip) if ip.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V4(_) | IpAddr::V6(_) => return None,
    };
    (own.port() != 0).then_some(SocketAddr::new(ip, own.port()))
}

/// Binds without `SO_REUSEADDR`, which would let others share the address.
fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn port_on_one_address_of_localhost_needs_the_other() {
        for (own, other) in [
            ("0.0.0.0:7480", Some("[::1]:7480")),
            ("127.0.0.1:7480", Some("[::1]:7480")),
            ("[::1]:7480", Some("127.0.0.1:7480")),
            ("127.0.0.2:7480", None),
            ("127.0.0.1:0", None),
        ] {
            let found = other_address(own.parse().expect("an address"));
            assert_eq!(found.map(|found| found.to_string()).as_deref(), other);
        }
    }

    #[test]
    fn occupied_address_refuses_listeners_and_clients() {
        let socket = bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
        let address = socket.local_addr().expect("its address");
        assert!(TcpListener::bind(address).is_err());
        assert!(TcpStream::connect(address).is_err());
    }
}
