//! Who leads each partition, as the leaders announce it. Nothing here is logged or stored.
//!
//! Invariants        1. the term of a partition never goes back, also while it has no leader.
//!                   2. an announcement lasts only as long as the link that carried it.

use std::collections::BTreeMap;

use replication::limits::VOTERS_MAX;
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;

/// The replicas that are in sync, the leader included. During a change there are two voter sets.
pub type InSync = heapless::Vec<i32, { 2 * VOTERS_MAX }>;

/// What a leader says about its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The term in which it leads.
    pub term: u32,
    /// The voters that have caught up.
    pub in_sync: InSync,
}

/// The sender has become leader, has another in-sync set, or has stopped leading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The partition.
    pub key: LogKey,
    /// `None` withdraws the sender's claim.
    pub claim: Option<Claim>,
}

/// Where an announcement comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// The sender.
    pub node: i32,
    /// The link that carried it; 0 for this node's own.
    pub link: u64,
}

/// The newest known leadership of every partition.
#[derive(Debug, Default)]
pub struct LeaderTable {
    entries: BTreeMap<LogKey, Entry>,
}

#[derive(Debug)]
struct Entry {
    /// `None` once the claim has ended; its term still counts.
    leader: Option<Source>,
    claim: Claim,
}

impl LeaderTable {
    /// Applies an announcement unless a higher term is known.
    pub fn handle_announcement(&mut self, source: Source, announcement: Announcement) {
        let Announcement { key, claim } = announcement;
        match (claim, self.entries.get_mut(&key)) {
            (Some(claim), Some(known)) if claim.term < known.claim.term => {}
            (Some(claim), _) => {
                let leader = Some(source);
                self.entries.insert(key, Entry { leader, claim });
            }
            (None, Some(known)) if known.leader == Some(source) => known.leader = None,
            (None, _) => {}
        }
    }

    /// A log on this node has an entry of `term`, so all earlier leaderships have ended.
    pub fn handle_stored_term(&mut self, key: LogKey, term: u32) {
        if term > self.term(&key) {
            let claim = Claim {
                term,
                in_sync: InSync::new(),
            };
            self.entries.insert(
                key,
                Entry {
                    leader: None,
                    claim,
                },
            );
        }
    }

    /// Ends all claims that came over a link.
    pub fn handle_link_closed(&mut self, source: Source) {
        for entry in self.entries.values_mut() {
            entry.leader.take_if(|leader| *leader == source);
        }
    }

    /// The node that leads a partition, with its claim.
    pub fn leader(&self, key: &LogKey) -> Option<(i32, &Claim)> {
        let entry = self.entries.get(key)?;
        Some((entry.leader?.node, &entry.claim))
    }

    /// The term of the latest known leader of a partition, or 0, in which nobody leads.
    pub fn term(&self, key: &LogKey) -> u32 {
        self.entries.get(key).map_or(0, |entry| entry.claim.term)
    }

    /// Forgets partitions that have no leader and no longer exist. One with a leader stays: the
    /// caller's catalog may lag behind the announcement.
    pub fn prune(&mut self, exists: impl Fn(&LogKey) -> bool) {
        self.entries
            .retain(|key, entry| entry.leader.is_some() || exists(key));
    }
}

#[cfg(test)]
mod tests {
    use storage_segments::log_key::LogKey;

    use super::{Announcement, Claim, InSync, LeaderTable, Source};

    const KEY: LogKey = LogKey {
        topic_id: [1; 16],
        partition: 0,
    };

    /// Returns the leader and its term afterwards.
    fn announce(
        table: &mut LeaderTable,
        from: (i32, u64),
        term: Option<u32>,
    ) -> Option<(i32, u32)> {
        let (node, link) = from;
        let claim = term.map(|term| Claim {
            term,
            in_sync: InSync::new(),
        });
        table.handle_announcement(Source { node, link }, Announcement { key: KEY, claim });
        table.leader(&KEY).map(|(node, claim)| (node, claim.term))
    }

    #[test]
    fn a_deposed_leader_neither_replaces_nor_withdraws_its_successor() {
        let table = &mut LeaderTable::default();
        assert_eq!(announce(table, (1, 1), Some(4)), Some((1, 4)));
        assert_eq!(announce(table, (2, 2), Some(5)), Some((2, 5)));
        assert_eq!(announce(table, (1, 1), Some(4)), Some((2, 5)));
        assert_eq!(announce(table, (1, 1), None), Some((2, 5)));
        assert_eq!(announce(table, (2, 2), None), None);
        assert_eq!(announce(table, (1, 1), Some(4)), None);
    }

    #[test]
    fn a_claim_ends_with_its_link_and_returns_over_the_next() {
        let table = &mut LeaderTable::default();
        announce(table, (1, 1), Some(4));
        table.handle_link_closed(Source { node: 1, link: 1 });
        assert_eq!(table.leader(&KEY), None);
        assert_eq!(announce(table, (1, 2), Some(4)), Some((1, 4)));
        table.handle_link_closed(Source { node: 1, link: 1 });
        assert!(table.leader(&KEY).is_some());
    }

    #[test]
    fn the_term_starts_at_the_stored_one_and_outlasts_its_leader() {
        let table = &mut LeaderTable::default();
        table.handle_stored_term(KEY, 4);
        assert_eq!(announce(table, (1, 1), Some(3)), None);
        assert_eq!(table.term(&KEY), 4);
        assert_eq!(announce(table, (2, 2), Some(4)), Some((2, 4)));
        table.handle_stored_term(KEY, 4);
        assert!(table.leader(&KEY).is_some());
        announce(table, (2, 2), Some(5));
        announce(table, (2, 2), None);
        table.handle_stored_term(KEY, 4);
        assert_eq!(table.term(&KEY), 5);
    }

    #[test]
    fn only_a_deleted_partition_without_a_leader_is_forgotten() {
        let table = &mut LeaderTable::default();
        announce(table, (1, 1), Some(4));
        table.prune(|_| false);
        assert!(table.leader(&KEY).is_some());
        announce(table, (1, 1), None);
        table.prune(|_| true);
        assert_eq!(announce(table, (2, 2), Some(1)), None);
        table.prune(|_| false);
        assert_eq!(announce(table, (2, 2), Some(1)), Some((2, 1)));
    }
}
