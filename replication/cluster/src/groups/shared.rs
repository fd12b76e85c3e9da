//! What the replicas of one shard share: the state of peers, their queues, and the timer's list.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use kafka_lite::order::CollectByInsert;
use replication::NodeId;
use storage::NodeSet;
use storage_segments::disk::Clock;
use storage_segments::notify::Changes;

use super::limits::{CONTROL_MESSAGES_BASE, CONTROL_MESSAGES_PER_REPLICA, WARNING_INTERVAL};
use super::throttle::Throttle;
use crate::host::{Host, Roles, Settings};
use crate::message::GroupHeader;
use crate::replica::{Replica, SpareLogs};

/// State of a shard that its replicas use.
pub(crate) struct Shared<H: Host> {
    pub(crate) host: H,
    pub(crate) clock: H::Clock,
    pub(crate) settings: Settings,
    peers: RefCell<BTreeMap<NodeId, Rc<Peer<H>>>>,
    /// A peer has come up or gone down.
    pub(super) liveness_changed: Changes,
    /// The nodes that the links may send to; see `contacts`.
    contacts: RefCell<NodeSet>,
    /// Replicas whose timers run.
    pub(super) awake: RefCell<Vec<Weak<Replica<H>>>>,
    pub(super) woken: Changes,
    pub(super) replica_count: Cell<usize>,
    pub(crate) is_draining: Cell<bool>,
    pub(super) drained_nodes: RefCell<Vec<NodeId>>,
    /// The nodes that are being removed or replaced.
    pub(crate) leaving_nodes: RefCell<Vec<NodeId>>,
    pub(crate) throttle: Throttle<H>,
    /// Version of the catalog from which the replicas have their wanted members.
    pub(crate) catalog_version: Cell<u64>,
    /// Until when the disk of a node, which may be this one, counts as failing.
    pub(super) failing_disks: RefCell<BTreeMap<NodeId, Duration>>,
    pub(crate) roles: RefCell<Roles>,
    pub(crate) spares: RefCell<SpareLogs>,
    pub(super) overflow_count: Cell<u64>,
    pub(crate) copies_started: Cell<u64>,
    pub(crate) copies_running: Cell<usize>,
    pub(crate) copy_ended: Changes,
    warned_at: Cell<Option<Duration>>,
}

/// Another node, as this shard sees it.
pub(crate) struct Peer<H: Host> {
    /// `None` while it is down.
    pub(super) up_since: Cell<Option<Duration>>,
    pub(super) is_draining: Cell<bool>,
    /// It may run a release that is about to be refused.
    pub(super) is_unverified: Cell<bool>,
    /// It is down, and its data directory is known to be empty or corrupt, or was abandoned.
    pub(super) is_lost: Cell<bool>,
    pub(super) control: RefCell<VecDeque<GroupHeader>>,
    pub(super) control_queued: Changes,
    /// Replicas that have entries or a part of a copy for it, each at most once.
    pub(super) data: RefCell<VecDeque<Weak<Replica<H>>>>,
    pub(super) data_queued: Changes,
}

impl<H: Host> Shared<H> {
    pub(super) fn new(host: H, clock: H::Clock, settings: Settings) -> Self {
        Self {
            host,
            clock,
            settings,
            peers: RefCell::default(),
            liveness_changed: Changes::default(),
            contacts: RefCell::default(),
            awake: RefCell::default(),
            woken: Changes::default(),
            replica_count: Cell::new(0),
            is_draining: Cell::new(false),
            drained_nodes: RefCell::default(),
            leaving_nodes: RefCell::default(),
            throttle: Throttle::new(settings.copy_bytes_per_second),
            catalog_version: Cell::new(0),
            failing_disks: RefCell::default(),
            roles: RefCell::default(),
            spares: RefCell::default(),
            overflow_count: Cell::new(0),
            copies_started: Cell::new(0),
            copies_running: Cell::new(0),
            copy_ended: Changes::default(),
            warned_at: Cell::new(None),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(super) fn peer(&self, node: NodeId) -> Rc<Peer<H>> {
        let mut peers = self.peers.borrow_mut();
        let peer = peers.entry(node).or_insert_with(|| {
            Rc::new(Peer {
                up_since: Cell::new(None),
                is_draining: Cell::new(false),
                is_unverified: Cell::new(false),
                is_lost: Cell::new(false),
                control: RefCell::default(),
                control_queued: Changes::default(),
                data: RefCell::default(),
                data_queued: Changes::default(),
            })
        });
        Rc::clone(peer)
    }

    pub(crate) fn up_since(&self, node: NodeId) -> Option<Duration> {
        self.peers.borrow().get(&node)?.up_since.get()
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.up_since(node).is_some()
    }

    pub(crate) fn nodes_up(&self) -> NodeSet {
        let peers = self.peers.borrow();
        let up = peers.keys().filter(|node| self.is_up(**node));
        NodeSet::Only(up.map(|node| node.0).collect_by_insert())
    }

    pub(crate) fn is_contact(&self, node: NodeId) -> bool {
        self.contacts.borrow().contains(node.0)
    }

    pub(super) fn set_contacts(&self, contacts: NodeSet) {
        self.contacts.replace(contacts);
        for peer in self.peers.borrow().values() {
            peer.control_queued.notify();
            peer.data_queued.notify();
        }
    }

    pub(crate) fn nodes_lost(&self) -> Vec<NodeId> {
        let peers = self.peers.borrow();
        peers
            .keys()
            .copied()
            .filter(|node| self.is_lost(*node))
            .collect()
    }

    /// Has no effect on a node that is up.
    pub(crate) fn set_lost(&self, node: NodeId) {
        if node != self.settings.node {
            self.peer(node).is_lost.set(!self.is_up(node));
        }
    }

    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        let peers = self.peers.borrow();
        peers.get(&node).is_some_and(|peer| peer.is_lost.get())
    }

    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        self.leaving_nodes.borrow().contains(&node)
    }

    /// A node with a failing disk counts as drained too.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.drained_nodes.borrow().contains(&node) || self.is_disk_failing(node)
    }

    pub(crate) fn is_witness(&self, node: NodeId) -> bool {
        match node == self.settings.node {
            true => self.settings.is_witness,
            false => self.roles.borrow().witnesses.contains(&node),
        }
    }

    pub(crate) fn is_standby(&self, node: NodeId) -> bool {
        self.roles.borrow().standby == Some(node)
    }

    pub(crate) fn is_peer_draining(&self, node: NodeId) -> bool {
        let peers = self.peers.borrow();
        peers.get(&node).is_some_and(|peer| peer.is_draining.get())
    }

    pub(crate) fn is_peer_unverified(&self, node: NodeId) -> bool {
        let peers = self.peers.borrow();
        peers
            .get(&node)
            .is_some_and(|peer| peer.is_unverified.get())
    }

    fn is_disk_failing(&self, node: NodeId) -> bool {
        let failing = self.failing_disks.borrow();
        failing.get(&node).is_some_and(|until| self.now() < *until)
    }

    /// Queues a message without payload, unless the peer is down or its queue is full.
    pub(crate) fn send_control(&self, to: NodeId, header: GroupHeader) {
        if self.is_up(to) {
            self.queue_control(to, header);
        }
    }

    /// Queues a message also for a peer that is down: it may still hear this node.
    pub(crate) fn queue_control(&self, to: NodeId, header: GroupHeader) {
        let peer = self.peer(to);
        let limit = CONTROL_MESSAGES_BASE + CONTROL_MESSAGES_PER_REPLICA * self.replica_count.get();
        if peer.control.borrow().len() < limit {
            peer.control.borrow_mut().push_back(header);
            peer.control_queued.notify();
        }
    }

    /// Gives a replica a turn on the data link to a peer.
    pub(crate) fn queue_data(&self, to: NodeId, replica: Weak<Replica<H>>) {
        let peer = self.peer(to);
        peer.data.borrow_mut().push_back(replica);
        peer.data_queued.notify();
    }

    /// Adds a replica to those that get ticks.
    pub(crate) fn add_awake(&self, replica: Weak<Replica<H>>) {
        self.awake.borrow_mut().push(replica);
        self.woken.notify();
    }

    /// Whether a warning is due: one cause usually affects many groups, again and again.
    pub(crate) fn may_warn(&self) -> bool {
        let (now, last) = (self.now(), self.warned_at.get());
        let is_due = last.is_none_or(|last| now.saturating_sub(last) >= WARNING_INTERVAL);
        if is_due {
            self.warned_at.set(Some(now));
        }
        is_due
    }
}
