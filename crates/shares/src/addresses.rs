//! Places that strangers share by their addresses.

use std::net::IpAddr;

use tidemill_types::address::{network, site};

use crate::{Share, Shares};

/// One of this many places belongs to the reserve.
const PLACES_PER_RESERVED: usize = 8;
/// Number of sites that can use the reserve at once, if it has that many places.
const SITES: usize = 128;

/// A number of places for callers of whom only the address is known. Clones share the same places.
///
/// Each party of [`Shares`] leaves a quarter of the free places, so seven can take all, and addresses are cheap. So some
/// places are a reserve, of which each site gets only a few.
#[derive(Clone)]
pub struct Addresses {
    common: Shares<IpAddr>,
    reserve: Shares<IpAddr>,
    reserved_per_site: usize,
}

impl Addresses {
    /// Creates a number of free places.
    #[must_use]
    pub fn new(places: usize) -> Self {
        let reserved = places / PLACES_PER_RESERVED;
        Self {
            common: Shares::new(places - reserved),
            reserve: Shares::new(reserved),
            reserved_per_site: (reserved / SITES).max(1),
        }
    }

    /// Takes one place if the caller may have one now.
    #[must_use]
    pub fn try_take(&self, address: IpAddr) -> Option<Share<IpAddr>> {
        let share = self.common.take_uncontended(&network(address), 1);
        share.or_else(|| {
            let site = site(address);
            let share = self.reserve.take_uncontended(&site, 1)?;
            let held = self.reserve.lock().party(&site).held;
            (held <= self.reserved_per_site).then_some(share)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    fn take_all(places: &Addresses, callers: impl Iterator<Item = IpAddr>) -> Vec<Share<IpAddr>> {
        let taken = callers.flat_map(|caller| from_fn(move || places.try_take(caller)));
        taken.collect()
    }

    #[test]
    fn hundred_sites_with_many_addresses_leave_places_for_others() {
        let places = Addresses::new(10_000);
        let sites = (0..100).flat_map(|site| (0..50).map(move |host| (site, host)));
        let callers =
            sites.map(|(site, host)| IpAddr::from([0x2001, 0xdb8, site, host, 0, 0, 0, 1]));
        let _held = take_all(&places, callers);
        let other = IpAddr::from([192, 0, 2, 1]);
        assert_eq!(take_all(&places, [other].into_iter()).len(), 9);
    }

    #[test]
    fn all_sites_together_get_no_more_than_all_places_and_return_them() {
        for count in [1, 7, 16, 1_024] {
            let places = Addresses::new(count);
            for _ in 0..2 {
                let callers = (0..=255).map(|site| IpAddr::from([10, 0, site, 1]));
                assert_eq!(take_all(&places, callers).len(), count);
            }
        }
    }
}
