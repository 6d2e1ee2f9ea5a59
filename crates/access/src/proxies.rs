//! Finds the address of a caller behind load balancers and other proxies.
//!
//! A proxy adds the address of its caller to the header `x-forwarded-for`. Everybody can send this header, so it counts
//! only if it comes from a network in `listen.trusted_proxies`.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use tidemill_http::Network;

const FORWARDED_FOR: &str = "x-forwarded-for";

/// The networks of trusted proxies. Without any, the caller is always the other end of the connection.
#[derive(Debug, Default)]
pub struct Proxies(Vec<Network>);

impl Proxies {
    pub fn new(networks: Vec<Network>) -> Self {
        Self(networks)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn trusts(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(address))
    }

    /// Returns the address of the caller who has sent a request with these headers. `peer` is the other end of the
    /// connection.
    pub fn caller(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let mut caller = peer.to_canonical();
        // Each proxy appends an address, so the last one comes from the nearest proxy.
        let lines = headers.get_all(FORWARDED_FOR).iter().rev();
        // A caller's own entries need not be text, and must not spoil those of the proxies.
        let mut entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        while self.trusts(caller)
            && let Some(next) = entries.next().and_then(address_of)
        {
            caller = next;
        }
        caller
    }

    /// Removes the addresses from the headers of a request that no proxy can have seen.
    pub fn forget_callers(headers: &mut HeaderMap) {
        headers.remove(FORWARDED_FOR);
    }
}

/// Reads an address, which some proxies write with a port.
fn address_of(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
    let address = text.trim_matches(['[', ']']).parse().ok();
    address
        .or_else(with_port)
        .map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(peer: &str, lines: &[&str]) -> String {
        let networks = ["10.0.0.0/8", "fd00::/8"].map(|text| text.parse().expect("a network"));
        let headers = lines.iter().map(|line| {
            let name = FORWARDED_FOR.parse().expect("a name");
            (name, line.as_bytes().try_into().expect("a value"))
        });
        let mut all = HeaderMap::new();
        for (name, value) in headers {
            let _: bool = all.append::<axum::http::HeaderName>(name, value);
        }
        let peer = peer.parse().expect("an address");
        Proxies::new(networks.into()).caller(peer, &all).to_string()
    }

    #[test]
    fn address_counts_only_if_a_trusted_proxy_has_sent_it() {
        for (peer, lines, expected) in [
            ("192.0.2.1", &["203.0.113.9"][..], "192.0.2.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("10.0.0.1", &["203.0.113.9"], "203.0.113.9"),
            ("::ffff:10.0.0.1", &["203.0.113.9:4711"], "203.0.113.9"),
            ("fd00::1", &["[2001:db8::7]:80"], "2001:db8::7"),
            // The caller has invented the first address.
            ("10.0.0.1", &["198.51.100.1, 203.0.113.9"], "203.0.113.9"),
            ("10.0.0.1", &["198.51.100.1", "203.0.113.9"], "203.0.113.9"),
            ("10.0.0.1", &["ü, 203.0.113.9"], "203.0.113.9"),
            // Two proxies, one behind the other.
            ("10.0.0.1", &["203.0.113.9, 10.0.0.2"], "203.0.113.9"),
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            ("10.0.0.1", &["203.0.113.9, unknown"], "10.0.0.1"),
        ] {
            assert_eq!(caller(peer, lines), expected, "{peer} {lines:?}");
        }
    }

    #[test]
    fn nobody_is_trusted_by_default() {
        let headers = HeaderMap::from_iter([(
            axum::http::HeaderName::from_static(FORWARDED_FOR),
            "203.0.113.9".parse().expect("ASCII"),
        )]);
        let peer = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(Proxies::default().caller(peer, &headers), peer);
    }
}
