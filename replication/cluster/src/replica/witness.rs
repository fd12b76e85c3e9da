//! A witness: a voter that keeps only the records that a data node lacks.
//!
//! Raft is unchanged, and an acknowledged record is on two disks. The leader sends a witness, as
//! its floor, the last index that all data nodes have, and the witness moves its own log start
//! there. If it wins an election it serves nobody: it catches a data node up and hands over.
//!
//! Invariants
//! 1. A witness's own log start never reaches another node, in a message or in a copy.
//! 2. Unless its disk is full, it drops only what all data nodes have, or what is deleted by a note
//!    in its log. It can therefore bring any data node up to date, also after a restart.

use replication::{NodeId, Role, planted};

use super::Replica;
use crate::host::Host;
use crate::message::Note;

impl<H: Host> Replica<H> {
    /// Whether this replica keeps only what a data node lacks.
    pub fn is_witness(&self) -> bool {
        self.is_witness_replica(self.shared.settings.node)
    }

    pub(super) fn is_witness_replica(&self, node: NodeId) -> bool {
        !self.is_kept_whole && self.shared.is_witness(node)
    }

    /// The last committed index that all data nodes have flushed; 0 unless this one leads.
    pub(super) fn witness_floor(&self) -> u64 {
        let raft = self.raft.borrow();
        if raft.role() != Role::Leader || self.is_witness() {
            return 0;
        }
        if planted!(WitnessDropsCommitted) {
            return raft.commit_index().0;
        }
        let data_nodes = raft.peers().filter(|one| !self.shared.is_witness(one.node));
        let own = raft.commit_index().min(raft.log().persisted_index());
        let held = data_nodes.map(|one| one.match_index);
        held.fold(own, Ord::min).0
    }

    fn has_witness(&self) -> bool {
        let leading = self.leading.borrow();
        let mut followers = leading.iter().flat_map(|leading| &leading.followers);
        followers.any(|one| self.is_witness_replica(one.node))
    }

    /// Whether a witness that needs the entries from `first` on gets a copy without batches
    /// instead, because it would drop them at once.
    pub(super) fn skips_entries(&self, to: NodeId, first: u64) -> bool {
        let skipped = self.shared.settings.witness_skip_entries;
        self.is_witness_replica(to) && first.saturating_add(skipped) < self.witness_floor()
    }

    /// Records in the log that retention deletes records which a data node still lacks, so that the
    /// witness may drop them too. If this fails, the witness only keeps more.
    pub(super) fn note_log_start_for_witness(&self, offset: i64) {
        let noted = self.noted_log_start(0, u64::MAX);
        if self.has_witness()
            && offset > noted.max(self.end_offset_of(self.witness_floor()))
            && self.log.has_room(0)
        {
            drop(self.append_note(Note::LogStart(offset)));
        }
    }

    /// Whether this log has all records that are not deleted, so that it can be copied.
    pub(super) fn is_complete(&self) -> bool {
        !self.is_witness() || self.log.log_start_offset() <= self.deleted_end()
    }

    /// The offset below which a witness knows records to be deleted on all replicas.
    fn deleted_end(&self) -> i64 {
        let noted = self.noted_log_start(0, u64::MAX);
        noted.max(self.decided_log_start())
    }

    /// The offset below which no data node needs this witness's records.
    fn needless_end(&self) -> i64 {
        let floor = self.trimming.floor.get().min(self.durable_index());
        let noted = self.noted_log_start(0, self.durable_index());
        let held = match floor + 1 < self.log.dense_start() {
            true => 0,
            false => self.end_offset_of(floor),
        };
        held.max(noted).min(self.durable_end())
    }

    pub(crate) fn may_lack_needed_records(&self) -> bool {
        let start = self.log.log_start_offset();
        let last_dropped = self
            .log
            .with_side_table(|table| table.index_of_offset((start - 1).max(0)));
        !self.is_complete() && self.trimming.floor.get() < last_dropped
    }

    fn may_trim(&self) -> bool {
        let is_busy = self.is_log_diverged() || self.trimming.copies.get() > 0;
        self.is_witness() && !is_busy && !self.is_stopped()
    }

    /// Drops what no data node needs. Returns whether the log start has moved.
    pub(crate) async fn trim_witness(&self) -> bool {
        self.may_trim() && self.move_witness_start(self.needless_end()).await
    }

    pub(super) fn sweep_witness(&self) {
        if self.may_trim() && self.needless_end() > self.log.log_start_offset() {
            self.spawn(|this| async move {
                this.trim_witness().await;
            });
        }
    }

    pub(crate) fn has_droppable_records(&self) -> bool {
        self.may_trim() && self.durable_end() > self.log.log_start_offset()
    }

    /// Drops the older half of the segments, although a data node lacks their records. Returns
    /// whether the log start has moved.
    pub(crate) async fn drop_oldest_records(&self) -> bool {
        let (closed, end) = (self.log.segments().closed, self.durable_end());
        let middle = closed.get(closed.len() >> 1).map(|one| one.next_offset);
        let middle = middle.filter(|offset| *offset > self.log.log_start_offset());
        let offset = middle.map_or(end, |middle| middle.min(end));
        let has_moved = self.move_witness_start(offset).await;
        if has_moved && self.shared.may_warn() {
            tracing::warn!(
                partition = ?self, offset,
                "the witness is full and drops records that a data node lacks; they have a single \
                 copy until that node has caught up"
            );
        }
        has_moved
    }

    async fn move_witness_start(&self, offset: i64) -> bool {
        if offset <= self.log.log_start_offset() {
            return false;
        }
        if let Err(error) = self.move_log_start(offset).await
            && self.shared.may_warn()
        {
            tracing::warn!(partition = ?self, %error, "failed to drop records on the witness");
        }
        self.log.log_start_offset() >= offset
    }

    /// A witness that leads hands over to the data node that lacks the least. The transfer waits
    /// until that one has the whole log.
    pub(super) fn hand_over_from_witness(&self) {
        let heir = {
            let (raft, leading) = (self.raft.borrow(), self.leading.borrow());
            let followers = leading.iter().flat_map(|leading| &leading.followers);
            let able = followers.filter(|one| {
                raft.voters().set.is_voter(one.node)
                    && self.shared.is_up(one.node)
                    && !self.shared.is_witness(one.node)
                    && !self.shared.is_peer_draining(one.node)
                    && !one.has_failed
            });
            let progress = |node| raft.peers().find(|peer| peer.node == node);
            let rank = |node| progress(node).map(|peer| peer.match_index);
            let best = able.max_by_key(|one| (!one.is_full, rank(one.node)));
            best.map(|one| one.node)
        };
        if let Some(heir) = heir {
            // If this fails, the witness no longer leads.
            let _outcome = self.transfer_leadership(heir);
        }
    }
}
