//! Lets few steps at once work on results with many cells, or with many values in arrays or JSON.
//!
//! Such values need up to 400 bytes each, and converting them would stall an async thread. Any statement can return them,
//! because the server may be hostile. So the turn belongs to the whole attempt, and not to one of its statements.
//!
//! Long statements are read in turns too.

use std::sync::Arc;

use tidemill_connector::Fault;
use tidemill_shares::{Share, Shares};
use tidemill_types::{FlowId, sharing::Tier};
use tokio::{sync::OnceCell, task::spawn_blocking};

use crate::{dialect::Dialect, fault, session::Access, statement::Statement};

/// A result with more elements needs a turn.
pub const ELEMENTS: usize = 10_000;
/// A result with more cells needs a turn. Each one needs over 100 bytes, although its text may have only 6.
pub const CELLS: usize = 100_000;
const PLACES: usize = 6;
/// A longer statement needs a turn. Each parameter in many brackets takes microseconds to judge.
const SHORT_STATEMENT_BYTES: usize = 1024;
const READERS: usize = 3;

tokio::task_local!(static TURN: Arc<Turn>);

type Party = (Tier, FlowId);

/// Tenants share these places, and then their tiers.
pub struct Places {
    /// The flows of a tier share these too, because a slow database keeps a place until the timeout.
    results: Shares<Party>,
    /// Separate, because a result keeps its place while it waits for the database.
    statements: Shares<Tier>,
}

struct Turn {
    places: Shares<Party>,
    party: Party,
    place: OnceCell<Share<Party>>,
}

impl Default for Places {
    fn default() -> Self {
        Self {
            results: Shares::of_flows(PLACES),
            statements: Shares::of_tiers(READERS),
        }
    }
}

impl Places {
    /// Runs an attempt. It has a place from its first call of [`take_turn`] until it ends.
    pub async fn attempt<T>(&self, party: Party, attempt: impl Future<Output = T>) -> T {
        let turn = Turn {
            places: self.results.clone(),
            party,
            place: OnceCell::new(),
        };
        TURN.scope(Arc::new(turn), attempt).await
    }

    /// Reads a statement, and lets other tasks run.
    pub async fn read(
        &self,
        tier: Tier,
        sql: &str,
        dialect: Dialect,
        access: Access,
    ) -> Result<Statement, Fault> {
        if sql.len() <= SHORT_STATEMENT_BYTES {
            tokio::task::yield_now().await;
            return Statement::read(sql, dialect, access);
        }
        let sql = sql.to_owned();
        let read = self
            .statements
            .on_thread(tier, move || Statement::read(&sql, dialect, access));
        read.await
            .map_err(|_| Fault::field("sql", "cannot be read"))?
    }
}

/// Waits for the turn of the present attempt, if there is one.
pub async fn take_turn() {
    let turn = TURN.try_with(Arc::clone).ok();
    if let Some(turn) = &turn {
        turn.place
            .get_or_init(|| turn.places.take(turn.party))
            .await;
    }
}

/// Waits for the turn of the present attempt, and runs `work` on a thread of its own.
pub async fn convert<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    take_turn().await;
    let turn = TURN.try_with(Arc::clone).ok();
    let converted = spawn_blocking(move || {
        // The thread goes on after a timeout, so it keeps the place.
        let _turn = turn;
        work()
    });
    let crashed = |_| fault::protocol("a value cannot be converted");
    converted.await.map_err(crashed)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;
    use tidemill_types::TenantId;

    use super::*;
    use crate::{
        rows::{Cell, Rows},
        value::{Column, Decimals, Kind},
    };

    #[tokio::test]
    async fn long_statements_are_read_in_turns() {
        let places = Places::default();
        let [greedy, other] = [1, 2].map(|id| Tier::production(TenantId(id)));
        let long = format!("SELECT {}1", ":a,".repeat(SHORT_STATEMENT_BYTES));
        let read = |tier| places.read(tier, &long, Dialect::MySql, Access::Read);
        let taken: Vec<_> = std::iter::from_fn(|| places.statements.try_take(greedy)).collect();
        let mut waiting = Box::pin(read(greedy));
        assert!((&mut waiting).now_or_never().is_none());
        read(other).await.unwrap();
        drop(taken);
        waiting.await.unwrap();
    }

    fn party(tenant: u8, flow: u8) -> Party {
        (
            Tier::production(TenantId(tenant.into())),
            FlowId([flow; 16]),
        )
    }

    #[tokio::test]
    async fn result_with_many_cells_needs_a_turn() {
        const WIDTH: usize = 100;
        let (places, own) = (Places::default(), party(1, 0));
        let column = |index: usize| Column {
            name: index.to_string(),
            kind: Kind::Text,
            is_list: false,
        };
        let columns: Vec<Column> = (0..WIDTH).map(column).collect();
        let cells: Vec<Cell<'_>> = vec![None; WIDTH];
        let taken: Vec<_> = std::iter::from_fn(|| places.results.try_take(own)).collect();
        let mut rows = Rows::new(Decimals::Number, usize::MAX);
        for _ in 0..CELLS / WIDTH {
            let pushed = places.attempt(own, rows.push(&columns, &cells));
            pushed.now_or_never().unwrap().unwrap();
        }
        let mut waiting = Box::pin(places.attempt(own, rows.push(&columns, &cells)));
        assert!((&mut waiting).now_or_never().is_none());
        drop(taken);
        waiting.await.unwrap();
    }

    /// Checks that `other` gets a turn after each of `greedy` has begun an attempt whose server never sends the rest.
    async fn check_flood(greedy: impl Iterator<Item = Party>, other: Party) {
        let places = Places::default();
        let stalled = || async {
            convert(|| ()).await.unwrap();
            pending::<()>().await;
        };
        let attempts = greedy.map(|party| Box::pin(places.attempt(party, stalled())));
        let mut attempts: Vec<_> = attempts.collect();
        for attempt in &mut attempts {
            assert!(attempt.now_or_never().is_none());
        }
        assert!(places.results.try_take(party(1, 0)).is_none());
        assert!(places.results.try_take(other).is_some());
        assert_eq!(places.attempt(other, convert(|| 7)).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn tenant_with_many_large_results_leaves_turns_for_others() {
        check_flood((0..20).map(|flow| party(1, flow)), party(2, 0)).await;
    }

    #[tokio::test]
    async fn flow_with_many_large_results_leaves_turns_for_other_flows() {
        check_flood((0..20).map(|_| party(1, 0)), party(1, 1)).await;
    }
}
