//! All replicas of one shard, between the log engine, the clock and the links to other nodes.
//!
//! The links pull: a replica queues a position, and its records are read when the link can take
//! them. A dead or slow peer therefore holds no payload in memory. Groups that sleep have no timer;
//! they wake on a message, an append, or a change in a peer's liveness.

mod contacts;
mod invariants;
pub(crate) mod limits;
mod roles;
pub(crate) mod shared;
pub(crate) mod throttle;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use replication::NodeId;
use storage::{AppendError, Engine, LogEvents, PartitionLog};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;

use self::limits::{IDLE_TICK, MESSAGES_PER_PULL_MAX, TICK};
use self::shared::Shared;
use crate::host::{GroupOptions, Host, Observer, Settings};
use crate::message::{GroupFrame, GroupHeader};
use crate::replica::{OpenError, Replica, SpareLogs};

/// The replicas of one shard.
pub struct Groups<H: Host> {
    shared: Rc<Shared<H>>,
    by_key: RefCell<BTreeMap<LogKey, Rc<Replica<H>>>>,
    by_slot: RefCell<BTreeMap<u32, Rc<Replica<H>>>>,
    keeps_contacts: Cell<bool>,
}

/// Counts of the replicas of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// All replicas.
    pub replicas: usize,
    /// Ready leaders.
    pub leaders: usize,
    /// Leaders with fewer replicas in sync than are wanted.
    pub under_replicated: usize,
    /// Replicas that know of no leader.
    pub leaderless: usize,
    /// Replicas whose timers run.
    pub awake: usize,
    /// Copies that are being sent or wait to be.
    pub copies_sending: usize,
    /// Copies that are being received.
    pub copies_receiving: usize,
}

impl<H: Host> Groups<H> {
    /// No replicas yet, and every peer is down. In a cluster this starts the timer task.
    pub fn new(host: H, clock: H::Clock, settings: Settings) -> Rc<Self> {
        let groups = Rc::new(Self {
            shared: Rc::new(Shared::new(host, clock, settings)),
            by_key: RefCell::default(),
            by_slot: RefCell::default(),
            keeps_contacts: Cell::new(false),
        });
        if settings.is_clustered {
            let timers = run_timers(Rc::downgrade(&groups), Rc::clone(&groups.shared));
            groups.shared.host.spawn(Box::pin(timers));
        }
        if settings.is_witness {
            let freeing = roles::free_space(Rc::downgrade(&groups), Rc::clone(&groups.shared));
            groups.shared.host.spawn(Box::pin(freeing));
        }
        groups
    }

    /// Starts the replica of a log that was just recovered or created. Its first events follow
    /// later, never during this call.
    ///
    /// # Errors
    /// The stored Raft state is corrupt.
    pub fn open(
        self: &Rc<Self>,
        engine: &Engine<H::Disk, H::Clock>,
        log: PartitionLog<H::Disk, H::Clock>,
        options: GroupOptions,
        observer: Weak<dyn Observer>,
    ) -> Result<Rc<Replica<H>>, OpenError> {
        self.start_contacts(engine);
        let (key, slot) = (log.key(), log.slot());
        let replica = Replica::open(&self.shared, engine, log, options)?;
        self.by_key.borrow_mut().insert(key, Rc::clone(&replica));
        self.by_slot.borrow_mut().insert(slot, Rc::clone(&replica));
        self.shared.replica_count.set(self.by_key.borrow().len());
        replica.start(observer);
        Ok(replica)
    }

    /// Stops a replica. Its appends in progress end with an unknown outcome.
    pub fn close(&self, key: LogKey) {
        let Some(replica) = self.by_key.borrow_mut().remove(&key) else {
            return;
        };
        self.by_slot.borrow_mut().remove(&replica.log().slot());
        self.shared.replica_count.set(self.by_key.borrow().len());
        replica.close();
    }

    /// The replica of a partition, if it is on this shard.
    pub fn get(&self, key: LogKey) -> Option<Rc<Replica<H>>> {
        self.by_key.borrow().get(&key).cloned()
    }

    fn all(&self) -> Vec<Rc<Replica<H>>> {
        self.by_key.borrow().values().cloned().collect()
    }

    /// States from which version of the catalog all replicas have their wanted members.
    pub fn set_catalog_version(&self, version: u64) {
        self.shared.catalog_version.set(version);
    }

    /// Waits for votes, heartbeats and responses to send to `node`. Cancel-safe.
    pub async fn next_control(&self, node: NodeId) -> Vec<GroupHeader> {
        let peer = self.shared.peer(node);
        // A node that is down gets only heartbeats, which promise nothing.
        let may_send = || self.shared.is_contact(node) || !self.shared.is_up(node);
        let has_some = || !peer.control.borrow().is_empty() && may_send();
        peer.control_queued.until(has_some).await;
        let mut queue = peer.control.borrow_mut();
        let count = queue.len().min(MESSAGES_PER_PULL_MAX);
        let headers = queue.drain(..count).collect();
        if queue.is_empty() {
            queue.shrink_to(MESSAGES_PER_PULL_MAX >> 3);
        }
        headers
    }

    /// Waits for entries and parts of copies to send to `node`, about `bytes_max` of them; groups
    /// take turns. Only one call per peer may be pending. Dropping it loses frames, which is safe.
    pub async fn next_data(&self, node: NodeId, bytes_max: usize) -> Vec<GroupFrame> {
        let peer = self.shared.peer(node);
        let (mut frames, mut bytes) = (Vec::new(), 0);
        loop {
            let next = match self.shared.is_contact(node) {
                true => peer.data.borrow_mut().pop_front(),
                false => None,
            };
            match next.map(|replica| replica.upgrade()) {
                Some(Some(replica)) => {
                    let frame = replica.next_frame(node, bytes_max.saturating_sub(bytes));
                    if let Some(frame) = frame.await {
                        bytes += frame.payload.iter().map(Bytes::len).sum::<usize>();
                        frames.push(frame);
                    }
                    // The next batch might be far larger than what is left.
                    if bytes > bytes_max >> 1 || frames.len() >= MESSAGES_PER_PULL_MAX {
                        return frames;
                    }
                }
                Some(None) => {}
                None if !frames.is_empty() => return frames,
                None => {
                    let has_some =
                        || !peer.data.borrow().is_empty() && self.shared.is_contact(node);
                    peer.data_queued.until(has_some).await;
                }
            }
        }
    }

    /// Handles a frame from another node. One for a group that is not here is ignored: the catalogs
    /// of the two nodes differ for a moment.
    pub fn handle_frame(&self, from: NodeId, header: GroupHeader, payload: Bytes) {
        if let Some(replica) = self.get(header.group) {
            if header.needs_leader_flush {
                replica.require_own_flush(from, &header.message);
            }
            replica.handle_message(from, header.message, (payload, header.urgency));
        }
    }

    /// A node is reachable.
    pub fn handle_peer_up(&self, node: NodeId) {
        if self.shared.is_up(node) {
            return;
        }
        let now = self.shared.now();
        let peer = self.shared.peer(node);
        peer.up_since.set(Some(now));
        peer.is_lost.set(false);
        self.shared.liveness_changed.notify();
        peer.control.replace(VecDeque::new());
        for replica in self.all() {
            replica.handle_peer_up(node);
        }
    }

    /// A node is unreachable, or has restarted.
    pub fn handle_peer_down(&self, node: NodeId) {
        let peer = self.shared.peer(node);
        if peer.up_since.take().is_none() {
            return;
        }
        self.shared.liveness_changed.notify();
        peer.control.replace(VecDeque::new());
        for replica in self.all() {
            replica.handle_peer_down(node);
        }
    }

    /// A node that is down has lost its data directory. No suspect replica waits for it, unless it
    /// comes up again.
    pub fn handle_peer_lost(&self, node: NodeId) {
        self.shared.set_lost(node);
    }

    /// Names the nodes that are being removed or replaced.
    pub fn set_leaving_nodes(&self, nodes: Vec<NodeId>) {
        self.shared.leaving_nodes.replace(nodes);
    }

    /// While set, leaders hand over and no replica stands for election.
    pub fn set_draining(&self, is_draining: bool) {
        self.shared.is_draining.set(is_draining);
        for replica in self.all() {
            replica.maintain();
        }
    }

    /// While set, no leadership is handed to `node`.
    pub fn set_peer_draining(&self, node: NodeId, is_draining: bool) {
        self.shared.peer(node).is_draining.set(is_draining);
    }

    /// While set, `node` becomes no voter, because its release may yet be refused.
    pub fn set_peer_unverified(&self, node: NodeId, is_unverified: bool) {
        self.shared.peer(node).is_unverified.set(is_unverified);
    }

    /// Names the nodes, this one included, that lead only where no other voter can.
    pub fn set_drained_nodes(&self, nodes: Vec<NodeId>) {
        if *self.shared.drained_nodes.borrow() != nodes {
            self.shared.drained_nodes.replace(nodes);
            for replica in self.all() {
                replica.maintain();
            }
        }
    }

    /// Names the logs that rebuilds have set aside, before any replica is opened.
    pub fn set_spare_logs(&self, spares: SpareLogs) {
        self.shared.spares.replace(spares);
    }

    /// Whether any of those still waits for its verified copy.
    pub fn has_spares(&self) -> bool {
        self.by_key.borrow().values().any(|one| one.has_spare())
    }

    /// Limits what all copies and the backlogs of new replicas send together.
    pub fn set_copy_rate(&self, bytes_per_second: u64) {
        self.shared.throttle.set_rate(bytes_per_second);
    }

    /// The disk of `node`, which may be this one, is failing. For the next `period` it counts as
    /// drained: it leads only where no other voter can.
    pub fn handle_failing_disk(&self, node: NodeId, period: std::time::Duration) {
        let until = self.shared.now() + period;
        self.shared.failing_disks.borrow_mut().insert(node, until);
        if node == self.shared.settings.node {
            for replica in self.all() {
                replica.maintain();
            }
        }
    }

    /// How many replicas lead although another voter could take over.
    pub fn transferable_count(&self) -> usize {
        let replicas = self.by_key.borrow();
        let transferable = replicas.values().filter(|one| one.successor().is_some());
        transferable.count()
    }

    /// Counts the replicas by their state.
    pub fn stats(&self) -> GroupStats {
        let mut stats = GroupStats::default();
        for replica in self.by_key.borrow().values() {
            replica.count(&mut stats);
        }
        stats
    }

    /// The replica of the log that the engine knows by this number.
    pub fn of_slot(&self, slot: u32) -> Option<Rc<Replica<H>>> {
        self.by_slot.borrow().get(&slot).cloned()
    }
}

impl<H: Host> LogEvents for Groups<H> {
    fn handle_persisted(&self, slot: u32, last_index: u64, term: u32) {
        if let Some(replica) = self.of_slot(slot) {
            replica.handle_persisted(last_index, term);
        }
    }

    fn handle_hard_state_persisted(&self, slot: u32, term: u32, vote: Option<i32>) {
        if let Some(replica) = self.of_slot(slot) {
            replica.handle_hard_state_persisted(term, vote);
        }
    }

    fn handle_failed(&self, slot: u32, error: &AppendError) {
        if let Some(replica) = self.of_slot(slot) {
            replica.fail(error);
        }
    }
}

/// Ticks the replicas that are awake, and visits all of them at the sweep interval.
async fn run_timers<H: Host>(groups: Weak<Groups<H>>, shared: Rc<Shared<H>>) {
    let mut swept_at = shared.now();
    loop {
        let is_any_awake = || !shared.awake.borrow().is_empty();
        let waiting = shared
            .woken
            .until_timeout(&shared.clock, IDLE_TICK, is_any_awake);
        if waiting.await {
            shared.clock.sleep(TICK).await;
        }
        let Some(groups) = groups.upgrade() else {
            return;
        };
        for replica in shared.awake.take().iter().filter_map(Weak::upgrade) {
            replica.tick();
        }
        if shared.now().saturating_sub(swept_at) >= shared.settings.sweep_interval {
            swept_at = shared.now();
            for replica in groups.all() {
                replica.sweep();
            }
        }
    }
}
