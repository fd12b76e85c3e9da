//! Which further failures a cluster survives, from the present state of its groups.

use std::collections::BTreeSet;

/// One Raft group: a partition, or the controller.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    /// The nodes that vote.
    pub voters: &'a [i32],
    /// The nodes that are up and have caught up; none if the group has no leader.
    pub in_sync: &'a [i32],
}

/// What the groups that were added survive together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tolerance {
    failures: Option<usize>,
    critical: BTreeSet<i32>,
}

impl Tolerance {
    /// Adds a group, and returns how many more of its voters may fail.
    pub fn add(&mut self, group: Group<'_>) -> usize {
        let working = || group.voters.iter().filter(|id| group.in_sync.contains(id));
        let majority = (group.voters.len() >> 1) + 1;
        let spare = working().count().saturating_sub(majority);
        if spare == 0 {
            self.critical.extend(working());
        }
        self.failures = Some(self.failures.map_or(spare, |least| least.min(spare)));
        spare
    }

    /// How many nodes, whichever they are, may fail while every group goes on without a loss.
    pub fn failures(&self) -> usize {
        self.failures.unwrap_or(0)
    }

    /// The nodes whose failure alone would stop a group, ascending.
    pub fn critical_nodes(&self) -> Vec<i32> {
        self.critical.iter().copied().collect()
    }
}
