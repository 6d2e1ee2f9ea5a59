//! Limits how many logins strangers begin on this node.

use std::{
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tidemill_shares::{Bucket, Rate, Rates};
use tidemill_types::{
    address::{network, site},
    limits::{LOGINS_BEGUN_PER_ADDRESS_MAX, PENDING_LOGIN_MS_MAX, PENDING_LOGINS_MAX},
};
use tokio::time::Instant;

/// The logins that one address begins at a node.
const PER_ADDRESS: Rate = Rate {
    burst: LOGINS_BEGUN_PER_ADDRESS_MAX as u32,
    every: Duration::from_secs(1),
};
/// The logins that all addresses together begin at a node. Each one is a write of the catalog.
const IN_ALL: Rate = Rate {
    burst: PENDING_LOGINS_MAX as u32,
    every: Duration::from_millis(PENDING_LOGIN_MS_MAX / PENDING_LOGINS_MAX as u64),
};
/// The further logins that each site can begin while others use up that rate.
const PER_SITE: Rate = Rate {
    burst: 3,
    every: Duration::from_secs(60),
};
/// Maximum number of addresses, and of sites, whose logins are counted.
const BEGINNERS_MAX: usize = 10_000;

pub(super) struct BegunLogins(Mutex<Begun>);

struct Begun {
    by_address: Rates<Option<IpAddr>>,
    by_site: Rates<Option<IpAddr>>,
    all: Bucket,
}

impl Default for BegunLogins {
    fn default() -> Self {
        Self(Mutex::new(Begun {
            by_address: Rates::new(BEGINNERS_MAX),
            by_site: Rates::new(BEGINNERS_MAX),
            all: Bucket::full(Instant::now()),
        }))
    }
}

impl BegunLogins {
    /// Counts a login. Fails if there were too many from this address, or from all addresses together and from this site.
    /// Returns the time until the next one is allowed.
    pub(super) fn admit(&self, address: Option<IpAddr>, now: Instant) -> Result<(), Duration> {
        let mut begun = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (address, site) = (address.map(network), address.map(site));
        let of_address = begun.by_address.wait(&address, PER_ADDRESS, now);
        let of_all = begun.all.wait(IN_ALL, now);
        let wait = of_address.max(of_all.min(begun.by_site.wait(&site, PER_SITE, now)));
        if !wait.is_zero() {
            return Err(wait);
        }
        begun.by_address.count(address, PER_ADDRESS, now);
        if of_all.is_zero() {
            begun.all = begun.all.count(IN_ALL, now);
        } else {
            begun.by_site.count(site, PER_SITE, now);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_can_begin_a_limited_number_of_logins() {
        let begun = BegunLogins::default();
        let now = Instant::now();
        let address = |last: u8| Some(IpAddr::from([10, 0, 0, last]));
        for _ in 0..LOGINS_BEGUN_PER_ADDRESS_MAX {
            assert!(begun.admit(address(1), now).is_ok());
        }
        assert_eq!(begun.admit(address(1), now), Err(PER_ADDRESS.every));
        assert!(begun.admit(address(2), now).is_ok());
        assert!(begun.admit(address(1), now + PER_ADDRESS.every).is_ok());
    }

    #[test]
    fn all_addresses_together_can_begin_a_limited_number_of_logins() {
        let begun = BegunLogins::default();
        let now = Instant::now();
        let flood = |number: usize| {
            let address = IpAddr::from([10, 0, (number % 24) as u8, (number / 24) as u8]);
            begun.admit(Some(address), now).is_ok()
        };
        let admitted = (0..PENDING_LOGINS_MAX * 5).filter(|number| flood(*number));
        let of_sites = 24 * PER_SITE.burst as usize;
        assert_eq!(admitted.count(), PENDING_LOGINS_MAX + of_sites);
        // A person somewhere else can still log in.
        let person = Some(IpAddr::from([192, 0, 2, 1]));
        assert!(begun.admit(person, now).is_ok());
    }
}
