//! A partition whose batches are applied at once, to rows in memory.

use bytes::Bytes;
use tidemill_core::{
    DecideError, Decider as _, Partition, Rejection, Rows as _,
    command::{PartitionCommand, PartitionEffect, PartitionReply},
    memory::MemoryRows,
    partition::PartitionConfig,
};
use tidemill_rows::{Batch, Epoch, Stored};
use tidemill_types::{PartitionId, Timestamp, limits::FLOW_TEST_MS_MAX};

use crate::Difference;

pub(crate) const HOME: PartitionId = PartitionId(1);

pub(crate) struct Engine {
    partition: Partition,
    rows: MemoryRows,
    seq: u64,
    /// The virtual time.
    pub now: Timestamp,
    /// The effects of the applied batches that nobody has taken yet.
    pub effects: Vec<PartitionEffect>,
}

impl Engine {
    pub fn new(now: Timestamp) -> Result<Self, Difference> {
        let config = PartitionConfig {
            // The test reads all executions when the last one has ended.
            retention_ms: 2 * FLOW_TEST_MS_MAX,
            ..PartitionConfig::default()
        };
        let rows = MemoryRows::default();
        Ok(Self {
            partition: Partition::recover(config, HOME, now, &rows).map_err(bug)?,
            rows,
            seq: 0,
            now,
            effects: Vec::new(),
        })
    }

    /// Carries out a command that the partition may reject.
    pub fn ask(
        &mut self,
        command: PartitionCommand,
    ) -> Result<Result<PartitionReply, Rejection>, Difference> {
        let reply = match self.partition.handle(command, self.now, &self.rows) {
            Ok(reply) => Ok(reply),
            Err(DecideError::Rejected(rejection)) => Err(rejection),
            Err(DecideError::Damaged(damage)) => return Err(bug(damage)),
        };
        self.commit()?;
        Ok(reply)
    }

    /// Carries out a command that the partition has no reason to reject.
    pub fn send(&mut self, command: PartitionCommand) -> Result<PartitionReply, Difference> {
        self.ask(command)?.map_err(bug)
    }

    pub fn next_due(&mut self) -> Result<Option<Timestamp>, Difference> {
        self.partition.find_next_timer(&self.rows).map_err(bug)?;
        Ok(self.partition.next_due())
    }

    /// Does the work that is due.
    pub fn tick(&mut self) -> Result<(), Difference> {
        self.partition.tick(self.now, &self.rows).map_err(bug)?;
        self.commit()
    }

    fn commit(&mut self) -> Result<(), Difference> {
        if self.partition.has_batch() {
            self.seq += 1;
            let batch = self.partition.take_batch(Epoch::default(), self.seq);
            let batch = Batch::decode(batch.map_err(bug)?.into_bytes()).map_err(bug)?;
            self.rows.apply(&batch.mutations);
            self.partition.applied(self.seq);
        }
        self.effects.extend(self.partition.take_effects());
        Ok(())
    }

    /// Returns a row that must exist.
    pub fn row<T: Stored>(&self, key: &[u8]) -> Result<T, Difference> {
        let bytes: Option<Bytes> = self.rows.get(key).map_err(bug)?;
        T::from_bytes(bytes.ok_or_else(|| bug("a row is missing"))?).map_err(bug)
    }
}

/// Describes a failure for which neither the flow nor the test is to blame.
pub(crate) fn bug(reason: impl ToString) -> Difference {
    let actual = format!(
        "a bug in Tidemill, please report it: {}",
        reason.to_string()
    );
    Difference::new("engine", "no failure", actual)
}
