//! Keeps the stored contacts of a shard equal to the nodes that are up, so that after a torn write
//! its replicas need not wait for a node that had been down before.
//!
//! Invariants
//! 1. Entries, votes and acknowledgements leave only for a node that is durably a contact.
//! 2. A node is removed only when everything that was sent to it is flushed here.

use std::rc::{Rc, Weak};

use replication::{LogIndex, Role, Term, planted};
use storage::{Engine, NodeSet};

use super::Groups;
use super::limits::{CONTACTS_RETRY_INTERVAL, CONTACTS_STARTUP_DELAY, TICK};
use super::shared::Shared;
use crate::host::Host;
use crate::replica::Replica;

impl<H: Host> Groups<H> {
    /// Starts to keep the contacts, before the first replica sends anything.
    pub(super) fn start_contacts(self: &Rc<Self>, engine: &Engine<H::Disk, H::Clock>) {
        let shared = &self.shared;
        if shared.settings.is_clustered && !self.keeps_contacts.replace(true) {
            shared.set_contacts(engine.contacts());
            let keeping = keep(Rc::downgrade(self), Rc::clone(shared), engine.clone());
            shared.host.spawn(Box::pin(keeping));
        }
    }
}

async fn keep<H: Host>(
    groups: Weak<Groups<H>>,
    shared: Rc<Shared<H>>,
    engine: Engine<H::Disk, H::Clock>,
) {
    let (clock, changed) = (&shared.clock, &shared.liveness_changed);
    let mut stored = engine.contacts();
    if stored != NodeSet::All {
        let is_decided = || {
            let up = shared.nodes_up();
            up == stored || stored.union(&up) != stored
        };
        changed
            .until_timeout(clock, CONTACTS_STARTUP_DELAY, is_decided)
            .await;
    }
    loop {
        let up = shared.nodes_up();
        let has_changed = || shared.nodes_up() != up;
        // New nodes come first, because their messages wait.
        let mut next = stored.union(&up);
        let is_addition = next != stored;
        if !is_addition && !planted!(DeadNodeStaysContact) {
            next = up.clone();
            shared.set_contacts(up.clone());
        }
        if next == stored {
            changed.until(has_changed).await;
        } else if (is_addition || flush_sent_entries(&groups, &shared, has_changed).await)
            && (is_addition && planted!(ContactNotStored) || engine.store_contacts(&next).await)
        {
            stored = next;
        } else {
            changed
                .until_timeout(clock, CONTACTS_RETRY_INTERVAL, has_changed)
                .await;
        }
    }
}

/// Waits until the leaders have flushed their present logs: they send entries before that, and may
/// still count an acknowledgement of a node that is down. False if the wait is cancelled.
async fn flush_sent_entries<H: Host>(
    groups: &Weak<Groups<H>>,
    shared: &Shared<H>,
    is_cancelled: impl Fn() -> bool,
) -> bool {
    let replicas = groups.upgrade().map(|groups| groups.all());
    for replica in replicas.unwrap_or_default() {
        let end = replica.with_raft(|raft| (raft.term(), raft.log().last_index()));
        while leads_unflushed(&replica, end) {
            let changed = &shared.liveness_changed;
            if changed
                .until_timeout(&shared.clock, TICK, &is_cancelled)
                .await
            {
                return false;
            }
        }
    }
    true
}

fn leads_unflushed<H: Host>(replica: &Replica<H>, (term, index): (Term, LogIndex)) -> bool {
    let is_unflushed = replica.with_raft(|raft| {
        raft.role() == Role::Leader && raft.term() == term && raft.log().persisted_index() < index
    });
    is_unflushed && replica.has_peers() && !replica.is_closed()
}
