//! Announces the leaderships of a shard to this node's leader table and to the other nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;

use cluster::LeaderStatus;
use cluster::leaders::{Announcement, Claim, InSync, Source};
use kafka_lite::catalog::CatalogSnapshot;
use storage::LogKey;

use super::Endpoint;
use crate::route::CONTROLLER_KEY;
use crate::shard::Shard;

/// The partitions that one shard leads.
#[derive(Default)]
pub(super) struct Claims(RefCell<BTreeMap<LogKey, Claim>>);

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
    endpoint
        .leaders()
        .handle_announcement(source, Announcement { key, claim });
    for session in peers.sessions.borrow().values() {
        if let Some(outbound) = &*session.outbound.borrow() {
            outbound.announce(key);
        }
    }
}

/// Forgets the partitions of deleted topics.
pub(super) fn prune(endpoint: &Endpoint, catalog: &CatalogSnapshot) {
    let exists =
        |key: &LogKey| *key == CONTROLLER_KEY || catalog.topic_by_id(&key.topic_id).is_some();
    endpoint.leaders().prune(exists);
}
