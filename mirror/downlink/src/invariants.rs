//! The invariants of a downlink, as assertions. The simulator checks them after each input.

use std::collections::BTreeSet;

use mirror_policy::limits::DOWNLINK_APPENDS_MAX;

use super::Downlink;
use super::inlet::{Inlet, Phase};
use crate::question::Question;

impl Downlink {
    /// Asserts the invariants of the downlink and of its partitions:
    ///
    /// * `[downlink fetches]` A connection and a partition each have one fetch at a time.
    /// * `[downlink appends]` The appends in progress are counted and bounded.
    /// * `[downlink order]` Records are appended only after the start is stored, and never from
    ///   below the cursor.
    /// * `[downlink cursor]` The cursor is not ahead of the local log.
    ///
    /// # Panics
    /// If an invariant is broken, with its name.
    pub fn check_invariants(&self) {
        let (mut connections, mut partitions) = (BTreeSet::new(), BTreeSet::new());
        for (connection, purpose) in self.link.unanswered() {
            if let Question::Records(keys) | Question::Check(keys) = purpose {
                assert!(
                    connections.insert(connection) && keys.iter().all(|key| partitions.insert(key)),
                    "[downlink fetches] a second fetch on {connection:?}, of {keys:?}"
                );
            }
        }
        let appending = self
            .inlets
            .values()
            .filter(|inlet| inlet.appending.is_some());
        let count = appending.count();
        assert!(
            count == self.appends && count <= DOWNLINK_APPENDS_MAX,
            "[downlink appends] {count} are in progress, and {} are counted",
            self.appends
        );
        self.inlets.values().for_each(check_inlet);
    }
}

fn check_inlet(inlet: &Inlet) {
    if let Some(appending) = &inlet.appending {
        assert!(
            inlet.phase == Phase::Flowing && appending.taken.next_offset > inlet.cursor.next_offset,
            "[downlink order] {inlet:?}"
        );
    }
    assert!(
        !inlet.has_start() || inlet.cursor.local_offset <= inlet.local_end,
        "[downlink cursor] {inlet:?}"
    );
}
