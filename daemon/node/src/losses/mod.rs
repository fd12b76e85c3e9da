//! Records the losses of acknowledged records, and reports those of the whole site.
//!
//! All shards share one [`Ledger`]. Shard 0 stores it in its journal, which needs no free space,
//! and copies it to the other nodes.
//!
//! Invariants        1. a deletion is recorded, and waits for [`flush`], before it happens.
//!                   2. a reader that finds records missing reports that too, so a deletion that
//!                      knew nothing of the reader is not overlooked.
//! Reading order     `deletion`, `store`, `metrics`. The rules are [`storage_policy::losses`].

mod deletion;
mod metrics;
mod store;

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use daemon_runtime::event_rate::WARNING_INTERVAL;
use daemon_runtime::lock::lock;
use kafka_lite::primitive::Uuid;
use storage_policy::losses::{
    Cause, Certainty, Ledger, Loss, LostFrom, Recipient, RecipientKind, Report,
};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use tracing::warn;

pub(crate) use self::deletion::{
    record_deleted_topics, record_interrupted_deletion, record_topic_deletion,
};
pub(crate) use self::store::{Signals, start};
pub use self::store::{flush, store_last_refusals};
use crate::controller::CONTROLLER_SHARD;
use crate::shard::Shard;

/// The loss list of a process.
#[derive(Debug, Default)]
pub struct Losses {
    state: Mutex<State>,
    /// Rises with each change; 0 while nothing was ever lost. It spares readers the mutex.
    generation: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    ledger: Ledger,
    /// The node's total uptime when the process started.
    earlier_uptime_ms: i64,
    /// Each partition's latest deletions of one cause, for readers that register no position.
    deletions: BTreeMap<LogKey, (Range<i64>, Cause)>,
    /// Shard 0 has been notified of refusals, and has not committed them yet.
    has_new_refusals: bool,
    logged_at: BTreeMap<(RecipientKind, Cause), Duration>,
}

impl Losses {
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn select(&self, is_wanted: impl Fn(&Loss) -> bool) -> Vec<Loss> {
        match self.generation() {
            0 => Vec::new(),
            _ => lock(&self.state).ledger.select(is_wanted),
        }
    }

    fn of_reader(&self, kind: RecipientKind, name: &str, certainty: Certainty) -> Vec<Loss> {
        let mut own = self.select(|one| one.recipient.kind == kind && one.recipient.name == name);
        own.retain(|one| one.certainty == certainty);
        own
    }

    /// The offsets that one reader has certainly missed, in the whole site.
    pub fn count(&self, kind: RecipientKind, name: &str) -> u64 {
        sum(self.of_reader(kind, name, Certainty::Lost).iter())
    }
}

fn sum<'a>(losses: impl Iterator<Item = &'a Loss>) -> u64 {
    losses.map(|one| one.records).fold(0, u64::saturating_add)
}

fn running_ms(shard: &Shard) -> i64 {
    i64::try_from(shard.clock().now().as_millis()).unwrap_or(i64::MAX)
}

/// The shared state, and the node's total uptime in ms.
fn locked(shard: &Shard) -> (MutexGuard<'_, State>, i64) {
    let state = lock(&shard.process().losses.state);
    let uptime_ms = state.earlier_uptime_ms.saturating_add(running_ms(shard));
    (state, uptime_ms)
}

fn handle_changed(shard: &Rc<Shard>) {
    shard
        .process()
        .losses
        .generation
        .fetch_add(1, Ordering::AcqRel);
    shard.send(CONTROLLER_SHARD, |zero| {
        zero.state().loss_signals().handle_changed()
    });
}

fn handle_added(shard: &Rc<Shard>, added: &[Loss]) {
    let Some(loss) = added.first() else { return };
    handle_changed(shard);
    // The command that gave these records up has already reported them.
    if loss.is_cause_only() || loss.cause == Cause::Recovery {
        return;
    }
    let (now, class) = (shard.clock().now(), (loss.recipient.kind, loss.cause));
    let (mut state, _) = locked(shard);
    let is_due = state
        .logged_at
        .get(&class)
        .is_none_or(|at| now >= *at + WARNING_INTERVAL);
    if let Some(LostFrom { key, topic }) = loss.source.as_ref().filter(|_| is_due) {
        state.logged_at.insert(class, now);
        drop(state);
        warn!(
            %topic, partition = key.partition, first_offset = loss.offsets.start,
            records = loss.records, reader = %loss.recipient, cause = loss.cause.name(),
            certainty = loss.certainty.name(), "data loss; `sluice losses` lists all lost records"
        );
    }
}

/// Adds what is not listed yet. It is stored in the background; [`flush`] waits for that.
pub fn record(shard: &Rc<Shard>, loss: Loss) {
    let wall_ms = shard.wall_clock_ms();
    let (mut state, uptime_ms) = locked(shard);
    let added = state.ledger.record(loss, wall_ms, uptime_ms);
    drop(state);
    handle_added(shard, &added);
}

/// Counts a message of an MQTT user or an incoming bridge that was acknowledged and not stored.
pub fn count_refusal(shard: &Shard, sender: Recipient, cause: Cause) {
    let (losses, wall_ms) = (&shard.process().losses, shard.wall_clock_ms());
    let mut state = lock(&losses.state);
    state.ledger.count_refusal(sender, cause, wall_ms);
    let is_first = !std::mem::replace(&mut state.has_new_refusals, true);
    drop(state);
    if is_first {
        losses.generation.fetch_add(1, Ordering::AcqRel);
        let notify = |zero: &Rc<Shard>| zero.state().loss_signals().handle_refusal();
        shard.post(CONTROLLER_SHARD, Box::new(notify));
    }
}

/// As [`record`], for offsets that a reader has found missing. An unknown cause is looked up.
pub fn record_skip(shard: &Rc<Shard>, mut loss: Loss) {
    if loss.offsets.is_empty() {
        return;
    }
    let wall_ms = shard.wall_clock_ms();
    let (mut state, uptime_ms) = locked(shard);
    if let Some((deleted, cause)) = loss.key().and_then(|key| state.deletions.get(&key))
        && loss.cause == Cause::Unknown
        && deleted.contains(&(loss.offsets.end - 1))
    {
        loss.cause = *cause;
    }
    let added = state.ledger.record_skip(loss, wall_ms, uptime_ms);
    drop(state);
    handle_added(shard, &added);
}

/// Takes offsets off the list that have arrived after all, as a batch that was under way does.
pub fn record_delivery(
    shard: &Rc<Shard>,
    key: LogKey,
    recipient: &Recipient,
    offsets: &Range<i64>,
) {
    let was_listed = shard.process().losses.generation() > 0
        && locked(shard).0.ledger.withdraw(key, recipient, offsets);
    if was_listed {
        handle_changed(shard);
    }
}

/// Lists the offsets of a read that a redaction has rejected, which ascend. Takes its other offsets
/// off the list, if an earlier read has rejected them.
pub fn record_rejections(
    shard: &Rc<Shard>,
    (source, reader): (LostFrom, Recipient),
    read_offsets: Range<i64>,
    rejected_offsets: &[i64],
) {
    let loss = |offsets| Loss::new(source.clone(), reader.clone(), offsets, Cause::Rejected);
    let was_listed = shard.process().losses.generation() > 0
        && (locked(shard).0.ledger).revoke_except(&loss(read_offsets), rejected_offsets);
    if was_listed {
        handle_changed(shard);
    }
    for run in rejected_offsets.chunk_by(|offset, next| offset + 1 == *next) {
        if let Some((first, last)) = run.first().zip(run.last()) {
            record(shard, loss(*first..last + 1));
        }
    }
}

/// The losses of the site.
pub fn report(shard: &Shard) -> Report {
    if shard.process().losses.generation() == 0 {
        return Report::default();
    }
    let (state, uptime_ms) = locked(shard);
    Report::new(&state.ledger, uptime_ms)
}

/// This shard's part of [`Losses::count`], for figures that are summed over shards and nodes.
pub fn shard_count(shard: &Shard, kind: RecipientKind, name: &str) -> u64 {
    let (of_led, of_deleted) = shard_counts(shard, kind, name, Certainty::Lost);
    of_led.saturating_add(of_deleted)
}

/// The two terms of [`shard_count`]: the partitions that the shard leads, and, on the controller's
/// leader, deleted topics and summaries.
pub fn shard_counts(
    shard: &Shard,
    kind: RecipientKind,
    name: &str,
    certainty: Certainty,
) -> (u64, u64) {
    let losses = shard.process().losses.of_reader(kind, name, certainty);
    let catalog = shard.catalog();
    let is_led = |key: LogKey| {
        let partition = shard
            .state()
            .partitions()
            .get(Uuid(key.topic_id), key.partition);
        partition.is_some_and(|one| one.is_ready())
    };
    let is_controller = shard.controller().is_some_and(|one| one.is_leading());
    let is_deleted = |key: LogKey| catalog.topic_by_id(&key.topic_id).is_none();
    (
        sum(losses.iter().filter(|one| one.key().is_some_and(is_led))),
        sum(losses
            .iter()
            .filter(|one| is_controller && one.key().is_none_or(is_deleted))),
    )
}
