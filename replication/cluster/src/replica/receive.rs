//! Messages from the other replicas of the group.

use bytes::Bytes;
use kafka_lite::record_batch::BatchView;
use replication::{AppendRequest, LogIndex, Message, NodeId, Role, Term, planted};
use storage::Entry;
use storage_journal::flush::Urgency;
use storage_journal::side_table::SideKind;

use super::recover::stored_term;
use super::{Delivery, Replica};
use crate::host::{Event, Host};
use crate::message::{GroupMessage, SenderState, SentSide, StoredVoters};

impl<H: Host> Replica<H> {
    pub(crate) fn handle_message(
        &self,
        from: NodeId,
        message: GroupMessage,
        (payload, urgency): (Bytes, Urgency),
    ) {
        let Some(message) = self.screen(from, message) else {
            return;
        };
        let is_copy = matches!(message, GroupMessage::CopyRequest { .. });
        if self.is_stopped() && !(is_copy && self.awaits_repair()) {
            return self.handle_while_stopped(from, message);
        }
        let takes_space = is_copy || matches!(message, GroupMessage::Append { .. });
        if self.is_from_before_move(&message) || takes_space && self.waits_for_spare() {
            return;
        }
        match message {
            GroupMessage::Raft { message, state } => self.handle_raft(from, message, state),
            GroupMessage::Append {
                request,
                state,
                sides,
                overlap,
            } => match decode_entries(&request, sides, overlap, &payload) {
                Ok(entries) => self.handle_append(from, request, state, (entries, urgency)),
                Err(reason) => self.warn_dropped(from, &reason),
            },
            GroupMessage::CopyRequest {
                copy,
                sequence,
                install,
            } => self.handle_copy_request(from, (copy, sequence), install, payload),
            GroupMessage::CopyResponse {
                copy,
                sequence,
                is_stored,
            } => self.handle_copy_response(from, (copy, sequence), is_stored),
            GroupMessage::RequestLogStart(offset) => {
                if self.leadership.get().is_some() {
                    // The follower may only have missed the current start.
                    self.wake();
                    self.emit(Event::LogStartRequested(offset));
                }
            }
            GroupMessage::Failed => self.handle_peer_failed(from),
            GroupMessage::ReportRequest | GroupMessage::Report(_) | GroupMessage::EntriesLost => {}
        }
    }

    fn handle_raft(&self, from: NodeId, mut message: Message, state: SenderState) {
        if matches!(
            message,
            Message::AppendRequest(_) | Message::InstallRequest(_)
        ) {
            return self.warn_dropped(from, &"a request without its entries");
        }
        if matches!(message, Message::TimeoutNow { .. }) && self.shared.is_draining.get() {
            return;
        }
        if let Message::Sleep { term, commit_index } = message
            && !self.shared.is_up(from)
        {
            // Nothing would wake this replica if that leader is dead.
            message = Message::Heartbeat { term, commit_index };
        }
        let is_append_response = matches!(message, Message::AppendResponse { .. });
        self.with_follower(from, |follower| {
            follower.is_full = state.is_full;
            follower.log_start = state.log_start;
            // A replica that waits for a repair reports itself as full, and acknowledges nothing.
            follower.has_failed &= state.is_full && !is_append_response;
        });
        self.check_returned_follower(from, &message);
        self.step(from, message);
        if is_append_response {
            self.announce_commit();
        }
        self.adopt(from, state);
        self.drive();
    }

    fn handle_append(
        &self,
        from: NodeId,
        mut request: AppendRequest,
        state: SenderState,
        (mut entries, urgency): (Vec<Entry>, Urgency),
    ) {
        (self.leader_commit_index).update(|index| index.max(request.commit_index.0));
        self.decide_reserve(state, request.term);
        if self.is_full() {
            // Raft must not believe in entries that cannot be stored. The response reports the full
            // disk, and the leader pauses.
            request.shorten(request.previous.index);
            entries.clear();
        }
        for entry in &entries {
            if let Entry::Side { kind, payload, .. } = entry
                && *kind == SideKind::VoterSet
                && let Ok(stored) = postcard::from_bytes::<StoredVoters>(payload)
            {
                let version = self.voters_version.get().max(stored.catalog_version);
                self.voters_version.set(version);
            }
        }
        self.step(from, Message::AppendRequest(request));
        self.adopt(from, state);
        let staged = None;
        self.drive_with(&mut Delivery {
            entries,
            urgency,
            staged,
        });
    }

    /// Gives Raft a message.
    pub(super) fn step(&self, from: NodeId, message: Message) {
        let now = self.shared.now();
        let handled = self.raft.borrow_mut().handle_message(now, from, message);
        if let Err(error) = handled {
            self.warn_dropped(from, &error);
        }
    }

    /// Takes the floor from the leader, and the log start from anybody: some leader has decided it,
    /// and the present one may have missed that.
    fn adopt(&self, from: NodeId, state: SenderState) {
        if !planted!(LogStartNotFollowed) {
            self.trimming.raise_start(state.log_start);
        }
        if self.raft.borrow().leader() == Some(from) {
            self.trimming.raise_floor(state.floor);
            let term = self.raft.borrow().term();
            self.decide_reserve(state, term);
        }
    }

    /// A cluster whose disks are all full must still commit two things: the first entry of a new
    /// leader, without which nobody can read or delete records, and the marker of a transaction,
    /// which holds back retention and mirrors. A new or full leader appends nothing else, so a
    /// follower that has all committed entries can take the rest into its reserve.
    fn decide_reserve(&self, leader: SenderState, term: Term) {
        let raft = self.raft.borrow();
        let commit = self.leader_commit_index.get().max(raft.commit_index().0);
        let is_needed = commit < self.log.next_index() && self.leadership.get().is_none();
        match is_needed && raft.log().term_at(LogIndex(commit)) != Some(term) {
            true => self.log.expect_term_start(),
            false => self.log.expect_marker(is_needed && leader.is_full),
        }
    }

    /// Sends the commit index at once, for a group that asks for it, when no append will carry it.
    pub(super) fn announce_commit(&self) {
        if !self.announces_commit {
            return;
        }
        let mut raft = self.raft.borrow_mut();
        if raft.role() == Role::Leader && raft.commit_index() == raft.log().last_index() {
            raft.send_heartbeats();
        }
    }

    pub(super) fn warn_dropped(&self, from: NodeId, reason: &dyn std::fmt::Display) {
        if self.shared.may_warn() {
            tracing::warn!(
                partition = ?self, node = from.0, %reason, "dropped a replication message"
            );
        }
    }
}

/// The entries of a request in index order, with the checksum of each batch verified.
fn decode_entries(
    request: &AppendRequest,
    sides: Vec<SentSide>,
    overlap: u32,
    payload: &Bytes,
) -> Result<Vec<Entry>, String> {
    let mut sides = sides.into_iter().peekable();
    let (mut entries, mut rest) = (Vec::new(), payload.clone());
    let mut overlap = u64::from(overlap);
    let mut index = request.entries.first_index().0;
    for (run, last) in request.entries.iter() {
        let term = stored_term(run.term);
        while index <= last.0 {
            if let Some(side) = sides.next_if(|side| side.index == index) {
                entries.push(Entry::Side {
                    index,
                    term,
                    kind: side.kind,
                    payload: side.payload.into(),
                });
                index = index.checked_add(1).ok_or("an index is out of range")?;
                continue;
            }
            let view = BatchView::new(&rest).map_err(|error| error.to_string())?;
            let header = *view.header();
            view.check_crc()
                .map_err(|error| format!("offset {}: {error}", header.base_offset))?;
            let first_index = index.saturating_sub(std::mem::take(&mut overlap));
            let delta = u64::try_from(header.last_offset_delta).ok();
            let next = delta.and_then(|delta| first_index.checked_add(delta + 1));
            index = next
                .filter(|next| *next > index && next - 1 <= last.0)
                .ok_or("a batch does not match its indexes")?;
            entries.push(Entry::Batch {
                bytes: rest.split_to(header.size_bytes),
                first_index,
                term,
            });
        }
    }
    if sides.next().is_some() || !rest.is_empty() {
        return Err("more entries than the request names".to_owned());
    }
    Ok(entries)
}
