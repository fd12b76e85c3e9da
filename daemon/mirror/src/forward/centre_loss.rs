//! Moves what the centre has lost to the list of losses, once the gateway no longer has it either.

use std::rc::Rc;

use daemon_node::losses;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;
use storage_policy::losses::{Cause, Loss, LostFrom, Recipient, RecipientKind};
use storage_segments::log_key::LogKey;

use crate::base::names::stored_name;
use crate::base::sources::Source;
use crate::base::state::with_keeper;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

impl Runner {
    /// The mirror forgets a range only when the list has it durably.
    pub(crate) fn list_unrecoverable(self: &Rc<Self>) {
        let next = |runner: &Self| {
            let (key, offsets) = runner.inspect(|mirror, _| mirror.unrecoverable())?;
            Some((runner.sources.active(key)?, offsets))
        };
        if next(self).is_none() || self.is_listing_losses.replace(true) {
            return;
        }
        let runner = Rc::clone(self);
        task::spawn(async move {
            while let Some((source, offsets)) = next(&runner) {
                runner.list_centre_loss(&source, offsets.clone());
                losses::flush(runner.shard()).await;
                runner.input(|mirror, now| mirror.handle_loss_listed(now, source.key, &offsets));
            }
            runner.is_listing_losses.set(false);
        });
    }

    /// The topic of a source was deleted, so nothing of it can be replayed.
    pub(crate) fn list_unreplayed(&self, source: &Source) {
        for offsets in self.inspect(|mirror, _| mirror.lost_ranges(source.key)) {
            self.list_centre_loss(source, offsets);
        }
    }

    /// An operator will not replay what the centre has lost of a source. Returns how much that is.
    pub(crate) async fn give_up_lost(self: &Rc<Self>, key: SourceKey) -> u64 {
        let Some(source) = self.sources.active(key) else {
            return 0;
        };
        let mut lost = self.inspect(|mirror, _| mirror.lost_ranges(key));
        // The lanes of one partition have overlapping ranges.
        lost.sort_unstable_by_key(|offsets| offsets.start);
        self.list_unreplayed(&source);
        losses::flush(self.shard()).await;
        let (mut records, mut counted_end) = (0, 0);
        for offsets in lost {
            self.input(|mirror, now| mirror.handle_loss_listed(now, key, &offsets));
            records += (offsets.end - offsets.start.max(counted_end))
                .max(0)
                .unsigned_abs();
            counted_end = counted_end.max(offsets.end);
        }
        records
    }

    fn list_centre_loss(&self, source: &Source, offsets: std::ops::Range<i64>) {
        let mirror = Recipient::new(RecipientKind::Mirror, &self.config().name);
        source
            .partition
            .record_loss(mirror, offsets, Cause::CentreLost);
    }
}

/// A mirror that is forgotten replays nothing. To be called on the leader of the state topic.
pub(crate) async fn list_forgotten(
    shard: &Rc<Shard>,
    name: &str,
    topic_id: [u8; 16],
) -> Result<(), String> {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic_by_id(&topic_id) else {
        return Ok(());
    };
    let mut has_losses = false;
    for partition in (0..).take(topic.partitions.len()) {
        let source = SourceKey {
            topic_id: Uuid(topic_id),
            partition,
        };
        let lost = with_keeper(Rc::clone(shard), |keeper| {
            keeper.lost_at_centre(&stored_name(shard, name), source)
        });
        for offsets in lost.await? {
            let (key, topic) = (
                LogKey {
                    topic_id,
                    partition,
                },
                topic.name.to_string(),
            );
            let mirror = Recipient::new(RecipientKind::Mirror, name);
            losses::record(
                shard,
                Loss::new(LostFrom { key, topic }, mirror, offsets, Cause::Forgotten),
            );
            has_losses = true;
        }
    }
    if has_losses {
        losses::flush(shard).await;
    }
    Ok(())
}
