//! The nodes that a client knows, and the one that it uses.
//!
//! Seeds are the endpoints that the caller gave. Members are the nodes that the cluster reported. After a failure the
//! client switches to the next node. The callers decide whether to retry.

use std::{
    error::Error as _,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use thiserror::Error;
use tonic::{
    service::interceptor::InterceptedService,
    transport::{self, Certificate, ClientTlsConfig, Endpoint},
};

use crate::{
    CaFile,
    client::Starts,
    limits::{KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, NODES_MAX},
    token::{Authorization, Token},
};

/// A connection that adds the caller's token to every request.
pub(crate) type Channel = InterceptedService<transport::Channel, Authorization>;

/// The error for a text that is not a valid endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the endpoint {text:?} cannot be used: {reason}; expected https://HOST:PORT or http://HOST:PORT"
)]
pub struct InvalidEndpoint {
    text: String,
    reason: String,
}

/// A node of the cluster and the connection to it.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) address: Arc<str>,
    pub(crate) channel: Channel,
    pub(crate) starts: Arc<Starts>,
    seed: bool,
}

#[derive(Debug)]
struct State {
    nodes: Vec<Node>,
    current: usize,
}

/// All known nodes.
#[derive(Debug)]
pub(crate) struct Nodes {
    state: Mutex<State>,
    connector: Connector,
}

/// The authorities whose certificates a client accepts.
#[derive(Clone, Debug)]
pub(crate) enum Trust {
    System,
    Pem(Vec<u8>),
    File(CaFile),
}

/// Opens connections to nodes.
#[derive(Debug)]
struct Connector {
    timeout: Duration,
    token: Option<Token>,
    trust: Trust,
    /// Whether addresses without `http://` or `https://` use TLS. The members that the cluster reports are such
    /// addresses.
    is_secure: bool,
}

impl Nodes {
    /// Creates the list from the seeds, in their order, without connecting.
    pub(crate) fn new(
        seeds: &[String],
        connect_timeout: Duration,
        token: Option<Token>,
        trust: Trust,
    ) -> Result<Self, InvalidEndpoint> {
        let connector = Connector {
            timeout: connect_timeout,
            token,
            is_secure: !matches!(trust, Trust::System)
                || seeds.iter().any(|seed| seed.trim().starts_with("https://")),
            trust,
        };
        let mut nodes: Vec<Node> = Vec::new();
        for seed in seeds {
            let node = connector.open(seed, true)?;
            if nodes.iter().all(|known| known.address != node.address) {
                nodes.push(node);
            }
        }
        if nodes.is_empty() || nodes.len() > NODES_MAX {
            return Err(InvalidEndpoint {
                text: seeds.join(","),
                reason: format!("1 to {NODES_MAX} endpoints are required"),
            });
        }
        Ok(Self {
            state: Mutex::new(State { nodes, current: 0 }),
            connector,
        })
    }

    /// Returns the node to use now.
    pub(crate) fn current(&self) -> Node {
        let state = self.lock();
        state.nodes[state.current].clone()
    }

    /// Returns the node with this address, if it is known.
    pub(crate) fn at(&self, address: &str) -> Option<Node> {
        let state = self.lock();
        let node = state.nodes.iter().find(|node| *node.address == *address);
        node.cloned()
    }

    /// Returns the number of known nodes.
    pub(crate) fn len(&self) -> usize {
        self.lock().nodes.len()
    }

    /// Switches from a failed node to the next one, unless another call has already done so.
    pub(crate) fn leave(&self, address: &str) {
        let mut state = self.lock();
        if *state.nodes[state.current].address == *address {
            state.current = (state.current + 1) % state.nodes.len();
        }
    }

    /// Replaces the members. Keeps the seeds and the connections to known members.
    pub(crate) fn set_members(&self, members: &[String]) {
        let mut state = self.lock();
        let current = state.nodes[state.current].address.clone();
        let mut nodes = Vec::new();
        for member in members {
            // Skip members without a usable address: the others suffice to reach the cluster.
            let Ok(address) = self.normalise(member) else {
                continue;
            };
            let known = state.nodes.iter().find(|known| *known.address == *address);
            match known {
                Some(known) => nodes.push(known.clone()),
                None => nodes.extend(self.connector.open(member, false)),
            }
        }
        for seed in &state.nodes {
            if seed.seed && nodes.iter().all(|node| node.address != seed.address) {
                nodes.push(seed.clone());
            }
        }
        nodes.truncate(NODES_MAX);
        state.current = nodes
            .iter()
            .position(|node| node.address == current)
            .unwrap_or(0);
        state.nodes = nodes;
    }

    /// Returns the members without those on loopback addresses, unless `asked` is one of them. Through a tunnel, such an
    /// address means the caller's own machine, where another cluster may listen.
    pub(crate) fn reachable(&self, mut members: Vec<String>, asked: &str) -> Vec<String> {
        let place = |text: &str| {
            let uri: tonic::transport::Uri = self.normalise(text).ok()?.parse().ok()?;
            Some((
                uri.host()?.replace("localhost", "127.0.0.1"),
                uri.port_u16(),
            ))
        };
        if members.iter().all(|member| place(member) != place(asked)) {
            members.retain(|member| place(member).is_some_and(|(host, _)| !is_loopback(&host)));
        }
        members
    }

    /// Returns the address of a node in the form that this list uses.
    pub(crate) fn normalise(&self, text: &str) -> Result<String, InvalidEndpoint> {
        normalise(text, self.connector.is_secure)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Every change leaves the list consistent, so a panic in another thread does no harm.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn normalise(text: &str, is_secure: bool) -> Result<String, InvalidEndpoint> {
    let invalid = |reason: &str| InvalidEndpoint {
        text: text.to_owned(),
        reason: reason.to_owned(),
    };
    let address = text.trim().trim_end_matches('/');
    let (scheme, host_and_port) = match address.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => (scheme, rest),
        Some(_) => return Err(invalid("it must begin with https:// or http://")),
        None if is_secure => ("https", address),
        None => ("http", address),
    };
    if host_and_port.is_empty() || host_and_port.contains(['/', ' ']) {
        return Err(invalid("the host is missing or invalid"));
    }
    let port = host_and_port.rsplit_once(':').map(|(_, port)| port);
    if !port.is_some_and(|port| port.parse::<u16>().is_ok_and(|port| port != 0)) {
        return Err(invalid(
            "the port is missing or not a number from 1 to 65535",
        ));
    }
    Ok(format!("{scheme}://{host_and_port}"))
}

impl Connector {
    fn open(&self, text: &str, seed: bool) -> Result<Node, InvalidEndpoint> {
        let invalid = |reason: String| InvalidEndpoint {
            text: text.to_owned(),
            reason,
        };
        let address = normalise(text, self.is_secure)?;
        let mut endpoint = Endpoint::from_shared(address.clone())
            .map_err(|error| invalid(error.to_string()))?
            .connect_timeout(self.timeout)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        if address.starts_with("https://") {
            let tls = ClientTlsConfig::new().timeout(self.timeout);
            let secured = match &self.trust {
                Trust::System => endpoint.tls_config(tls.with_native_roots()),
                Trust::Pem(pem) => {
                    endpoint.tls_config(tls.ca_certificate(Certificate::from_pem(pem)))
                }
                Trust::File(file) => {
                    let tls = match &file.server_name {
                        Some(name) => tls.domain_name(name.clone()),
                        None => tls,
                    };
                    endpoint.tls_config_with_verifier(tls, Arc::clone(&file.verifier))
                }
            };
            // The error itself only says that it is one of the transport.
            endpoint = secured.map_err(|error| {
                invalid(error.source().map_or_else(String::new, ToString::to_string))
            })?;
        } else if self.token.is_some() && !is_loopback(endpoint.uri().host().unwrap_or_default()) {
            let reason = "others could read the token on its way, so https:// is necessary";
            return Err(invalid(reason.to_owned()));
        }
        let authorization = Authorization(self.token.clone());
        Ok(Node {
            address: address.into(),
            channel: InterceptedService::new(endpoint.connect_lazy(), authorization),
            starts: Arc::default(),
            seed,
        })
    }
}

/// Returns whether a host always means the caller's own machine.
fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No test connects, so an empty list of trusted certificates is enough.
    const CA: Option<&[u8]> = Some(b"");

    fn nodes_with(
        seeds: &[&str],
        token: Option<&str>,
        ca: Option<&[u8]>,
    ) -> Result<Nodes, InvalidEndpoint> {
        let seeds: Vec<String> = seeds.iter().map(|&seed| seed.to_owned()).collect();
        let token = token.map(|token| Token::new(token).unwrap());
        let trust = ca.map_or(Trust::System, |pem| Trust::Pem(pem.to_vec()));
        Nodes::new(&seeds, Duration::from_secs(1), token, trust)
    }

    fn nodes(seeds: &[&str]) -> Result<Nodes, InvalidEndpoint> {
        nodes_with(seeds, None, None)
    }

    #[tokio::test]
    async fn invalid_endpoints_are_rejected() {
        for bad in [
            "",
            "host",
            "host:0",
            "host:99999",
            "ftp://host:1",
            "http://a:1/x",
            "a b:1",
        ] {
            let error = nodes(&[bad]).expect_err(bad).to_string();
            assert!(error.contains("HOST:PORT"), "{error}");
        }
        assert!(nodes(&[]).is_err());
    }

    #[tokio::test]
    async fn members_use_tls_if_the_client_does() {
        let nodes = nodes_with(&["http://a:1", "b:1"], None, CA).unwrap();
        nodes.set_members(&["c:1".to_owned()]);
        for address in ["http://a:1", "https://b:1", "https://c:1"] {
            assert!(nodes.at(address).is_some(), "{address}");
        }
    }

    #[tokio::test]
    async fn token_is_never_sent_unencrypted_to_another_machine() {
        let token = Some("secret");
        for allowed in [
            "https://a:1",
            "http://127.0.0.1:1",
            "http://[::1]:1",
            "http://localhost:1",
        ] {
            let nodes = nodes_with(&[allowed], token, CA).expect(allowed);
            nodes.set_members(&["http://a:1".to_owned()]);
            assert_eq!(nodes.len(), 1, "a member without TLS is not used");
        }
        for refused in [
            "http://a:1",
            "http://10.0.0.1:1",
            "http://localhost.example:1",
        ] {
            let error = nodes_with(&[refused], token, CA).expect_err(refused);
            assert!(
                error.to_string().contains("https:// is necessary"),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn leave_switches_only_from_the_current_node() {
        let nodes = nodes(&["a:1", "http://b:1/", "a:1"]).unwrap();
        assert_eq!(nodes.len(), 2);
        nodes.leave("http://b:1");
        assert_eq!(&*nodes.current().address, "http://a:1");
        nodes.leave("http://a:1");
        nodes.leave("http://a:1");
        assert_eq!(&*nodes.current().address, "http://b:1");
    }

    #[tokio::test]
    async fn seeds_stay_when_members_change() {
        let nodes = nodes(&["a:1"]).unwrap();
        nodes.set_members(&["b:1".to_owned(), "c:1".to_owned(), String::new()]);
        assert_eq!(nodes.len(), 3);
        assert_eq!(&*nodes.current().address, "http://a:1");
        nodes.set_members(&["b:1".to_owned()]);
        assert_eq!(nodes.len(), 2);
    }
}
