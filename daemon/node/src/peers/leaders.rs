//! Announces the leaderships of a shard to this node's leader table and to the other nodes, and
//! reads that table without a lock while it does not change.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use cluster::LeaderStatus;
use cluster::leaders::{Announcement, Claim, InSync, Source};
use kafka_lite::catalog::CatalogSnapshot;
use storage_segments::log_key::LogKey;

use super::Endpoint;
use crate::route::CONTROLLER_KEY;
use crate::shard::Shard;

/// The partitions that one shard leads.
#[derive(Default)]
pub(super) struct Claims(RefCell<BTreeMap<LogKey, Claim>>);

/// What one shard has read from the leader table since its last change.
#[derive(Default)]
pub(super) struct LeaderCache {
    version: Cell<u64>,
    /// The node and its term.
    leaders: RefCell<BTreeMap<LogKey, Option<(i32, u32)>>>,
}

/// The node that leads a partition, with its term.
pub(crate) fn leader_of(shard: &Shard, endpoint: &Endpoint, key: LogKey) -> Option<(i32, u32)> {
    let (cache, version) = (&shard.peers().leader_cache, endpoint.leaders_version());
    let mut leaders = cache.leaders.borrow_mut();
    if cache.version.replace(version) != version {
        leaders.clear();
    }
    *leaders.entry(key).or_insert_with(|| {
        let table = endpoint.leaders();
        table.leader(&key).map(|(node, claim)| (node, claim.term))
    })
}

impl Claims {
    pub(super) fn keys(&self) -> Vec<LogKey> {
        self.0.borrow().keys().copied().collect()
    }

    /// The present state of a partition.
    pub(super) fn announcement(&self, key: LogKey) -> Announcement {
        let claim = self.0.borrow().get(&key).cloned();
        Announcement { key, claim }
    }
}

/// A replica of this shard has gained or lost its leadership, or has another in-sync set.
pub(crate) fn announce(shard: &Shard, key: LogKey, status: Option<LeaderStatus>) {
    let Some(endpoint) = &shard.process().endpoint else {
        return;
    };
    let claim = status.map(|status| {
        let nodes = status.in_sync.iter();
        let nodes = nodes.filter_map(|node| i32::try_from(node.0).ok());
        Claim {
            term: status.term,
            in_sync: nodes.take(InSync::new().capacity()).collect(),
        }
    });
    let peers = shard.peers();
    let before = match &claim {
        Some(claim) => peers.claims.0.borrow_mut().insert(key, claim.clone()),
        None => peers.claims.0.borrow_mut().remove(&key),
    };
    if before == claim {
        return;
    }
    let source = Source {
        node: shard.node_id(),
        link: 0,
    };
    endpoint.change_leaders(|table| table.handle_announcement(source, Announcement { key, claim }));
    for session in peers.sessions.borrow().values() {
        if let Some(outbound) = &*session.outbound.borrow() {
            outbound.announce(key);
        }
    }
}

/// A replica of this shard has opened a log that ends in `term`.
pub(crate) fn handle_stored_term(shard: &Shard, key: LogKey, term: u32) {
    if let Some(endpoint) = &shard.process().endpoint {
        endpoint.change_leaders(|table| table.handle_stored_term(key, term));
    }
}

/// Forgets the partitions of deleted topics.
pub(super) fn prune(endpoint: &Endpoint, catalog: &CatalogSnapshot) {
    let exists =
        |key: &LogKey| *key == CONTROLLER_KEY || catalog.topic_by_id(&key.topic_id).is_some();
    endpoint.change_leaders(|table| table.prune(exists));
}
