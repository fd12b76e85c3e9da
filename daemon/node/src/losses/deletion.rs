//! A partition's side of the loss list: who loses what when records are deleted.

use std::ops::Range;
use std::rc::Rc;

use daemon_node_base::limits::{LOSS_ESTIMATE_DELAY, LOSS_POSITIONS_PAUSE, LOSS_POSITIONS_TIMEOUT};
use daemon_runtime::task;
use kafka_lite::catalog::{Applied, MQTT_SESSIONS_TOPIC, Topic};
use kafka_lite::primitive::Uuid;
use kafka_lite::producer::batch_headers;
use kafka_lite::record_batch::BatchHeader;
use storage::join_parts;
use storage_journal::options::OnCorruption;
use storage_policy::losses::{Cause, Certainty, Loss, LostFrom, Recipient, RecipientKind};
use storage_policy::readers::ReaderKind;
use storage_segments::log_key::LogKey;

use super::{flush, locked, record};
use crate::dead_letter::TOPIC_SUFFIX;
use crate::partition::Partition;
use crate::shard::Shard;

/// The name in the entry by which a leader shows that it has listed a deleted partition's backlogs.
const BY_LEADER: &str = "leader";

impl Partition {
    /// The certain loss of offsets of this partition.
    pub fn loss(&self, recipient: Recipient, offsets: Range<i64>, cause: Cause) -> Loss {
        let (key, topic) = (self.log().key(), self.topic().to_string());
        Loss::new(LostFrom { key, topic }, recipient, offsets, cause)
    }

    /// See [`record`], or [`super::record_skip`] for an unknown cause.
    pub fn record_loss(&self, recipient: Recipient, offsets: Range<i64>, cause: Cause) {
        let Some(shard) = self.shard().filter(|_| !offsets.is_empty()) else {
            return;
        };
        let loss = self.loss(recipient, offsets, cause);
        match cause == Cause::Unknown {
            true => super::record_skip(&shard, loss),
            false => record(&shard, loss),
        }
    }

    /// Lists offsets that the bucket has lost, except those that are listed as never uploaded.
    /// A lost object takes with it the knowledge of such gaps.
    pub fn record_lost_objects(&self, offsets: Range<i64>) {
        let Some(shard) = self.shard() else { return };
        let is_gap = |one: &Loss| {
            (one.recipient.kind, one.key()) == (RecipientKind::Upload, Some(self.log().key()))
                && one.certainty == Certainty::Lost
                && one.records == one.offsets.end.abs_diff(one.offsets.start)
        };
        let mut parts = vec![self.loss(Recipient::all(), offsets, Cause::ObjectLost)];
        for gap in shard.process().losses.select(is_gap) {
            let split = parts.into_iter().flat_map(|one| one.without(&gap.offsets));
            parts = split.collect();
        }
        for part in parts {
            record(&shard, part);
        }
    }

    /// See [`super::record_delivery`]. It takes no mutex for offsets above all losses.
    pub fn record_delivery(&self, recipient: &Recipient, offsets: Range<i64>) {
        let Some(shard) = self.shard() else { return };
        let (losses, key) = (&shard.process().losses, self.log().key());
        let generation = losses.generation();
        if self.lost_end.get().0 != generation {
            let listed = losses.select(|one| one.key() == Some(key));
            let end = listed.iter().map(|one| one.offsets.end).max();
            self.lost_end.set((generation, end.unwrap_or(0)));
        }
        if offsets.start < self.lost_end.get().1 {
            super::record_delivery(&shard, key, recipient, &offsets);
        }
    }

    /// Whether one entry with this cause has all these offsets.
    pub fn is_listed_as_lost(&self, offsets: Range<i64>, cause: Cause) -> bool {
        let has_all = |one: &Loss| {
            (one.cause, one.key()) == (cause, Some(self.log().key()))
                && one.records == one.offsets.end.abs_diff(one.offsets.start)
                && one.offsets.start <= offsets.start
                && offsets.end <= one.offsets.end
        };
        self.shard()
            .is_some_and(|shard| !shard.process().losses.select(has_all).is_empty())
    }

    /// Takes offsets off the list that the log had lost for `cause`, and has again.
    pub fn revoke_loss(&self, offsets: Range<i64>, cause: Cause) {
        self.revoke_loss_of(&Recipient::all(), offsets, cause);
    }

    /// The offsets that the log itself has lost.
    pub fn lost_offsets(&self) -> Vec<Range<i64>> {
        let is_own = |one: &Loss| {
            one.key() == Some(self.log().key()) && one.recipient.kind == RecipientKind::All
        };
        let listed = self
            .shard()
            .map(|shard| shard.process().losses.select(is_own));
        listed
            .into_iter()
            .flatten()
            .map(|one| one.offsets)
            .collect()
    }

    pub(crate) fn revoke_loss_of(&self, recipient: &Recipient, offsets: Range<i64>, cause: Cause) {
        let Some(shard) = self
            .shard()
            .filter(|one| one.process().losses.generation() > 0)
        else {
            return;
        };
        let was_listed =
            locked(&shard)
                .0
                .ledger
                .revoke((self.log().key(), recipient), cause, &offsets);
        if was_listed {
            super::handle_changed(&shard);
        }
    }

    /// To be called before `offsets` cease to be in either tier: durably records them for each
    /// reader that has not had them. It does nothing on a follower.
    pub(crate) async fn record_deletion(&self, offsets: Range<i64>, cause: Cause) {
        let offsets = offsets.start..offsets.end.min(self.high_watermark());
        let is_follower = self.replica().has_peers() && self.leadership().is_none();
        let Some(shard) = self.shard().filter(|_| !offsets.is_empty() && !is_follower) else {
            return;
        };
        self.remember_cause(&shard, &offsets, cause);
        let generation = shard.process().losses.generation();
        // A session may resume after a restart, or on another node.
        if shard.catalog().topic(MQTT_SESSIONS_TOPIC).is_some() {
            self.store_cause(offsets.clone(), cause);
        }
        let is_changed = shard.process().losses.generation() != generation;
        if is_changed
            || self.awaits_positions()
            || !self.losses_by(&shard, &offsets, cause).is_empty()
        {
            Box::pin(self.wait_for_positions()).await;
            Box::pin(self.record_with_timestamps(&shard, &offsets, cause)).await;
            Box::pin(flush(&shard)).await;
        }
    }

    /// As [`Self::record_deletion`], before the local start moves up to `offset`.
    #[inline(never)]
    pub fn record_local_deletion(&self, offset: i64, cause: Cause) -> impl Future<Output = ()> {
        task::boxed(async move {
            let uploaded_end = self.last_tiered_offset().map_or(0, |last| last + 1);
            let start = self.log().log_start_offset().max(self.first_offset());
            self.record_deletion(start.max(uploaded_end)..offset, cause)
                .await;
        })
    }

    fn store_cause(&self, offsets: Range<i64>, cause: Cause) {
        self.record_loss(Recipient::new(RecipientKind::Nobody, ""), offsets, cause);
    }

    fn remember_cause(&self, shard: &Shard, offsets: &Range<i64>, cause: Cause) {
        let (mut state, _) = locked(shard);
        let entry = state.deletions.entry(self.log().key());
        let (known, known_cause) = entry.or_insert_with(|| (offsets.clone(), cause));
        if offsets.end > known.end {
            let start = if *known_cause == cause {
                known.start
            } else {
                offsets.start
            };
            (*known, *known_cause) = (start..offsets.end, cause);
        }
    }

    /// A new leader takes a moment to load the positions of the readers. False after a timeout.
    async fn wait_for_positions(&self) -> bool {
        let loaded = async {
            while self.awaits_positions() {
                task::sleep(LOSS_POSITIONS_PAUSE).await;
            }
        };
        task::timeout(LOSS_POSITIONS_TIMEOUT, loaded).await.is_ok()
    }

    /// What the deletion of `offsets` would cost now.
    fn losses_by(&self, shard: &Shard, offsets: &Range<i64>, cause: Cause) -> Vec<Loss> {
        // These delete from the bucket too, so the upload has nothing to miss.
        let is_of_both_tiers =
            matches!(cause, Cause::Retention | Cause::Trim | Cause::TopicDeleted);
        let readers = self.readers().into_iter();
        let readers =
            readers.filter(|one| one.reader.kind != ReaderKind::Upload || !is_of_both_tiers);
        let positions =
            readers.map(|one| (Recipient::from(&one.reader), one.position, one.is_known));
        let letters = self.topic().ends_with(TOPIC_SUFFIX).then(|| {
            let retried = shard
                .services()
                .filter_map(|one| one.retried_end(self))
                .max();
            (
                Recipient::new(RecipientKind::DeadLetters, ""),
                retried.unwrap_or(0),
                true,
            )
        });
        let losses = positions
            .chain(letters)
            .map(|(recipient, position, is_known)| {
                let certainty = if is_known {
                    Certainty::Lost
                } else {
                    Certainty::Possible
                };
                let missed = offsets.start.max(position)..offsets.end;
                self.loss(recipient, missed, cause)
                    .with_certainty(certainty)
            });
        losses.filter(|one| !one.offsets.is_empty()).collect()
    }

    async fn record_with_timestamps(&self, shard: &Rc<Shard>, offsets: &Range<i64>, cause: Cause) {
        let mut timestamps = Vec::new();
        for loss in self.losses_by(shard, offsets, cause) {
            let first = self.header_at(shard, loss.offsets.start).await;
            let both = first.zip(self.header_at(shard, loss.offsets.end - 1).await);
            let both = both.map(|(first, last)| (first.base_timestamp, last.max_timestamp));
            timestamps.push((
                loss.recipient,
                both.filter(|(first, last)| *first.min(last) >= 0),
            ));
        }
        // Readers may have advanced during those reads.
        for mut loss in self.losses_by(shard, offsets, cause) {
            let read = timestamps
                .iter()
                .find(|(recipient, _)| *recipient == loss.recipient);
            loss.timestamps_ms = read.and_then(|(_, both)| *both);
            record(shard, loss);
        }
    }

    async fn header_at(&self, shard: &Shard, offset: i64) -> Option<BatchHeader> {
        // A trim past corruption must not halt the log by reading it.
        if shard.config().storage_on_corruption != OnCorruption::Continue {
            return None;
        }
        let pieces = join_parts(self.log().read(offset, offset + 1, 1, true).await.ok()?);
        batch_headers(&pieces).next()
    }

    /// All its offsets, unless another node leads it and so knows the readers' positions.
    fn offsets_to_account_for(&self, shard: &Shard) -> Range<i64> {
        let is_other = |node: i32| node != shard.node_id() && crate::peers::is_up(shard, node);
        let leader = self.replica().leader();
        match leader.is_some_and(|node| is_other(node.0.cast_signed()))
            || !self.has_led_or_followed()
        {
            true => 0..0,
            false => self.first_offset()..self.high_watermark(),
        }
    }

    /// False on a node that has just returned and catches up with the catalog.
    fn has_led_or_followed(&self) -> bool {
        !self.replica().has_peers() || self.had_leader.get()
    }
}

/// Records the backlogs of the topics that a change deletes, before the readers hear of it.
pub(crate) async fn record_deleted_topics(shard: &Rc<Shard>, applied: &[Applied]) {
    let generation = shard.process().losses.generation();
    // The catalog waits meanwhile, so one timeout is the most.
    let mut may_wait = true;
    let mut estimates = Vec::new();
    for change in applied {
        let Applied::TopicDeleted(topic) = change else {
            continue;
        };
        record_offline_partitions(shard, topic);
        let (partitions, indexes) = (
            shard.state().partitions(),
            (0..).take(topic.partitions.len()),
        );
        for partition in indexes.filter_map(|index| partitions.get(Uuid(topic.topic_id), index)) {
            shard.yield_if_due().await;
            let offsets = partition.offsets_to_account_for(shard);
            if may_wait && partition.is_ready() && !offsets.is_empty() {
                may_wait = partition.wait_for_positions().await;
            }
            let is_leader = partition.is_ready() || !partition.replica().has_peers();
            if is_leader {
                partition.remember_cause(shard, &offsets, Cause::TopicDeleted);
                partition
                    .record_with_timestamps(shard, &offsets, Cause::TopicDeleted)
                    .await;
            } else {
                estimates.extend(partition.losses_by(shard, &offsets, Cause::TopicDeleted));
            }
            if !partition.readers().is_empty() {
                // It shows `record_interrupted_deletion` that the backlogs are accounted for.
                let stored = partition.first_offset()..partition.log().log_end_offset();
                let nobody = Recipient::new(
                    RecipientKind::Nobody,
                    if is_leader { BY_LEADER } else { "" },
                );
                partition.record_loss(nobody, stored, Cause::TopicDeleted);
            }
        }
    }
    if !estimates.is_empty() {
        task::spawn(record_estimates(Rc::clone(shard), estimates));
    }
    if shard.process().losses.generation() != generation {
        flush(shard).await;
    }
}

/// A replica without a leader may only have been cut off, while a leader has listed exact backlogs.
async fn record_estimates(shard: Rc<Shard>, estimates: Vec<Loss>) {
    task::sleep(LOSS_ESTIMATE_DELAY).await;
    let by_leader = Recipient::new(RecipientKind::Nobody, BY_LEADER);
    for loss in estimates {
        let is_listed = locked(&shard).0.ledger.has_entry(loss.key(), &by_leader);
        if !is_listed {
            record(&shard, loss);
        }
    }
}

/// The controller's leader accounts for the partitions of which no replica is up.
fn record_offline_partitions(shard: &Rc<Shard>, topic: &Topic) {
    if !shard.is_clustered() || !shard.controller().is_some_and(|one| one.is_leading()) {
        return;
    }
    let is_up = |node: i32| node == shard.node_id() || crate::peers::is_up(shard, node);
    let all = (0..).zip(topic.partitions.iter());
    for (partition, _) in all.filter(|(_, one)| !one.replicas.iter().any(|at| is_up(at.node_id))) {
        let key = LogKey {
            topic_id: topic.topic_id,
            partition,
        };
        record_for_selected(
            shard,
            &LostFrom {
                key,
                topic: topic.name.to_string(),
            },
            &(0..0),
        );
    }
}

/// Lists offsets of a deleted partition as possibly lost to each reader that the settings give it.
fn record_for_selected(shard: &Rc<Shard>, source: &LostFrom, offsets: &Range<i64>) {
    for selection in
        crate::readers::stores(shard).flat_map(|one| one.selected(shard, &source.topic))
    {
        let recipient = (&selection.reader).into();
        let loss = Loss::new(
            source.clone(),
            recipient,
            offsets.clone(),
            Cause::TopicDeleted,
        );
        record(shard, loss.with_certainty(Certainty::Possible));
    }
}

/// Records what was appended since [`record_deleted_topics`], as the partition closes.
pub(crate) fn record_topic_deletion(shard: &Rc<Shard>, partition: &Partition) {
    let mut offsets = partition.offsets_to_account_for(shard);
    // An entry that has gone into a sum would count again.
    if let Some((recorded, _)) = locked(shard).0.deletions.remove(&partition.log().key()) {
        offsets.start = offsets.start.max(recorded.end);
    }
    let losses = partition.losses_by(shard, &offsets, Cause::TopicDeleted);
    for loss in losses
        .into_iter()
        .filter(|one| one.certainty == Certainty::Lost)
    {
        record(shard, loss);
    }
}

/// For a log of a deleted topic that a start finds. If a crash came before
/// [`record_deleted_topics`], the readers' positions are unknown, so each may have lost all of it.
pub(crate) async fn record_interrupted_deletion(shard: &Rc<Shard>, key: LogKey) {
    let is_recorded = locked(shard).0.ledger.has_cause(key, Cause::TopicDeleted);
    let Some(log) = shard.state().engine().log(key).filter(|_| !is_recorded) else {
        return;
    };
    let (topic, generation) = (log.name().to_string(), shard.process().losses.generation());
    let offsets = log.log_start_offset()..log.log_end_offset();
    if !offsets.is_empty() {
        record_for_selected(shard, &LostFrom { key, topic }, &offsets);
    }
    if shard.process().losses.generation() != generation {
        flush(shard).await;
    }
}
