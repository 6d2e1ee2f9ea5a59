//! Finds ports that stay free while nobody listens on them, such as before a node starts.
//!
//! A port from `bind` with port 0 does not: the system gives it to the next listener or outgoing connection. So these ports are
//! below the system's range. A UDP socket on the same number tells other test processes that the port is taken.

use std::{
    collections::VecDeque,
    net::{SocketAddr, TcpListener, UdpSocket},
    sync::{Mutex, PoisonError},
};

const LOWEST: u16 = 12_000;
const HIGHEST: u16 = 32_000;
/// Each reservation is an open file, and a long campaign would run out of them.
const RESERVED_MAX: usize = 256;

/// The latest ports of this process.
static RESERVED: Mutex<VecDeque<(u16, UdpSocket)>> = Mutex::new(VecDeque::new());

/// Returns an address of 127.0.0.1 on which nobody listens, and that no other test gets.
///
/// # Panics
/// If no port is free.
pub fn free_address() -> SocketAddr {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    // Processes begin at different ports, so that the last calls of an earlier test do not reach the next one.
    let offset = std::process::id().wrapping_mul(2_654_435_761) % u32::from(HIGHEST - LOWEST);
    let begin = reserved
        .back()
        .map_or(LOWEST + offset as u16, |(last, _)| last + 1);
    for port in (begin..HIGHEST).chain(LOWEST..begin) {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if let Ok(mark) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            reserved.push_back((port, mark));
            if reserved.len() > RESERVED_MAX {
                reserved.pop_front();
            }
            return address;
        }
    }
    panic!("no free port between {LOWEST} and {HIGHEST}")
}
