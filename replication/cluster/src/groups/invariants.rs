//! What must hold of the replicas of one shard whenever none of their tasks is running.

use std::rc::{Rc, Weak};

use replication::NodeId;

use super::Groups;
use super::limits::COPIES_MAX;
use super::shared::Shared;
use crate::host::Host;
use crate::replica::Replica;

impl<H: Host> Groups<H> {
    /// Asserts the [invariants of each replica](Replica::check_invariants), and those of the shard:
    ///
    /// * `[groups index]` Exactly the open replicas are found by their key and by their slot.
    /// * `[groups timers]` A replica that waits for a tick is in the timer's list once, and no
    ///   other is.
    /// * `[groups copies]` No more copies are being sent than the limit allows.
    ///
    /// # Panics
    /// If one is broken, with its name. Not to be called from an observer or a waiter.
    pub fn check_invariants(&self) {
        let (by_key, by_slot) = (self.by_key.borrow(), self.by_slot.borrow());
        let counts = [by_key.len(), by_slot.len(), self.shared.replica_count.get()];
        assert!(
            counts == [by_key.len(); 3],
            "[groups index] the replicas by key, by slot and as counted are {counts:?}"
        );
        let awake = self.shared.awake.borrow();
        for (key, replica) in by_key.iter() {
            let of_slot = by_slot.get(&replica.log().slot());
            assert!(
                replica.log().key() == *key
                    && of_slot.is_some_and(|other| Rc::ptr_eq(other, replica))
                    && !replica.is_closed(),
                "[groups index] {replica:?} is closed, or has the key or slot of another replica"
            );
            let is_same = |other: &&Weak<Replica<H>>| other.as_ptr() == Rc::as_ptr(replica);
            let listed = awake.iter().filter(is_same).count();
            assert!(
                listed == usize::from(replica.is_listed()),
                "[groups timers] {replica:?} is in the timer's list {listed} times"
            );
            replica.check_invariants();
        }
        let running = self.shared.copies_running.get();
        assert!(
            running <= COPIES_MAX,
            "[groups copies] {running} are running"
        );
    }
}

impl<H: Host> Shared<H> {
    /// Whether `replica` has a turn on the data link to `node`.
    pub(crate) fn is_queued(&self, node: NodeId, replica: &Weak<Replica<H>>) -> bool {
        let peer = self.peer(node);
        let queue = peer.data.borrow();
        queue.iter().any(|other| other.ptr_eq(replica))
    }
}
