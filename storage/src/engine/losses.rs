//! The shard's record of damage: the offsets that each log has lost, and the files it has restored.
//!
//! A new loss also waits in a cursor of its own until the site's [list](storage_policy::losses) has
//! it.
//!
//! Layout            cursors of the shard; docs/formats/lost-offsets.md

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::serialize::append_postcard;
use storage_policy::losses::{Cause, Certainty, Loss, LostFrom, Recipient};
use storage_segments::disk::{Clock, Disk};
use storage_segments::error::Corrupt;
use storage_segments::log_key::LogKey;

use crate::engine::{Engine, EngineState};
use crate::loss_list::LossList;
use crate::partition::PartitionLog;
use crate::partition::state::Log;

/// The start of the name of each log's cursor.
pub(super) const PREFIX: &[u8] = b"lost/";

/// The start of the names of the losses that the site's list lacks.
const UNLISTED_PREFIX: &[u8] = b"unlisted/";

/// What one log has lost to damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLosses {
    /// Topic name.
    pub topic: Rc<str>,
    /// Partition number.
    pub partition: i32,
    /// Number of lost offsets. Those skipped as a precaution count as their estimated records.
    pub count: u64,
    /// Ranges that include them all, ascending.
    pub ranges: Vec<Range<i64>>,
    /// Uptime since the latest loss, over all starts.
    pub age: Duration,
}

fn name_of(key: LogKey) -> Vec<u8> {
    [PREFIX, &key.topic_id, &key.partition.to_be_bytes()].concat()
}

fn unlisted_name(loss: &Loss) -> Vec<u8> {
    append_postcard(UNLISTED_PREFIX.to_vec(), loss)
}

fn key_of(name: &[u8]) -> Option<LogKey> {
    let (topic_id, partition) = name.strip_prefix(PREFIX)?.split_first_chunk()?;
    Some(LogKey {
        topic_id: *topic_id,
        partition: i32::from_be_bytes(partition.try_into().ok()?),
    })
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    pub(crate) fn loss_list(&self, key: LogKey) -> LossList {
        let cursors = self.cursors.borrow();
        LossList::decode(cursors.get(&name_of(key)).map_or(&[], Vec::as_slice))
    }

    /// Adds offsets to the log's list, which the next journal commit stores. `estimate` is the
    /// number of records in offsets that are only skipped as a precaution.
    pub(crate) fn record_loss(
        &self,
        log: &Log<D>,
        offsets: Range<i64>,
        estimate: Option<u64>,
        damage: &Corrupt,
    ) {
        let certainty = estimate.map_or(Certainty::Lost, |_| Certainty::Possible);
        let mut list = self.loss_list(log.key);
        let count_max = list.count.saturating_add(estimate.unwrap_or(u64::MAX));
        if list.add(offsets.clone(), self.producer_now_ms()) {
            list.count = list.count.min(count_max);
            tracing::error!(
                topic = %log.name, partition = log.key.partition,
                first_offset = offsets.start, last_offset = offsets.end - 1, %damage,
                certainty = certainty.name(),
                "records are lost; the log continues without them"
            );
            let source = LostFrom {
                key: log.key,
                topic: log.name.to_string(),
            };
            let mut loss = Loss::new(source, Recipient::all(), offsets, Cause::Damage);
            loss.records = loss.records.min(estimate.unwrap_or(u64::MAX));
            self.add_unlisted_loss(&loss.with_certainty(certainty));
            self.queue_cursor(&name_of(log.key), &list.encode());
        }
    }

    fn add_unlisted_loss(&self, loss: &Loss) {
        self.queue_cursor(&unlisted_name(loss), &[1]);
        self.damage.unlisted.notify();
    }

    pub(crate) fn record_repair(&self, damage: &Corrupt) {
        tracing::warn!(%damage, "recovered from a damaged file; no record is lost");
        self.damage.repairs.update(|count| count + 1);
    }

    pub(crate) fn clear_losses(&self, key: LogKey) {
        if !self.loss_list(key).ranges.is_empty() {
            self.queue_cursor(&name_of(key), &[]);
        }
    }

    /// Drops the lists of logs that are deleted, or that belong to another shard now.
    pub(super) fn prune_losses(&self) {
        let slots = self.slots.borrow();
        let mut cursors = self.cursors.borrow_mut();
        cursors.retain(|name, _| key_of(name).is_none_or(|key| slots.contains_key(&key)));
    }
}

impl<D: Disk, C: Clock> Engine<D, C> {
    /// The logs that have lost records.
    pub fn losses(&self) -> Vec<LogLosses> {
        let (cursors, now_ms) = (self.shared.cursors.borrow(), self.shared.producer_now_ms());
        let losses = cursors.iter().filter_map(|(name, value)| {
            let (log, list) = (self.log(key_of(name)?)?.log, LossList::decode(value));
            let age_ms = u64::try_from(now_ms.saturating_sub(list.latest_ms));
            Some(LogLosses {
                topic: Rc::clone(&log.name),
                partition: log.key.partition,
                count: list.count,
                ranges: list.ranges,
                age: Duration::from_millis(age_ms.unwrap_or(0)),
            })
        });
        losses.collect()
    }

    /// The losses that [`Self::handle_losses_listed`] has not been called for, once there are any.
    pub async fn wait_for_unlisted_losses(&self) -> Vec<Loss> {
        let decode =
            |name: &Vec<u8>| postcard::from_bytes(name.strip_prefix(UNLISTED_PREFIX)?).ok();
        loop {
            let losses: Vec<Loss> = self
                .shared
                .cursors
                .borrow()
                .keys()
                .filter_map(decode)
                .collect();
            if !losses.is_empty() {
                return losses;
            }
            self.shared.damage.unlisted.wait().await;
        }
    }

    /// Stores a loss that [`Self::wait_for_unlisted_losses`] returns, also in a later run.
    pub fn add_unlisted_loss(&self, loss: &Loss) {
        self.shared.add_unlisted_loss(loss);
    }

    /// The site's list has stored these losses.
    pub fn handle_losses_listed(&self, losses: &[Loss]) {
        for name in losses.iter().map(unlisted_name) {
            self.shared.queue_cursor(&name, &[]);
        }
    }

    /// The shard's uptime over all starts.
    pub fn total_uptime_ms(&self) -> i64 {
        self.shared.producer_now_ms()
    }

    /// Counts and logs a damaged file that has cost no record.
    pub fn record_repair(&self, damage: &Corrupt) {
        self.shared.record_repair(damage);
    }

    /// Damaged files since the start that have cost no record.
    pub fn repair_count(&self) -> u64 {
        self.shared.damage.repairs.get()
    }
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// Ranges that include all offsets that this log has lost to damage, ascending.
    pub fn lost_ranges(&self) -> Vec<Range<i64>> {
        self.shared.loss_list(self.log.key).ranges
    }

    /// Adds to [`Self::lost_ranges`], and logs what is new. The next journal commit stores it.
    pub fn record_loss(&self, offsets: Range<i64>, damage: &Corrupt) {
        self.shared.record_loss(&self.log, offsets, None, damage);
    }
}
