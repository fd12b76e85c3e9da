//! Any replica hands out the intact batches that it has, whatever its role and even while its own
//! log is halted. That needs no leader: an offset and a term identify a record (Raft §5.3).

use std::ops::Range;

use bytes::Bytes;
use kafka_lite::producer::batch_headers;
use replication::NodeId;
use serde::{Deserialize, Serialize};
use storage::IntactCache;
use storage_segments::segment::Holding;

use super::Replica;
use crate::host::Host;

/// Asks a replica what it has at the start of a range. Layout: docs/formats/cluster-links.md.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchRequest {
    /// The range.
    pub offsets: Range<i64>,
    /// The term of its records. `None` asks a leader for its committed log, with any placeholders.
    pub term: Option<u32>,
}

/// Why a [`BatchRequest`] has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoResponse {
    /// The node is down or busy, or has not opened the replica.
    Unavailable,
    /// The node runs a release that does not know the request.
    Unsupported,
}

impl<H: Host> Replica<H> {
    /// Responds to another replica; `None` if it should ask again.
    pub async fn handle_batch_request(&self, request: BatchRequest) -> Option<Holding> {
        let BatchRequest { offsets, term } = request;
        if offsets.is_empty() || self.is_closed.get() {
            return None;
        }
        let Some(term) = term else {
            self.leadership.get()?;
            return self.read_committed(offsets).await;
        };
        // One at a time, because the first read of a damaged file takes long.
        let mut cache = self.repair.intact.take()?;
        let mut found = self.read_own(&mut cache, offsets.clone(), term).await;
        if let Some(Holding::Missing(end)) = found {
            found = self.read_spares(&mut cache, offsets.start..end, term).await;
        }
        self.repair.intact.replace(Some(cache));
        found
    }

    /// Closes the file that the last request has read.
    pub(super) fn close_intact_file(&self) {
        if let Some(cache) = self.repair.intact.borrow_mut().as_mut() {
            *cache = IntactCache::default();
        }
    }

    /// Verified batches of a working log. Only what lies above the high watermark is missing.
    pub(super) async fn read_committed(&self, wanted: Range<i64>) -> Option<Holding> {
        let (start, end) = (
            self.log.log_start_offset(),
            self.high_watermark().min(wanted.end),
        );
        match wanted.start {
            offset if offset < start => Some(Holding::Deleted(start.min(wanted.end))),
            offset if offset >= end => Some(Holding::Missing(wanted.end)),
            offset => {
                let batches = self.read_chunk(offset..end).await?;
                let last = batch_headers(std::slice::from_ref(&batches)).last();
                Some(Holding::Batches(
                    batches,
                    last.map_or(end, |last| last.next_offset()),
                ))
            }
        }
    }

    pub(super) async fn read_chunk(&self, offsets: Range<i64>) -> Option<Bytes> {
        let bytes_max = self
            .log
            .pace_background(self.shared.settings.copy_chunk_bytes)
            .await;
        let pieces = self
            .log
            .read(offsets.start, offsets.end, bytes_max, true)
            .await
            .ok()?;
        self.failure().is_none().then(|| pieces.concat().into())
    }

    async fn read_own(
        &self,
        cache: &mut IntactCache<H::Disk>,
        wanted: Range<i64>,
        term: u32,
    ) -> Option<Holding> {
        let (offset, start, deleted) = (
            wanted.start,
            self.log.log_start_offset(),
            self.decided_log_start(),
        );
        if offset < start {
            return Some(match offset < deleted {
                true => Holding::Deleted(deleted.min(wanted.end)),
                false => Holding::Missing(start.min(wanted.end)),
            });
        }
        let run = self.log.term_run(offset);
        let Some((_, limit)) = run.filter(|(own, _)| *own == term) else {
            return Some(Holding::Missing(wanted.end));
        };
        let end = limit.min(wanted.end);
        if self.failure().is_some() {
            return self.log.read_intact(cache, offset..end, term).await.ok();
        }
        let end = end.min(self.log.log_end_offset());
        if offset >= end {
            return Some(Holding::Missing(wanted.end));
        }
        let batches = self.read_chunk(offset..end).await?;
        let is_unchanged = self.log.term_run(offset) == run && self.log.log_end_offset() >= end;
        is_unchanged.then(|| before_placeholder(&batches, end))
    }

    pub(super) async fn request_batches(
        &self,
        node: NodeId,
        offsets: Range<i64>,
        term: Option<u32>,
    ) -> Result<Holding, NoResponse> {
        let observer = self.observer().filter(|_| self.shared.is_up(node));
        let (start, request) = (offsets.start, BatchRequest { offsets, term });
        let called = observer.map(|observer| observer.request_batches(node, request));
        let found = called.ok_or(NoResponse::Unavailable)?.await?;
        let (Holding::Batches(_, end) | Holding::Deleted(end) | Holding::Missing(end)) = found;
        (end > start)
            .then_some(found)
            .ok_or(NoResponse::Unavailable)
    }

    /// The other nodes that have a replica, or are about to get one.
    pub(super) fn other_holders(&self) -> Vec<NodeId> {
        let mut nodes = self.raft.borrow().voters().set.members();
        let wanted = self.wanted_with_standby();
        nodes.extend(wanted.voters.into_iter().chain(wanted.learners));
        nodes.retain(|node| *node != self.shared.settings.node);
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}

/// The leading batches that are no placeholders, of a read up to `end`.
fn before_placeholder(batches: &Bytes, end: i64) -> Holding {
    let (mut size_bytes, mut reached) = (0, end);
    for header in
        batch_headers(std::slice::from_ref(batches)).take_while(|one| one.base_offset < end)
    {
        match header.is_placeholder() || header.next_offset() > end {
            true if size_bytes == 0 => return Holding::Missing(header.next_offset().min(end)),
            true => break,
            false => (size_bytes, reached) = (size_bytes + header.size_bytes, header.next_offset()),
        }
    }
    Holding::Batches(batches.slice(..size_bytes), reached)
}
