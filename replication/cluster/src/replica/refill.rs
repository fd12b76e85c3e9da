//! Placeholders in a replicated log. Every replica records them as lost, and asks each node that
//! comes up for their records. If one has any, the log halts and is repaired as after corruption.
//!
//! A compacted log keeps its placeholders: an old record could bring a deleted key back.

use std::ops::Range;

use bytes::Bytes;
use kafka_lite::producer::batch_headers;
use replication::{NodeId, planted};
use storage_segments::error::Corrupt;
use storage_segments::segment::Holding;

use super::Replica;
use super::exchange::NoResponse;
use crate::host::Host;

/// The offsets and the term of each placeholder among `batches`.
pub(super) fn placeholders(batches: &Bytes) -> impl Iterator<Item = (Range<i64>, u32)> {
    let found = batch_headers(std::slice::from_ref(batches)).filter(|one| one.is_placeholder());
    found.map(|one| {
        (
            one.base_offset..one.next_offset(),
            one.partition_leader_epoch.cast_unsigned(),
        )
    })
}

impl<H: Host> Replica<H> {
    /// Records the placeholders among batches from the leader.
    pub(super) fn record_received_losses(&self, batches: &Bytes) {
        for (offsets, _) in placeholders(batches) {
            let damage = Corrupt {
                file: "the leader's log".to_owned(),
                position: 0,
                expected: "records".to_owned(),
                got: "a placeholder".to_owned(),
            };
            self.log.record_loss(offsets, &damage);
            self.repair.compared.take();
        }
    }

    pub(super) fn sweep_repair(&self) {
        self.update_repairable();
        self.close_intact_file();
        self.repair
            .absent
            .borrow_mut()
            .retain(|node| !self.shared.is_up(*node));
        if !self.refillable_ranges().is_empty() && !self.repair.is_comparing.replace(true) {
            self.spawn(|this| async move {
                for node in this.other_holders() {
                    this.compare_losses(node).await;
                }
                this.repair.is_comparing.set(false);
            });
        }
    }

    fn refillable_ranges(&self) -> Vec<Range<i64>> {
        let mut ranges = self.log.lost_ranges();
        ranges.retain(|range| range.end > self.log.log_start_offset() && !self.is_compacted());
        ranges
    }

    /// Returns whether `node` has nothing that this log has lost, so that a copy may replace its
    /// log. Halts this log if it has.
    pub(super) async fn compare_losses(&self, node: NodeId) -> bool {
        let (session, ranges) = ((node, self.shared.up_since(node)), self.refillable_ranges());
        if ranges.is_empty()
            || self.repair.compared.borrow().contains(&session)
            || planted!(LossesNotCompared)
        {
            return true;
        }
        if session.1.is_none() || !self.has_peers.get() {
            return false;
        }
        for range in ranges {
            match self.first_held_by(node, range).await {
                Ok(None) | Err(NoResponse::Unsupported) => {}
                Ok(Some(offset)) => {
                    self.log.halt_at_placeholder(offset);
                    return false;
                }
                Err(NoResponse::Unavailable) => return false,
            }
        }
        let mut compared = self.repair.compared.borrow_mut();
        compared.retain(|(other, _)| *other != node);
        compared.push(session);
        true
    }

    /// The first offset in `range` that is a placeholder here and a record on `node`.
    async fn first_held_by(
        &self,
        node: NodeId,
        mut range: Range<i64>,
    ) -> Result<Option<i64>, NoResponse> {
        range.start = range.start.max(self.log.log_start_offset());
        range.end = range.end.min(self.log.log_end_offset());
        while !range.is_empty() {
            let batches = self
                .read_chunk(range.clone())
                .await
                .ok_or(NoResponse::Unavailable)?;
            for (mut lost, term) in placeholders(&batches) {
                lost.start = lost.start.max(range.start);
                while !lost.is_empty() {
                    match self.request_batches(node, lost.clone(), Some(term)).await? {
                        Holding::Batches(..) => return Ok(Some(lost.start)),
                        Holding::Deleted(next) | Holding::Missing(next) => lost.start = next,
                    }
                }
            }
            let last = batch_headers(std::slice::from_ref(&batches)).last();
            range.start = last.map_or(range.end, |last| last.next_offset());
        }
        Ok(None)
    }
}
