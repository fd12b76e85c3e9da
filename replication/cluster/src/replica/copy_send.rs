//! Sending a copy of the log to a follower that lacks entries which can no longer be sent.
//!
//! The leader pauses its compaction, takes a manifest at its commit index, and sends the batches
//! below it, holes included, one acknowledged part at a time. The manifest is the last part. A part
//! is repeated until it is acknowledged, so a copy resumes after a link has failed.

use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::BatchView;
use replication::{InstallRequest, NodeId, Term};
use storage::{ReadError, join_parts};
use storage_segments::disk::Clock;

use super::Replica;
use super::recover::entry_id;
use crate::groups::limits::{COPIES_MAX, COPY_FAILURE_PAUSE, COPY_RETRY_INTERVAL, COPY_TIMEOUT};
use crate::host::Host;
use crate::message::{CopyId, GroupFrame, GroupMessage};

const INCOMPLETE: &str =
    "this witness no longer has the records that the follower lacks; only the other data node has";

/// A copy to one follower.
pub(super) struct Sending {
    id: CopyId,
    /// It replaces a log that has failed.
    is_repair: bool,
    /// The part that waits for its turn on the link.
    pub(super) frame: Option<GroupFrame>,
    /// Number of the last part that has a response, and whether it was stored.
    response: Option<(u64, bool)>,
    /// The offset below which the follower has stored everything.
    pub(super) reached: i64,
}

/// Why a copy has ended early.
enum Aborted {
    /// The leadership is over, or the follower no longer needs it.
    Obsolete,
    Failed(String),
}

fn failed(reason: impl std::fmt::Display) -> Aborted {
    Aborted::Failed(reason.to_string())
}

impl<H: Host> Replica<H> {
    /// Starts a copy, unless one is in progress.
    pub(super) fn start_copy(&self, to: NodeId) {
        let id = CopyId {
            term: self.term(),
            number: self.shared.copies_started.get(),
        };
        let is_started = self.with_follower(to, |follower| {
            follower.unsent = None;
            let is_due = follower.copy.is_none() && self.shared.is_up(to);
            if is_due {
                follower.copy = Some(Box::new(Sending {
                    id,
                    is_repair: follower.has_failed,
                    frame: None,
                    response: None,
                    reached: 0,
                }));
            }
            is_due
        });
        if is_started == Some(true) {
            self.shared.copies_started.set(id.number + 1);
            self.spawn(|this| this.run_copy(to, id));
        }
    }

    pub(super) fn handle_copy_response(&self, from: NodeId, part: (CopyId, u64), is_stored: bool) {
        let (id, sequence) = part;
        self.with_copy(from, id, |copy| {
            copy.response = copy.response.max(Some((sequence, is_stored)));
        });
        self.changed.notify();
    }

    fn with_copy<T>(
        &self,
        to: NodeId,
        id: CopyId,
        change: impl FnOnce(&mut Sending) -> T,
    ) -> Option<T> {
        self.with_follower(to, |follower| {
            let copy = follower.copy.as_deref_mut();
            copy.filter(|copy| copy.id == id).map(change)
        })?
    }

    fn is_copy_needed(&self, to: NodeId, id: CopyId) -> bool {
        self.with_copy(to, id, |_| ()).is_some() && !self.raft.borrow().is_replicating(to)
    }

    async fn run_copy(self: Rc<Self>, to: NodeId, id: CopyId) {
        let (shared, trimming) = (&self.shared, &self.trimming);
        trimming.copies.set(trimming.copies.get() + 1);
        self.changed.until(|| !trimming.is_compacting.get()).await;
        let has_slot = || shared.copies_running.get() < COPIES_MAX;
        shared.copy_ended.until(has_slot).await;
        shared.copies_running.set(shared.copies_running.get() + 1);
        let sent = self.send_copy(to, id).await;
        shared.copies_running.set(shared.copies_running.get() - 1);
        shared.copy_ended.notify();
        trimming.copies.set(trimming.copies.get() - 1);
        if let Err(Aborted::Failed(reason)) = sent {
            if shared.may_warn() {
                tracing::warn!(
                    partition = ?self, node = to.0, reason,
                    "failed to copy the partition to a follower; retrying"
                );
            }
            self.with_copy(to, id, |copy| copy.frame = None);
            shared.clock.sleep(COPY_FAILURE_PAUSE).await;
        }
        self.with_follower(to, |one| one.copy.take_if(|copy| copy.id == id));
        if self.is_leader_in(id.term) {
            self.wake();
        }
    }

    async fn send_copy(&self, to: NodeId, id: CopyId) -> Result<(), Aborted> {
        if !self.is_copy_needed(to, id) || !self.shared.is_up(to) || self.is_log_diverged() {
            return Err(Aborted::Obsolete);
        }
        if !self.is_complete() {
            return Err(failed(INCOMPLETE));
        }
        if !self.compare_losses(to).await {
            return Err(failed("the follower may have records lost here"));
        }
        let last_index = match self.with_copy(to, id, |copy| copy.is_repair) {
            Some(true) => self.repair_end(to, || self.is_copy_needed(to, id)).await,
            Some(false) | None => Some(self.applied_index.get()),
        };
        let last_index = last_index.ok_or(Aborted::Obsolete)?;
        let manifest = self.log.manifest(last_index).await;
        let mut manifest = manifest.map_err(failed)?;
        let before = entry_id(manifest.last_index(), manifest.last_term());
        let voters = self.raft.borrow().voters_at(before.index).cloned();
        let install = InstallRequest {
            term: Term(u64::from(id.term)),
            before,
            voters: Box::new(voters.ok_or(Aborted::Obsolete)?),
        };
        let (settings, end) = (&self.shared.settings, manifest.end_offset());
        if self.is_witness_replica(to) {
            // It lacks these entries, so they were committed without it.
            manifest.raise_log_start(end);
        }
        let (mut offset, mut sequence, mut sent_bytes) = (manifest.log_start_offset(), 0, 0);
        loop {
            let chunk_bytes = self.log.pace_background(settings.copy_chunk_bytes).await;
            offset = self.log.log_start_offset().max(offset);
            if offset >= end {
                break;
            }
            let read = self.log.read(offset, end, chunk_bytes, true);
            let pieces = match read.await {
                Ok(pieces) => join_parts(pieces),
                Err(ReadError::OutOfRange { start, .. }) if start > offset => continue,
                Err(error) => return Err(failed(error)),
            };
            // Compaction may have removed everything up to the end.
            let Some((pieces, reached)) = below(pieces, end) else {
                break;
            };
            let size_bytes = pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            self.shared.throttle.charge(self.shared.now(), size_bytes);
            self.send_part(to, (id, sequence), None, pieces).await?;
            self.with_copy(to, id, |copy| copy.reached = reached);
            (offset, sequence, sent_bytes) = (reached, sequence + 1, sent_bytes + size_bytes);
            self.shared.throttle.wait(&self.shared.clock).await;
        }
        if self.log.log_start_offset() > end {
            // Retention has overtaken the copy; the next one starts further on.
            return Err(Aborted::Obsolete);
        }
        if !self.is_complete() {
            return Err(failed(INCOMPLETE));
        }
        manifest.raise_log_start(self.log.log_start_offset());
        let payload = vec![manifest.encode().into()];
        self.send_part(to, (id, sequence), Some(install), payload)
            .await?;
        if sent_bytes > 0 {
            tracing::info!(
                partition = ?self, node = to.0, bytes = sent_bytes,
                "copied the partition to a follower"
            );
        }
        Ok(())
    }

    /// Sends one part until the follower has stored it.
    async fn send_part(
        &self,
        to: NodeId,
        (id, sequence): (CopyId, u64),
        install: Option<InstallRequest>,
        payload: Vec<Bytes>,
    ) -> Result<(), Aborted> {
        let is_last = install.is_some();
        let header = self.header(GroupMessage::CopyRequest {
            copy: id,
            sequence,
            install,
        });
        let frame = GroupFrame { header, payload };
        let response = || {
            let response = self.with_copy(to, id, |copy| copy.response).flatten();
            response.filter(|(number, _)| *number == sequence)
        };
        let deadline = self.shared.now() + COPY_TIMEOUT;
        while self.shared.now() < deadline {
            match response() {
                Some((_, true)) => return Ok(()),
                // Raft's response to the install comes before that of the last part.
                _ if is_last && self.raft.borrow().is_replicating(to) => return Ok(()),
                _ if !self.is_copy_needed(to, id) => return Err(Aborted::Obsolete),
                Some((_, false)) => return Err(failed("the follower did not store it")),
                None => {}
            }
            self.with_follower(to, |follower| {
                if let Some(copy) = &mut follower.copy {
                    copy.frame = Some(frame.clone());
                }
                self.take_turn(follower);
            });
            let is_decided = || response().is_some() || !self.is_copy_needed(to, id);
            self.changed
                .until_timeout(&self.shared.clock, COPY_RETRY_INTERVAL, is_decided)
                .await;
        }
        Err(failed("timeout"))
    }
}

/// The whole batches that begin below `end`, and the offset after them; `None` if there are none.
fn below(mut pieces: Vec<Bytes>, end: i64) -> Option<(Vec<Bytes>, i64)> {
    let mut reached = None;
    for piece in &mut pieces {
        let mut rest = piece.as_ref();
        while let Ok(Some((batch, after))) = BatchView::split_first(rest)
            && batch.header().base_offset < end
        {
            reached = Some(batch.header().next_offset());
            rest = after;
        }
        piece.truncate(piece.len() - rest.len());
    }
    reached.map(|reached| (pieces, reached))
}
