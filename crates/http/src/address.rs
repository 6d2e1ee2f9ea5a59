//! Decides which addresses requests may reach.
//!
//! Flows choose URLs, and names may resolve to any address. Without these rules, a flow could read a cloud machine's
//! credentials from its metadata service, or call the ports of Tidemill itself.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    str::FromStr,
    sync::{Arc, PoisonError, RwLock},
};

use thiserror::Error;
use url::{Host, Url};

/// A range of addresses, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    bits: u8,
}

/// Why a text is not a [`Network`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is not a network: write it like `10.0.0.0/8` or `fd00::/8`")]
pub struct NetworkError(String);

impl FromStr for Network {
    type Err = NetworkError;

    fn from_str(text: &str) -> Result<Self, NetworkError> {
        let error = || NetworkError(text.to_owned());
        let (address, bits) = text.split_once('/').unwrap_or((text, ""));
        let address: IpAddr = address.parse().map_err(|_| error())?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let bits = if text.contains('/') {
            bits.parse().map_err(|_| error())?
        } else {
            bits_max
        };
        if bits > bits_max {
            return Err(error());
        }
        Ok(Self { address, bits })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

impl Network {
    /// Returns whether the range has this address.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let (own, other, width) = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (u128::from(u32::from(own)), u128::from(u32::from(other)), 32)
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => (u128::from(own), u128::from(other), 128),
            _ => return false,
        };
        // `::/0` shifts by all 128 bits. Both results are then `None`.
        let host_bits = width - u32::from(self.bits);
        own.checked_shr(host_bits) == other.checked_shr(host_bits)
    }
}

const fn v4(first: u8, second: u8, bits: u8) -> Network {
    Network {
        address: IpAddr::V4(Ipv4Addr::new(first, second, 0, 0)),
        bits,
    }
}

const fn v6(segments: [u16; 3], bits: u8) -> Network {
    let [first, second, third] = segments;
    Network {
        address: IpAddr::V6(Ipv6Addr::new(first, second, third, 0, 0, 0, 0, 0)),
        bits,
    }
}

/// Networks that no setting opens: unspecified, multicast and broadcast addresses. `::` counts as `0.0.0.0`.
const NEVER: [Network; 4] = [
    v4(0, 0, 8),
    v4(224, 0, 4),
    Network {
        address: IpAddr::V4(Ipv4Addr::BROADCAST),
        bits: 32,
    },
    v6([0xff00, 0, 0], 8),
];

/// The metadata services of clouds. They return credentials to every program on the machine.
const METADATA: [IpAddr; 8] = [
    // AWS, Azure, Google and others.
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    // AWS, for containers.
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
    // Alibaba.
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    // Azure's agent. The address looks public, but only the machine's host answers it.
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
];

/// Networks that are not part of the internet. An operator may allow them for a connection.
const PRIVATE: [Network; 16] = [
    v4(10, 0, 8),
    v4(100, 64, 10),
    v4(127, 0, 8),
    v4(169, 254, 16),
    v4(172, 16, 12),
    v4(192, 0, 24),
    v4(192, 168, 16),
    v4(198, 18, 15),
    v4(240, 0, 4),
    // `::1`.
    Network {
        address: IpAddr::V6(Ipv6Addr::LOCALHOST),
        bits: 128,
    },
    // The local form of NAT64.
    v6([0x64, 0xff9b, 1], 48),
    // Special protocols, such as Teredo, whose addresses contain an IPv4 address.
    v6([0x2001, 0, 0], 23),
    // Segment routing inside of a network.
    v6([0x5f00, 0, 0], 16),
    v6([0xfc00, 0, 0], 7),
    v6([0xfe80, 0, 0], 10),
    v6([0xfec0, 0, 0], 10),
];

/// Addresses that no connection may reach, whatever its settings are: Tidemill's own ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forbidden {
    /// Ports on which this machine listens for Tidemill.
    pub ports: BTreeSet<u16>,
    /// Addresses of Tidemill on other machines.
    pub addresses: BTreeSet<SocketAddr>,
}

impl Forbidden {
    /// Returns true if a machine with a node has the address.
    fn is_of_node(&self, address: IpAddr) -> bool {
        let mut addresses = self.addresses.iter();
        addresses.any(|own| embedded(own.ip()) == address) || is_here(address)
    }

    fn contains(&self, address: IpAddr, port: u16) -> bool {
        self.addresses
            .iter()
            .any(|own| own.port() == port && embedded(own.ip()) == address)
            || self.ports.contains(&port) && is_here(address)
    }
}

/// Returns true if the address belongs to this machine. Only then can a socket be bound to it.
fn is_here(address: IpAddr) -> bool {
    address.is_loopback() || UdpSocket::bind((address, 0)).is_ok()
}

/// Why a request may not reach an address.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum AddressError {
    /// The address is private, and the connection does not allow its network.
    #[error(
        "{0} is in a private network. Only connections that allow this network can reach it: add {alone} to `networks` \
         of the connection, which needs the permission `cluster.write`",
        alone = alone(.0)
    )]
    Private(IpAddr),
    /// The address belongs to a node, and the connection does not allow it. A firewall does not protect the other programs
    /// on a machine from the machine itself.
    #[error(
        "{0} is the address of a node. Only connections that allow it can reach it: add {alone} to `networks` of the \
         connection, which needs the permission `cluster.write`",
        alone = alone(.0)
    )]
    Node(IpAddr),
    /// No setting allows the address.
    #[error(
        "{0} is never allowed, because it is the address of a metadata service, of many machines or of none"
    )]
    Never(IpAddr),
    /// The address is a port of Tidemill itself.
    #[error("{0} is a port of Tidemill itself, which no connection may reach")]
    Own(SocketAddr),
    /// The owner of an agent's machine has not allowed the address.
    #[error(
        "the agent may not reach {0}: add its network to `allow` in agent.toml on the agent's machine"
    )]
    NotAllowed(String),
    /// A name has only private addresses.
    #[error(
        "{0:?} is a name in a private network. Only connections that allow this network can reach it: add the address \
         of the name to `networks` of the connection, which needs the permission `cluster.write`"
    )]
    PrivateName(String),
    /// A name has only addresses that no setting allows.
    #[error("{0:?} is a name for an address that no connection may reach")]
    ForbiddenName(String),
}

impl AddressError {
    /// Returns the error for a name with this address. It does not contain the address: otherwise, every tenant could
    /// find out the addresses in the network of the nodes. Those of this machine are no secret.
    pub fn of_name(self, host: &str) -> Self {
        let host = || host.to_owned();
        match self {
            Self::Private(address) if !address.is_loopback() => Self::PrivateName(host()),
            Self::Node(_) => Self::PrivateName(host()),
            Self::Own(address) if !address.ip().is_loopback() => Self::ForbiddenName(host()),
            Self::Never(_) => Self::ForbiddenName(host()),
            Self::NotAllowed(_) => Self::NotAllowed(format!("the address of {:?}", host())),
            other => other,
        }
    }
}

/// Returns the network that contains only this address, as people write it into `networks`.
fn alone(address: &IpAddr) -> String {
    let bits = if address.is_ipv4() { 32 } else { 128 };
    format!("{address}/{bits}")
}

/// The rules for the requests of one connection.
#[derive(Clone)]
pub(crate) struct Guard {
    allowed: Arc<[Network]>,
    /// Whether public addresses must be allowed too.
    pub is_exclusive: bool,
    forbidden: Arc<RwLock<Forbidden>>,
}

impl Guard {
    pub fn new(allowed: Vec<Network>, forbidden: Arc<RwLock<Forbidden>>) -> Self {
        Self {
            allowed: allowed.into(),
            is_exclusive: false,
            forbidden,
        }
    }

    pub fn check(&self, address: IpAddr, port: u16) -> Result<(), AddressError> {
        let address = embedded(address);
        let is_in = |networks: &[Network]| networks.iter().any(|one| one.contains(address));
        if METADATA.contains(&address) || is_in(&NEVER) {
            return Err(AddressError::Never(address));
        }
        let is_allowed = is_in(&self.allowed);
        if self.is_exclusive && !is_allowed {
            return Err(AddressError::NotAllowed(address.to_string()));
        }
        if is_in(&PRIVATE) && !is_allowed {
            return Err(AddressError::Private(address));
        }
        let forbidden = self.forbidden.read();
        let forbidden = forbidden.unwrap_or_else(PoisonError::into_inner);
        if forbidden.contains(address, port) {
            return Err(AddressError::Own(SocketAddr::new(address, port)));
        }
        if !is_allowed && forbidden.is_of_node(address) {
            return Err(AddressError::Node(address));
        }
        Ok(())
    }

    /// Checks the host of a URL if it is an address. The resolver checks the addresses of names, but the HTTP client
    /// never asks it for addresses.
    pub fn check_url(&self, url: &Url) -> Result<(), AddressError> {
        // The parser has already read forms such as `0x7f.1`, `0177.0.0.1` and `2130706433`.
        let address = match url.host() {
            Some(Host::Ipv4(address)) => IpAddr::V4(address),
            Some(Host::Ipv6(address)) => IpAddr::V6(address),
            Some(Host::Domain(_)) | None => return Ok(()),
        };
        self.check(address, url.port_or_known_default().unwrap_or_default())
    }

    /// Returns the addresses that may be reached. If there are none, returns the reason for the first one.
    pub fn reachable(
        &self,
        addresses: Vec<SocketAddr>,
        port: u16,
    ) -> Result<Vec<SocketAddr>, AddressError> {
        let mut first_error = None;
        let mut reachable = Vec::new();
        for address in addresses {
            match self.check(address.ip(), port) {
                Ok(()) => reachable.push(address),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        match first_error {
            Some(error) if reachable.is_empty() => Err(error),
            _ => Ok(reachable),
        }
    }
}

/// Returns the IPv4 address that an IPv6 address contains, because the packets go there. Returns other addresses
/// unchanged.
fn embedded(address: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = address else {
        return address;
    };
    let (high, low) = match v6.segments() {
        [0, 0, 0, 0, 0, 0, 0, 1] => return address,
        // Compatible (`::a.b.c.d`), mapped (`::ffff:a.b.c.d`) and translated (`::ffff:0:a.b.c.d`) addresses.
        [0, 0, 0, 0, 0, 0 | 0xffff, high, low] | [0, 0, 0, 0, 0xffff, 0, high, low] => (high, low),
        // NAT64.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] => (high, low),
        // 6to4.
        [0x2002, high, low, ..] => (high, low),
        _ => return address,
    };
    let [a, b] = high.to_be_bytes();
    let [c, d] = low.to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(a, b, c, d))
}
