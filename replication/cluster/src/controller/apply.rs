//! From the controller's log to the catalog.
//!
//! Invariants        1. only committed commands are applied, batch by batch, in log order.
//!                   2. a member stores how far the log is committed before it acts on it, so that
//!                      its next start needs no quorum and knows the topics of its logs.

use std::time::Duration;

use kafka_lite::catalog::{Applied, Command};
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use replication::planted;
use storage::{AppendError, ReadError, join_parts};
use storage_segments::disk::Clock;

use super::{CatalogLog, ControllerNode};
use crate::host::Host;

/// Bytes that are read at a time.
pub(super) const READ_BYTES: usize = 256 * 1024;

/// Attempts to read the log before the node gives up. One may fail because a copy from the leader
/// replaces the segments.
const READ_ATTEMPTS: u32 = 3;
const READ_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why the catalog cannot be built. A log that cannot be read must not be guessed.
#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    /// The read has failed.
    #[error("failed to read the controller log at offset {0}: {1}")]
    Unreadable(i64, ReadError),
    /// A batch or a command does not decode.
    #[error("controller log is corrupt after offset {0}: {1}")]
    Corrupt(i64, String),
    /// The log has no record at a committed offset.
    #[error("controller log is corrupt: records are missing at offset {0}")]
    Missing(i64),
}

/// The commands of one batch.
struct Change {
    commands: Vec<Command>,
    next_offset: i64,
}

impl<H: Host> CatalogLog<H> {
    /// Builds the catalog from the log, which is known to be committed up to `stored_end`. Only a
    /// corrupt log makes it wait for another node.
    ///
    /// # Errors
    /// The node must not start.
    pub async fn replay(
        &self,
        stored_end: i64,
        mut handle_applied: impl FnMut(&[Applied]),
    ) -> Result<(), ReadFailure> {
        self.wait_for_repair().await;
        let log = self.replica.log();
        // The last committed entries may have been applied here before they were flushed here.
        let mut end = log.log_end_offset();
        if !planted!(ControllerReplaysUncommitted) {
            end = end.min(stored_end).max(self.replica.high_watermark());
        }
        self.applied.set(log.log_start_offset());
        while self.applied.get() < end {
            for change in self.read(end).await? {
                handle_applied(&self.apply_to_catalog(&change.commands));
                self.applied.set(change.next_offset);
            }
        }
        Ok(())
    }

    /// Applies what the group commits, until the log cannot be read. Only in a cluster.
    pub async fn follow(&self, node: &impl ControllerNode) -> ReadFailure {
        let mut failures = 0;
        loop {
            let has_more = || self.replica.high_watermark() > self.applied.get();
            self.replica.until(has_more).await;
            let end = self.replica.high_watermark();
            match self.read(end).await {
                Ok(changes) => {
                    failures = 0;
                    node.store_committed(end).await;
                    for change in changes {
                        self.apply(node, &change.commands, change.next_offset).await;
                    }
                }
                Err(failure) if failures + 1 == READ_ATTEMPTS => return failure,
                Err(_) => {
                    failures += 1;
                    self.clock.sleep(READ_RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Applies the next committed change, which ends at `next_offset`. A single node calls this
    /// for each change that it has appended, instead of [`Self::follow`].
    pub async fn apply(&self, node: &impl ControllerNode, commands: &[Command], next_offset: i64) {
        node.handle_applied(self.apply_to_catalog(commands)).await;
        self.applied.set(next_offset);
        self.applied_at.set(self.clock.now());
        self.applied_changed.notify();
    }

    fn apply_to_catalog(&self, commands: &[Command]) -> Vec<Applied> {
        let mut catalog = self.catalog.borrow_mut();
        commands.iter().map(|one| catalog.apply(one)).collect()
    }

    /// Waits until the node has acted on the log up to `offset`; `false` after `timeout`.
    pub(super) async fn wait_until_applied(&self, offset: i64, timeout: Duration) -> bool {
        let is_applied = || self.applied.get() >= offset;
        self.applied_changed
            .until_timeout(&self.clock, timeout, is_applied)
            .await
    }

    /// Waits until a corrupt log is replaced by the leader's; returns whether it was corrupt.
    async fn wait_for_repair(&self) -> bool {
        let replica = &self.replica;
        let is_halted = matches!(replica.failure(), Some(AppendError::Halted(_)));
        if !is_halted || !replica.log().is_repairable() {
            return false;
        }
        tracing::warn!("the controller's log is corrupt; waiting for a copy from another node");
        replica.until(|| !replica.awaits_repair()).await;
        replica.failure().is_none()
    }

    /// Reads at least one change after those that are applied and below `end`.
    async fn read(&self, end: i64) -> Result<Vec<Change>, ReadFailure> {
        let (offset, log) = (self.applied.get(), self.replica.log());
        let mut pieces = log.read(offset, end, READ_BYTES, true).await;
        while pieces.is_err() && self.wait_for_repair().await {
            pieces = log.read(offset, end, READ_BYTES, true).await;
        }
        let pieces = pieces.map_err(|error| ReadFailure::Unreadable(offset, error))?;
        let mut changes = Vec::new();
        for piece in &join_parts(pieces) {
            decode(piece, &mut changes)
                .map_err(|reason| ReadFailure::Corrupt(offset, reason.to_string()))?;
        }
        if changes.last().is_none_or(|last| last.next_offset <= offset) {
            return Err(ReadFailure::Missing(offset));
        }
        Ok(changes)
    }
}

/// Adds the changes of whole batches.
fn decode(mut bytes: &[u8], changes: &mut Vec<Change>) -> Result<(), Box<dyn std::error::Error>> {
    while let Some((view, rest)) = BatchView::split_first(bytes)? {
        bytes = rest;
        view.check_crc()?;
        if view.header().is_placeholder() {
            return Err("a change of the catalog is lost".into());
        }
        let (mut commands, mut scratch) = (Vec::new(), Vec::new());
        for record in view.records(&DecompressLimits::default(), &mut scratch)? {
            let value = record?.value.ok_or("command record without a value")?;
            commands.push(Command::decode(value)?);
        }
        changes.push(Change {
            commands,
            next_offset: view.header().next_offset(),
        });
    }
    Ok(())
}
