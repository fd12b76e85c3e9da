//! From the controller's log to the catalog and to every shard.
//!
//! Invariants        1. only committed commands are applied, batch by batch, in log order.
//!                   2. a member stores how far the log is committed before any shard acts on it,
//!                      so that its next start needs no quorum and knows the topics of its logs.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::control::MembershipRefusal;
use kafka_lite::catalog::{Applied, Command};
use kafka_lite::record_batch::{BatchView, DecompressLimits};
use runtime::promise::promise;
use storage::{AppendError, join_parts};
use tracing::{info, warn};

use super::Controller;
use crate::limits::CONTROLLER_READ_BYTES;
use crate::partition::ReadSignal;
use crate::shard::Shard;

/// Attempts to read the log before the process ends. One may fail because a copy from the leader
/// replaces the segments.
const READ_ATTEMPTS: u32 = 3;
const READ_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The commands of one batch: one change.
pub(super) struct Change {
    pub(super) commands: Vec<Command>,
    pub(super) next_offset: i64,
}

impl Controller {
    /// Builds the catalog from the log, before any shard has one. The log is known to be committed
    /// up to `stored_end`.
    pub(super) async fn replay(&self, stored_end: i64) -> Result<(), String> {
        self.wait_for_repair().await;
        // The last committed entries may have been applied here before they were flushed here.
        let end = stored_end.min(self.partition.log().log_end_offset());
        let end = end.max(self.partition.high_watermark());
        self.applied.set(self.partition.log().log_start_offset());
        while self.applied.get() < end {
            for change in self.read(end).await? {
                self.apply_to_catalog(&change.commands);
                self.applied.set(change.next_offset);
            }
        }
        let view = self.snapshot();
        info!(
            topics = view.topics_count(),
            partitions = view.partitions_count(),
            "catalog loaded"
        );
        Ok(())
    }

    /// Applies what the group commits, for ever. Only in a cluster.
    pub(super) async fn follow(self: Rc<Self>, shard: Rc<Shard>) {
        let mut failures = 0;
        while !shard.is_stopping() || failures == 0 {
            let end = self.partition.high_watermark();
            if self.applied.get() >= end {
                let signal = ReadSignal::new();
                self.partition.watch(&signal);
                signal.raised().await;
                continue;
            }
            match self.read(end).await {
                Ok(changes) => {
                    failures = 0;
                    self.store_progress(&shard, |progress| {
                        progress.controller_offset = progress.controller_offset.max(end);
                    })
                    .await;
                    for change in changes {
                        self.apply_everywhere(&shard, &change).await;
                    }
                }
                Err(reason) => {
                    failures += 1;
                    if failures == READ_ATTEMPTS {
                        shard.process().failure.note(reason);
                        return;
                    }
                    monoio::time::sleep(READ_RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Waits until a corrupt log is replaced by the leader's; returns whether it was corrupt.
    async fn wait_for_repair(&self) -> bool {
        let is_halted = matches!(self.partition.failure(), Some(AppendError::Halted(_)));
        if !is_halted || !self.partition.log().is_repairable() {
            return false;
        }
        warn!("the controller's log is corrupt; waiting for a copy from another node");
        self.partition.wait_until_repaired().await;
        self.partition.failure().is_none()
    }

    /// Reads at least one change after those that are applied and below `end`.
    async fn read(&self, end: i64) -> Result<Vec<Change>, String> {
        let offset = self.applied.get();
        let log = self.partition.log();
        let mut pieces = log.read(offset, end, CONTROLLER_READ_BYTES, true).await;
        while pieces.is_err() && self.wait_for_repair().await {
            pieces = log.read(offset, end, CONTROLLER_READ_BYTES, true).await;
        }
        let pieces = pieces.map_err(|error| {
            format!("failed to read the controller log at offset {offset}: {error}")
        })?;
        let mut changes = Vec::new();
        for piece in &join_parts(pieces) {
            decode(piece, &mut changes).map_err(|reason| {
                format!("controller log is corrupt after offset {offset}: {reason}")
            })?;
        }
        if changes.last().is_none_or(|last| last.next_offset <= offset) {
            return Err(format!(
                "controller log is corrupt: records are missing at offset {offset}"
            ));
        }
        Ok(changes)
    }

    fn apply_to_catalog(&self, commands: &[Command]) -> Vec<Applied> {
        let apply = |command| {
            let applied = self.catalog.borrow_mut().apply(command);
            if let Applied::TopicDeleted(topic) = &applied {
                self.deleted.borrow_mut().insert(topic.topic_id);
            }
            if let Applied::ProducerIds { node_id, block } = &applied
                && *node_id == self.context.node_id
            {
                self.last_block.set(Some(block.clone()));
            }
            applied
        };
        commands.iter().map(apply).collect()
    }

    /// New partitions are open before any shard knows of them, and deleted ones close when none
    /// does any more.
    pub(super) async fn apply_everywhere(&self, shard: &Rc<Shard>, change: &Change) {
        let applied: Arc<[Applied]> = self.apply_to_catalog(&change.commands).into();
        self.set_members(shard);
        let snapshot = self.snapshot();
        if snapshot.is_removed(shard.node_id()) {
            let refusal = MembershipRefusal::Removed(shard.node_id());
            shard.process().failure.note(refusal.to_string());
        }
        let (created, deleted) = (Arc::clone(&applied), Arc::clone(&applied));
        let catalog = Arc::clone(&snapshot);
        on_every_shard(shard, async move |there| {
            there.state().open_created(there, &catalog, &created).await;
        })
        .await;
        on_every_shard(shard, async move |there| {
            let snapshot = Arc::clone(&snapshot);
            there
                .state()
                .handle_catalog(there, snapshot, &applied)
                .await;
        })
        .await;
        on_every_shard(shard, async move |there| {
            there.state().close_deleted(there, &deleted);
        })
        .await;
        self.applied.set(change.next_offset);
        self.applied_at.set(Instant::now());
        for waiter in self.apply_waiters.take() {
            waiter.fulfil(());
        }
    }

    /// Waits until every shard has applied the log up to `offset`; `false` at `deadline`.
    pub(super) async fn wait_until_applied(&self, offset: i64, deadline: Instant) -> bool {
        while self.applied.get() < offset {
            let (waiter, progress) = promise();
            self.apply_waiters.borrow_mut().push(waiter);
            let left = deadline.saturating_duration_since(Instant::now());
            if monoio::time::timeout(left, progress).await.is_err() {
                return false;
            }
        }
        true
    }
}

/// Adds the changes of whole batches.
fn decode(mut bytes: &[u8], changes: &mut Vec<Change>) -> Result<(), Box<dyn std::error::Error>> {
    while let Some((view, rest)) = BatchView::split_first(bytes)? {
        bytes = rest;
        view.check_crc()?;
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

/// Takes a step on all shards at once; returns when the last one has.
async fn on_every_shard<S>(shard: &Rc<Shard>, step: S)
where
    S: AsyncFn(&Rc<Shard>) + Clone + Send + 'static,
{
    let calls: Vec<_> = (0..shard.shard_count())
        .map(|target| {
            let step = step.clone();
            shard.call_with(target, move |there, answer| {
                let there = Rc::clone(there);
                drop(monoio::spawn(async move {
                    step(&there).await;
                    answer.send(&there, ());
                }));
            })
        })
        .collect();
    for call in calls {
        call.await;
    }
}
