//! Connects mirrors and downlinks to the node's loss list.

use std::ops::Range;

use kafka_lite::primitive::Uuid;
use mirror::{MirrorStatus, Outcome, Outcomes};
use node::losses::{self, Cause, Certainty, Loss, LostFrom, Recipient, RecipientKind};
use node::partition::Partition;
use storage::LogKey;

use super::connection::Host;
use super::runner::Runner;

impl Runner {
    pub(super) fn record_outcomes(&self, outcomes: Outcomes) {
        for (key, outcome, offsets) in outcomes.into_ranges() {
            let Some(source) = self.sources.active(key) else {
                continue;
            };
            let mirror = Recipient::new(RecipientKind::Mirror, &self.config().name);
            match outcome {
                Outcome::Delivered => source.partition.record_delivery(&mirror, offsets),
                Outcome::Skipped => source
                    .partition
                    .record_loss(mirror, offsets, Cause::Unknown),
            }
        }
    }

    /// Lists durably that any record of a topic so far may have an id that names another schema.
    pub(super) async fn record_lost_schema(&self, kind: RecipientKind, name: &str) {
        let Some(topic) = self.shard().catalog().topic(name).cloned() else {
            return;
        };
        for partition in (0..).take(topic.partitions.len()) {
            let source = LostFrom {
                key: LogKey {
                    topic_id: topic.topic_id,
                    partition,
                },
                topic: name.to_owned(),
            };
            let reader = Recipient::new(kind, &self.config().name);
            let loss = Loss::new(source, reader, 0..0, Cause::SchemaLost);
            losses::record(self.shard(), loss.with_certainty(Certainty::Possible));
        }
        losses::flush(self.shard()).await;
    }

    /// Adds this shard's part of the loss list to a status.
    pub(super) fn with_losses(&self, mut status: MirrorStatus) -> MirrorStatus {
        let (shard, name) = (self.shard(), &self.config().name);
        let count = |certainty| losses::shard_counts(shard, RecipientKind::Mirror, name, certainty);
        let ((of_led, of_deleted), (possible, _)) =
            (count(Certainty::Lost), count(Certainty::Possible));
        // The lanes' stored counts include the gaps from before there was a loss list. All lanes of
        // a source skip the same offsets.
        let sources = status
            .lanes
            .chunk_by(|one, next| one.key.source == next.key.source);
        let stored = sources.filter_map(|lanes| lanes.iter().map(|one| one.missing_records).max());
        let of_led = of_led.max(stored.sum::<u64>().saturating_sub(possible));
        status.missing_records += of_led + of_deleted;
        status
    }
}

/// The entry for [`mirror::DownlinkOutput::Missed`].
pub(super) fn of_downlink(
    mirror: &str,
    partition: &Partition,
    topic_id: Uuid,
    offsets: Range<i64>,
) -> Loss {
    let (cause, certainty) = match offsets.is_empty() {
        true => (Cause::CentreLost, Certainty::Possible),
        false => (Cause::CentreDeleted, Certainty::Lost),
    };
    let downlink = Recipient::new(RecipientKind::Downlink, mirror);
    let mut loss = partition.loss(downlink, offsets, cause);
    // A topic that the centre creates again has the same offsets for other records.
    if let Some(source) = loss.source.as_mut().filter(|_| !topic_id.is_zero()) {
        source.key.topic_id = topic_id.0;
    }
    loss.with_certainty(certainty)
}
