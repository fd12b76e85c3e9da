//! The contacts of a shard: the nodes to which it may send entries, votes and acknowledgements.
//!
//! Invariant         the stored contacts include every node that knows of a write which recovery
//!                   could discard as torn. The head and its copy cover all earlier
//!                   writes.
//! Layout            a cursor of the shard; docs/formats/journal-head.md

use std::collections::BTreeSet;

use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};
use storage_segments::disk::{Clock, Disk};

use crate::engine::{Engine, EngineState};

const CURSOR: &[u8] = b"contacts";

/// Some nodes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeSet {
    /// Any node.
    #[default]
    All,
    /// Those with these ids.
    Only(BTreeSet<u32>),
}

impl NodeSet {
    /// No node.
    pub const EMPTY: Self = Self::Only(BTreeSet::new());

    /// Whether `node` is one of them.
    pub fn contains(&self, node: u32) -> bool {
        match self {
            Self::All => true,
            Self::Only(nodes) => nodes.contains(&node),
        }
    }

    /// The nodes that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Only(one), Self::Only(other)) => Self::Only(one | other),
            (Self::All, _) | (_, Self::All) => Self::All,
        }
    }
}

impl<D: Disk, C: Clock> EngineState<D, C> {
    /// The contacts, if that run of the engine has stored them. An older release keeps the cursor
    /// without obeying it.
    fn contacts_of(&self, incarnation: u64) -> Option<NodeSet> {
        let cursors = self.cursors.borrow();
        let (writer, contacts): (u64, NodeSet) = postcard::from_bytes(cursors.get(CURSOR)?).ok()?;
        (writer == incarnation).then_some(contacts)
    }

    pub(super) fn contacts(&self) -> NodeSet {
        self.contacts_of(self.journal.incarnation())
            .unwrap_or_default()
    }

    /// Takes over the contacts of the run that wrote the last valid commit.
    pub(super) fn inherit_contacts(&self, incarnation: u64) {
        match self.contacts_of(incarnation) {
            Some(contacts) if self.options.is_cluster_member => self.queue_contacts(&contacts),
            Some(_) | None => self.forget_exposures(),
        }
    }

    fn queue_contacts(&self, contacts: &NodeSet) {
        let value = to_postcard(&(self.journal.incarnation(), contacts));
        self.queue_cursor(CURSOR, &value);
    }
}

impl<D: Disk, C: Clock> Engine<D, C> {
    /// The contacts that were stored last.
    pub fn contacts(&self) -> NodeSet {
        self.shared.contacts()
    }

    /// Replaces the contacts, and returns whether that is durable. The caller has stopped sending
    /// to the nodes that it removes, and sends to those that it adds only afterwards.
    pub async fn store_contacts(&self, contacts: &NodeSet) -> bool {
        let shared = &self.shared;
        let removes_any = shared.contacts().union(contacts) != *contacts;
        let is_covered =
            !removes_any || shared.flush_head().await && shared.renew_head_copy().await;
        if !is_covered || shared.closing.get() {
            return false;
        }
        shared.queue_contacts(contacts);
        if !removes_any {
            // If this fails, the next commit proves this one. A full disk must not keep a node out.
            shared.flush_head().await;
        }
        shared.journal.flush().await.is_ok() && (removes_any || shared.renew_head_copy().await)
    }
}
