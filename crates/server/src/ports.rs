//! Opens the public ports, and keeps the code of flows from answering in the name of this node.
//!
//! `localhost` has two addresses. If a port listens on only one of them, code could listen on the other, and get the tokens
//! of clients without TLS. So the node binds the other address too, but does not listen there. Clients are refused as
//! before, and try the next address.
//!
//! After a crash, all these sockets stay open until the code of the node has ended. So the next start waits for them.

use std::{
    future::ready,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd as _, OwnedFd},
    time::Duration,
};

use anyhow::Context as _;
use tidemill_node::config::Config;
use tokio::{
    net::{TcpListener, TcpSocket},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

/// Maximum time for which a node that runs code waits for a port. Code with much memory needs seconds to end.
const PORT_WAIT: Duration = Duration::from_secs(10);
/// The same for the other address of `localhost`, which is released together with the port.
const OTHER_ADDRESS_WAIT: Duration = Duration::from_secs(1);
const BIND_PAUSE: Duration = Duration::from_millis(20);

/// The sockets of the public ports.
pub(crate) struct Ports {
    pub(crate) grpc: TcpListener,
    pub(crate) http: TcpListener,
    /// The sockets that must stay open while code runs. Empty if the node runs none.
    pub(crate) held: Vec<OwnedFd>,
}

impl Ports {
    /// Opens both ports. Stops waiting for them when `give_up` is cancelled.
    pub(crate) async fn open(config: &Config, give_up: &CancellationToken) -> anyhow::Result<Self> {
        let runs_code = config.python.is_some() || config.components.is_some();
        let wait = if runs_code { PORT_WAIT } else { Duration::ZERO };
        let grpc = listen(config.grpc, "gRPC", wait, give_up).await?;
        let http = listen(config.http, "HTTP", wait, give_up).await?;
        let mut held = Vec::new();
        if runs_code {
            held.push(grpc.as_fd().try_clone_to_owned()?);
            held.push(http.as_fd().try_clone_to_owned()?);
            for own in [config.grpc, config.http] {
                if let Some(other) = occupy(own, give_up).await {
                    held.push(other.as_fd().try_clone_to_owned()?);
                }
            }
        }
        Ok(Self { grpc, http, held })
    }
}

async fn listen(
    address: SocketAddr,
    what: &str,
    wait: Duration,
    give_up: &CancellationToken,
) -> anyhow::Result<TcpListener> {
    let mut bound = TcpListener::bind(address).await;
    if is_in_use(&bound) && !wait.is_zero() {
        tracing::warn!(%address, ?wait, "waiting for a port that is in use; after a crash, it is free when all code has ended");
        bound = when_free(wait, give_up, || TcpListener::bind(address)).await;
    }
    bound.with_context(|| format!("cannot listen for {what} on {address}"))
}

/// Occupies the other address of `localhost` for a port, until the result is dropped.
async fn occupy(own: SocketAddr, give_up: &CancellationToken) -> Option<TcpSocket> {
    let address = other_address(own)?;
    let bound = when_free(OTHER_ADDRESS_WAIT, give_up, || ready(bind(address))).await;
    // Other errors mean that the machine does not have the address.
    if is_in_use(&bound) {
        tracing::warn!(%address, "another program uses this address, and may get requests to `localhost` that are meant for this node");
    }
    bound.ok()
}

/// Repeats an attempt to bind while its address is in use, for at most this time.
async fn when_free<T, F: Future<Output = io::Result<T>>>(
    wait: Duration,
    give_up: &CancellationToken,
    mut attempt: impl FnMut() -> F,
) -> io::Result<T> {
    let deadline = Instant::now() + wait;
    loop {
        let bound = attempt().await;
        if !is_in_use(&bound) || Instant::now() >= deadline || give_up.is_cancelled() {
            return bound;
        }
        sleep(BIND_PAUSE).await;
    }
}

fn is_in_use<T>(bound: &io::Result<T>) -> bool {
    matches!(bound, Err(error) if error.kind() == ErrorKind::AddrInUse)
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

    #[tokio::test]
    async fn start_waits_until_its_address_is_free() {
        let mut held = Some(bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port"));
        let address = held.as_ref().and_then(|held| held.local_addr().ok());
        let address = address.expect("its address");
        let never = CancellationToken::new();
        let at_once = listen(address, "HTTP", Duration::ZERO, &never).await;
        assert!(at_once.is_err());
        let attempt = || {
            let bound = bind(address);
            drop(held.take());
            ready(bound)
        };
        assert!(when_free(PORT_WAIT, &never, attempt).await.is_ok());
    }

    #[test]
    fn occupied_address_refuses_listeners_and_clients() {
        let socket = bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
        let address = socket.local_addr().expect("its address");
        assert!(TcpListener::bind(address).is_err());
        assert!(TcpStream::connect(address).is_err());
    }
}
