//! Who has recently used more than a tenth of a thread, and which turns they need because of that.
//!
//! A debt is the time at which it is paid, as in the generic cell rate algorithm (ITU-T I.371).

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tidemill_types::TenantId;
use tokio::sync::Semaphore;

use super::Party;

/// It takes this many times its length to pay for processor time.
const PRICE: u32 = 10;
/// The debt that an account may have without consequences.
const ACCOUNT_CREDIT: Duration = Duration::from_millis(100);
/// The same for a tenant. Otherwise, each new account would have new credit.
const TENANT_CREDIT: Duration = Duration::from_secs(1);
/// Small debts add up to at most this, so a busy hour is soon forgotten.
const SUM_MAX: Duration = Duration::from_secs(3);

struct Debtor {
    paid_at: Instant,
    turns: Arc<Semaphore>,
}

impl Debtor {
    fn new(turns: usize, now: Instant) -> Self {
        Self {
            paid_at: now,
            turns: Arc::new(Semaphore::new(turns)),
        }
    }

    fn charge(&mut self, cost: Duration, now: Instant) {
        let sum = self.paid_at.max(now) + cost * PRICE;
        self.paid_at = self.paid_at.max(sum.min(now + SUM_MAX.max(cost * PRICE)));
    }

    fn beyond(&self, credit: Duration, now: Instant) -> Duration {
        self.paid_at.saturating_duration_since(now + credit)
    }
}

struct Tenant {
    /// Its turns are those of the accounts that are within their own credit, so that these do not wait for the others.
    whole: Debtor,
    turns_beyond_credit: Arc<Semaphore>,
    turn_count: usize,
    accounts: BTreeMap<Arc<str>, Debtor>,
}

impl Tenant {
    fn is_beyond_credit(&self, account: &str, now: Instant) -> bool {
        let account = self.accounts.get(account);
        account.is_some_and(|account| !account.beyond(ACCOUNT_CREDIT, now).is_zero())
    }

    fn account(&mut self, name: &Arc<str>, now: Instant) -> &mut Debtor {
        if !self.accounts.contains_key(name) {
            self.accounts
                .retain(|_, one| now < one.paid_at || Arc::strong_count(&one.turns) > 1);
        }
        let new = || Debtor::new(self.turn_count, now);
        self.accounts.entry(Arc::clone(name)).or_insert_with(new)
    }
}

/// Has an entry for each tenant that has ever been charged.
pub(super) struct Debts(BTreeMap<TenantId, Tenant>);

impl Debts {
    pub const NONE: Self = Self(BTreeMap::new());

    /// Adds processor time. Returns for how long the account needs turns, of which there are `turn_count`.
    pub fn charge(
        &mut self,
        (tenant, name): &Party,
        cost: Duration,
        turn_count: usize,
        now: Instant,
    ) -> Duration {
        let tenant = self.0.entry(*tenant).or_insert_with(|| Tenant {
            whole: Debtor::new(turn_count, now),
            turns_beyond_credit: Arc::new(Semaphore::new(turn_count)),
            turn_count,
            accounts: BTreeMap::new(),
        });
        // An account that already takes turns costs its colleagues nothing.
        if !tenant.is_beyond_credit(name, now) {
            tenant.whole.charge(cost, now);
        }
        let of_tenant = tenant.whole.beyond(TENANT_CREDIT, now);
        let account = tenant.account(name, now);
        account.charge(cost, now);
        account.beyond(ACCOUNT_CREDIT, now).max(of_tenant)
    }

    /// Returns the turns of an account, if it needs one.
    pub fn turns_of_account(
        &mut self,
        (tenant, name): &Party,
        now: Instant,
    ) -> Option<Arc<Semaphore>> {
        let tenant = self.0.get_mut(tenant)?;
        let needs_turn = tenant.is_beyond_credit(name, now)
            || !tenant.whole.beyond(TENANT_CREDIT, now).is_zero();
        needs_turn.then(|| Arc::clone(&tenant.account(name, now).turns))
    }

    /// Returns the turns that an account needs after one of its own.
    pub fn turns_of_tenant(&self, (tenant, name): &Party, now: Instant) -> Arc<Semaphore> {
        let tenant = &self.0[tenant];
        Arc::clone(match tenant.is_beyond_credit(name, now) {
            true => &tenant.turns_beyond_credit,
            false => &tenant.whole.turns,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Duration = Duration::from_millis(4);

    fn party(tenant: u32, account: u32) -> Party {
        (TenantId(tenant), account.to_string().into())
    }

    #[test]
    fn small_costs_add_up_for_their_account_only() {
        let (mut debts, now, eve) = (Debts::NONE, Instant::now(), party(1, 0));
        let free = (0..3_600).filter(|_| debts.charge(&eve, SMALL, 1, now).is_zero());
        assert_eq!(free.count(), 2);
        assert!(debts.turns_of_account(&eve, now).is_some());
        assert!(debts.turns_of_account(&party(1, 1), now).is_none());
        assert!(debts.turns_of_account(&eve, now + SUM_MAX).is_none());
    }

    #[test]
    fn new_accounts_have_no_new_credit() {
        let (mut debts, now) = (Debts::NONE, Instant::now());
        for account in 0..10 {
            debts.charge(&party(1, account), SMALL * 3, 1, now);
        }
        assert!(debts.turns_of_account(&party(1, 10), now).is_some());
        assert!(debts.turns_of_account(&party(2, 0), now).is_none());
        let [first, second, new] =
            [0, 1, 10].map(|account| debts.turns_of_tenant(&party(1, account), now));
        assert!(Arc::ptr_eq(&first, &second) && !Arc::ptr_eq(&first, &new));
    }
}
