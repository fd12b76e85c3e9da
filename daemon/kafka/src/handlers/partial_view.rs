//! Keeps clients from getting stuck at a node that the network has cut off from their leaders.
//!
//! Clients ask for metadata on a connection that they have, and forget brokers that it does not
//! list. So a node that may lack part of the picture lists all brokers, and if that lasts, ends
//! the connection after the response. The client then asks another broker. The same holds for a
//! client that only asks for its coordinator.

use std::cell::Cell;
use std::time::Duration;

use kafka_lite::api::metadata::MetadataResponsePartition;

use crate::limits::PARTIAL_VIEW_TIMEOUT;

/// Whether a partition that this node knows no leader of may have one that it cannot reach: the
/// node sees no controller, or the replicas that it reaches are enough to have elected one.
pub(super) fn may_have_hidden_leader(
    partition: &MetadataResponsePartition,
    has_controller: bool,
) -> bool {
    let (replicas, offline) = (&partition.replica_nodes, &partition.offline_replicas);
    partition.leader_id.is_none() && may_be_cut_off(replicas.len(), offline.len(), has_controller)
}

/// The same for a leaderless partition with so many replicas, of which `offline` are not reached.
pub(super) fn may_be_cut_off(replicas: usize, offline: usize, has_controller: bool) -> bool {
    offline > 0 && (!has_controller || 2 * offline < replicas)
}

/// The times of the first and the latest of a series of responses that may have hidden a leader.
#[derive(Debug, Default)]
pub(crate) struct PartialView(Cell<Option<(Duration, Duration)>>);

impl PartialView {
    /// Records such a response. Returns whether they have gone on for longer than an election.
    pub(super) fn handle_response(&self, now: Duration) -> bool {
        let first = match self.0.get() {
            Some((first, latest)) if now < latest + PARTIAL_VIEW_TIMEOUT => first,
            Some(_) | None => now,
        };
        self.0.set(Some((first, now)));
        now >= first + PARTIAL_VIEW_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::PartialView;

    #[test]
    fn separate_failovers_end_no_connection() {
        let view = PartialView::default();
        let lasts = [0, 1, 10, 11, 12, 13, 20]
            .map(|seconds| view.handle_response(Duration::from_secs(seconds)));
        assert_eq!(lasts, [false, false, false, false, true, true, false]);
    }
}
