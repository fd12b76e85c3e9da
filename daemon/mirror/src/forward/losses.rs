//! Connects mirrors to the node's loss list.

use daemon_node::losses;
use mirror::{MirrorStatus, Outcome, Outcomes};
use storage_policy::losses::{Cause, Certainty, Loss, LostFrom, Recipient, RecipientKind};
use storage_segments::log_key::LogKey;

use crate::forward::runner::Runner;
use crate::link::connection::Host;

impl Runner {
    pub(crate) fn record_outcomes(&self, outcomes: Outcomes) {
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
    pub(crate) async fn record_lost_schema(&self, kind: RecipientKind, name: &str) {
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
    pub(crate) fn with_losses(&self, mut status: MirrorStatus) -> MirrorStatus {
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
