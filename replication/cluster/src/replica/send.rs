//! Messages to the other replicas of the group.
//!
//! Raft's append requests are kept as one range of indexes per follower. When the link asks, the
//! front of that range is read from the log and becomes a request of its own. Probes carry no
//! entries, so no data is sent before the logs are known to match.

use bytes::Bytes;
use kafka_lite::record_batch::{BatchHeader, BatchView};
use replication::{AppendRequest, LogIndex, Message, NodeId};
use storage::{ReadError, join_parts};
use storage_journal::flush::Urgency;

use super::Replica;
use super::lead::Follower;
use super::recover::stored_term;
use crate::groups::limits::SIDES_PER_REQUEST_MAX;
use crate::host::Host;
use crate::message::{GroupFrame, GroupHeader, GroupMessage, SenderState, SentSide};

/// Indexes to send, both inclusive. A probe has `last` one below `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unsent {
    first: u64,
    last: u64,
}

/// The batches at the front of a range.
#[derive(Default)]
struct Batches {
    pieces: Vec<Bytes>,
    /// Records of the first batch below the range.
    overlap: u32,
}

impl<H: Host> Replica<H> {
    pub(super) fn send(&self, to: NodeId, message: Message) {
        if let Message::AppendRequest(request) = &message
            && request.previous.index > self.raft.borrow().log().last_index()
        {
            // It asks for a confirmation of the leadership, and must not queue behind entries.
            let confirmation = GroupMessage::Append {
                request: request.clone(),
                state: self.sender_state(to),
                sides: Vec::new(),
                overlap: 0,
            };
            return self.send_control(to, confirmation);
        }
        let is_data = matches!(
            message,
            Message::AppendRequest(_) | Message::InstallRequest(_)
        );
        if is_data && self.raft.borrow().log().persisted_index().0 < self.shared_from.get() {
            // A follower would take records as committed that a power cut can still undo here.
            return;
        }
        if let Message::AppendRequest(request) = &message {
            self.queue_entries(to, request);
        } else if let Message::InstallRequest(_) = &message {
            self.start_copy(to);
        } else {
            let state = self.sender_state(to);
            self.send_control(to, GroupMessage::Raft { message, state });
        }
    }

    pub(super) fn send_control(&self, to: NodeId, message: GroupMessage) {
        self.shared.send_control(to, self.header(message));
    }

    pub(super) fn header(&self, message: GroupMessage) -> GroupHeader {
        let group = self.log.key();
        let needs_leader_flush = self.needs_leader_flush(&message);
        GroupHeader {
            group,
            message,
            needs_leader_flush,
            urgency: Urgency::Prompt,
        }
    }

    /// The leader has appended an entry.
    pub(super) fn note_urgency(&self, urgency: Urgency) {
        if let Some(leading) = self.leading.borrow_mut().as_mut() {
            for follower in &mut leading.followers {
                follower.urgency = Some(follower.urgency.map_or(urgency, |one| one.max(urgency)));
            }
        }
    }

    pub(super) fn sender_state(&self, to: NodeId) -> SenderState {
        let floor = match self.is_witness() || self.is_witness_replica(to) {
            true => self.witness_floor(),
            false => self.trimming.floor.get(),
        };
        SenderState {
            log_start: self.decided_log_start(),
            floor,
            is_full: self.is_full() || self.awaits_repair(),
        }
    }

    fn queue_entries(&self, to: NodeId, request: &AppendRequest) {
        let takes_entries = self.with_follower(to, |one| !one.is_full && !one.has_failed);
        if takes_entries != Some(true) || !self.shared.is_up(to) {
            return self.stop_sending(to);
        }
        let is_replicating = self.raft.borrow().is_replicating(to);
        let first = request.entries.first_index().0;
        if !is_replicating && self.skips_entries(to, first) {
            return self.start_copy(to);
        }
        let last = match is_replicating {
            true => request.entries.last_index().0,
            false => first - 1,
        };
        self.with_follower(to, |follower| {
            let earlier = follower.unsent;
            let earlier = earlier.filter(|one| is_replicating && one.last + 1 == first);
            let first = earlier.map_or(first, |earlier| earlier.first);
            follower.unsent = Some(Unsent { first, last });
            self.take_turn(follower);
        });
    }

    /// Forgets what is queued for a follower. Its next response to a heartbeat starts a probe.
    pub(super) fn stop_sending(&self, to: NodeId) {
        // It will have to catch up.
        self.with_follower(to, |one| {
            (one.unsent, one.urgency) = (None, Some(Urgency::Prompt))
        });
        let mut raft = self.raft.borrow_mut();
        // Before the first response the match index is 0, and a probe from there would end in a
        // copy of the whole log.
        if raft.is_replicating(to) {
            raft.handle_unreachable(to);
        }
    }

    /// Asks for a turn on the link, unless one is pending.
    pub(super) fn take_turn(&self, follower: &mut Follower) {
        if !std::mem::replace(&mut follower.is_queued, true) {
            self.shared.queue_data(follower.node, self.this.clone());
        }
    }

    /// Entries that had not reached the log at their turn are there now.
    pub(super) fn resume_sending(&self) {
        if let Some(leading) = self.leading.borrow_mut().as_mut() {
            let followers = leading.followers.iter_mut();
            for follower in followers.filter(|one| one.unsent.is_some()) {
                self.take_turn(follower);
            }
        }
    }

    /// The next frame for a follower, when its link can take one.
    pub(crate) async fn next_frame(&self, to: NodeId, bytes_max: usize) -> Option<GroupFrame> {
        let (copy_frame, unsent) = self.with_follower(to, |follower| {
            follower.is_queued = false;
            let frame = follower.copy.as_mut().and_then(|copy| copy.frame.take());
            if frame.is_some() && follower.unsent.is_some() {
                self.take_turn(follower);
            }
            (frame, follower.unsent)
        })?;
        if copy_frame.is_some() {
            return copy_frame;
        }
        let unsent = unsent?;
        let is_backlog = unsent.first <= unsent.last && self.is_backlog(to, unsent.first);
        let bytes_max = match is_backlog {
            true if !self.pass_throttle(to) => return None,
            true => bytes_max.min(self.shared.settings.copy_chunk_bytes),
            false => bytes_max,
        };
        let (mut frame, sent_last) = self.read_frame(to, unsent, bytes_max).await?;
        if is_backlog {
            let bytes = frame.payload.iter().map(|piece| piece.len() as u64).sum();
            self.shared.throttle.charge(self.shared.now(), bytes);
        }
        // Raft may have gone back to probing during the read.
        self.with_follower(to, |follower| {
            let now = follower.unsent.filter(|now| now.first == unsent.first)?;
            let (first, last) = (sent_last + 1, now.last);
            follower.unsent = (first <= last).then_some(Unsent { first, last });
            if follower.unsent.is_some() {
                self.take_turn(follower);
            }
            frame.header.urgency = follower.urgency.unwrap_or_default();
            if sent_last + 1 == self.log.next_index() {
                follower.urgency = None;
            }
            Some(frame)
        })?
    }

    /// A request for the front of a range, and the last index in it.
    async fn read_frame(
        &self,
        to: NodeId,
        unsent: Unsent,
        bytes_max: usize,
    ) -> Option<(GroupFrame, u64)> {
        let first = unsent.first;
        let last = unsent.last.min(self.log.next_index() - 1);
        if self.is_log_diverged() || last < first && first <= unsent.last {
            return None;
        }
        self.forget_trimmed();
        let request = self
            .raft
            .borrow()
            .append_request(LogIndex(first), LogIndex(last));
        let Some(mut request) = request else {
            self.restart_sending(to);
            return None;
        };
        let mut sides = self.sides_of(&mut request);
        let read = self.read_batches(&mut request, bytes_max).await;
        if !self.is_leader_in(stored_term(request.term)) {
            return None;
        }
        let batches = match read {
            Ok(Some(batches)) => batches,
            Ok(None) => {
                // The range was compacted while the group had no other member.
                self.forget_up_to(self.applied_index.get());
                self.restart_sending(to);
                return None;
            }
            Err(error) => {
                if !matches!(error, ReadError::OutOfRange { .. }) && self.shared.may_warn() {
                    tracing::warn!(partition = ?self, %error, "failed to read for a follower");
                }
                self.restart_sending(to);
                return None;
            }
        };
        let last = request.entries.last_index().0;
        sides.retain(|side| side.index <= last);
        let header = self.header(GroupMessage::Append {
            request,
            state: self.sender_state(to),
            sides,
            overlap: batches.overlap,
        });
        let payload = batches.pieces;
        Some((GroupFrame { header, payload }, last))
    }

    fn restart_sending(&self, to: NodeId) {
        self.stop_sending(to);
        self.drive();
    }

    /// The side entries of a request, which is shortened if there are too many.
    fn sides_of(&self, request: &mut AppendRequest) -> Vec<SentSide> {
        let (first, last) = (request.entries.first_index(), request.entries.last_index());
        let mut sides: Vec<SentSide> = self.log.with_side_table(|table| {
            let entries = table.entries();
            let below = entries.partition_point(|side| side.index < first.0);
            let within = entries.iter().skip(below);
            let within = within.take_while(|side| side.index <= last.0);
            let sent = within.take(SIDES_PER_REQUEST_MAX + 1).map(|side| SentSide {
                index: side.index,
                kind: side.kind,
                payload: side.payload.clone(),
            });
            sent.collect()
        });
        if sides.len() > SIDES_PER_REQUEST_MAX
            && let Some(surplus) = sides.pop()
        {
            request.shorten(LogIndex(surplus.index - 1));
        }
        sides
    }

    /// The batches of a request, which is shortened to what was read; `None` at a hole.
    async fn read_batches(
        &self,
        request: &mut AppendRequest,
        bytes_max: usize,
    ) -> Result<Option<Batches>, ReadError> {
        if request.entries.is_empty() {
            return Ok(Some(Batches::default()));
        }
        let start = self.end_offset_of(request.previous.index.0);
        let end = self.end_offset_of(request.entries.last_index().0);
        if start >= end {
            return Ok(Some(Batches::default()));
        }
        let mut pieces = join_parts(self.log.read(start, end, bytes_max, true).await?);
        let first = pieces
            .first()
            .and_then(|piece| BatchHeader::decode(piece).ok());
        if let Some(first) = first.filter(|one| one.is_placeholder() && one.base_offset < start) {
            // It may stand for several batches, of which the follower has the first.
            let term = first.partition_leader_epoch.cast_unsigned();
            pieces = vec![storage_segments::lost::placeholder(
                start..first.next_offset().min(end),
                term,
            )];
        }
        if start < self.log.log_start_offset() {
            return Err(ReadError::OutOfRange {
                offset: start,
                start: self.log.log_start_offset(),
                end,
            });
        }
        let Some((first, reached)) = dense_range(&pieces) else {
            return Ok(None);
        };
        let Ok(overlap) = u32::try_from(start - first) else {
            return Ok(None);
        };
        if reached < end {
            let last = self
                .log
                .with_side_table(|table| table.index_of_offset(reached - 1));
            request.shorten(LogIndex(last));
        }
        Ok(Some(Batches { pieces, overlap }))
    }
}

/// First offset and end offset of whole batches; `None` if there are none or they have a hole.
fn dense_range(pieces: &[Bytes]) -> Option<(i64, i64)> {
    let mut range = None;
    for mut rest in pieces.iter().map(Bytes::as_ref) {
        while let Some((batch, after)) = BatchView::split_first(rest).ok()? {
            let header = batch.header();
            let (first, expected) = range.unwrap_or((header.base_offset, header.base_offset));
            if header.base_offset != expected {
                return None;
            }
            range = Some((first, header.next_offset()));
            rest = after;
        }
    }
    range
}
