//! Finds the other nodes, sends them beats, and tells every shard which of them are up.
//!
//! All of it runs on shard 0. Addresses come from the catalog, from the seeds, and from the
//! greetings of nodes that connect, so a node that has moved is found without a quorum.
//!
//! Invariants        1. a link for beats is never closed because a node is down. Two nodes would
//!                      otherwise take each other down in turns.
//!                   2. a node that receives beats sends them, even if its timers do not fire.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::control::{GreetingAppendix, MemberRelease};
use cluster::link::{Beat, FrameLimits, Lane, NodeCard};
use cluster::liveness::{BEAT_INTERVAL, BeatSource, Change, DownReason, Liveness};
use daemon_config::HostPort;
use daemon_node_base::ShardId;
use daemon_runtime::notify::{Notify, Step};
use daemon_runtime::task;
use kafka_lite::backoff::Backoff;
use storage_segments::disk::Clock;
use tracing::{debug, info, warn};

use super::dial::{DialError, dial};
use super::limits::{
    BEAT_LINK_IDLE_MAX, PROGRESS_INTERVAL, REDIAL_PAUSE_MAX, REDIAL_PAUSE_MIN, REFUSED_PAUSE,
    SEED_SEARCH_PAUSE, STALL_MAX,
};
use super::link::Link;
use super::resolver::needs_name_server;
use super::time::Clocks;
use super::{Endpoint, leaders, raft_id, session, until, within};
use crate::health;
use crate::shard::Shard;

/// The shard that sends and receives the beats of the node.
pub(super) const SHARD: ShardId = 0;

/// What shard 0 knows about all nodes.
#[derive(Default)]
pub(super) struct Watch {
    liveness: RefCell<Liveness>,
    pub(super) clocks: Clocks,
    contacts: RefCell<BTreeMap<i32, Rc<Contact>>>,
    /// When each shard last reported progress.
    progress: RefCell<BTreeMap<ShardId, Duration>>,
    /// On each shard: ends the pause between two of its reports.
    progress_requested: Notify,
    /// Every shard has opened its log engine.
    pub(super) all_open: Step,
    is_stalled: Cell<bool>,
    is_draining: Cell<bool>,
}

/// A node that gets beats.
#[derive(Default)]
struct Contact {
    /// From its latest greeting.
    address: RefCell<Option<HostPort>>,
    /// Ends a pause between two beats, or between two attempts to connect.
    wake: Notify,
    /// When the pause after the latest beat began; `None` without a link.
    last_beat: Cell<Option<Duration>>,
    /// It has announced its shutdown, so that its absence is no surprise.
    is_leaving: Cell<bool>,
    is_outage_logged: Cell<bool>,
}

impl Watch {
    /// Whether another process with the card's node id is up.
    pub(super) fn is_taken(&self, card: &NodeCard) -> bool {
        self.liveness.borrow().is_taken(card.node, card.process_id)
    }

    pub(super) fn nodes_up(&self) -> Vec<i32> {
        self.liveness.borrow().nodes_up()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.get()
    }

    /// Tells all nodes at once that this one is shutting down.
    pub(super) fn start_draining(&self) {
        self.is_draining.set(true);
        for contact in self.contacts.borrow().values() {
            contact.wake.notify();
        }
    }

    /// The shard that has not reported progress for too long, if there is one.
    pub(super) fn stalled_shard(&self, now: Duration) -> Option<ShardId> {
        let progress = self.progress.borrow();
        let stalled = progress.iter().find(|(_, at)| **at + STALL_MAX < now);
        stalled.map(|(shard, _)| *shard)
    }
}

/// Reports to shard 0 for as long as this shard runs and its journal completes what is due.
pub(super) async fn report_progress(shard: Rc<Shard>) {
    let mut commits_before = None;
    loop {
        let (commits, has_due_commits) = health::journal_progress(&shard);
        // A full disk is no stall: the node still votes, and its replicas say that they are full.
        let is_full = shard.state().engine().stats().shortage.is_some();
        if commits_before.replace(commits) != Some(commits) || !has_due_commits || is_full {
            let (id, now) = (shard.id(), shard.clock().now());
            shard.send(SHARD, move |first| {
                let watch = &first.peers().watch;
                watch.progress.borrow_mut().insert(id, now);
                if watch.progress.borrow().len() == usize::from(first.shard_count()) {
                    watch.all_open.take();
                }
            });
        }
        let requested = &shard.peers().watch.progress_requested;
        requested.wait_at_most(Some(PROGRESS_INTERVAL)).await;
    }
}

/// Wakes the tasks that send beats and report progress. On a saturated shard, as when all clients
/// reconnect, a timer waits for up to two passes over a long run queue.
fn wake_without_timers(shard: &Rc<Shard>, contact: &Contact) {
    let now = shard.clock().now();
    // Early, since the next chance is a whole interval away. The two nodes then beat in step.
    let last_beat = contact.last_beat.get();
    if last_beat.is_some_and(|at| at + BEAT_INTERVAL / 2 < now) {
        contact.wake.notify();
    }
    let progress = shard.peers().watch.progress.borrow().clone();
    for (id, reported) in progress {
        if reported + 2 * PROGRESS_INTERVAL < now {
            shard.send(id, |there| there.peers().watch.progress_requested.notify());
        }
    }
}

/// Contacts the seeds and the catalog's nodes, and declares silent nodes down.
pub(super) async fn run(shard: Rc<Shard>, endpoint: Arc<Endpoint>) {
    let seeds = shard.config().cluster.iter().flat_map(|one| &one.seeds);
    for seed in seeds.filter(|seed| *seed != endpoint.advertised()) {
        let greeting = follow_seed(Rc::clone(&shard), Arc::clone(&endpoint), seed.clone());
        super::spawn(&shard, greeting);
    }
    let (watch, clock) = (&shard.peers().watch, shard.clock());
    let mut catalog_version = None;
    loop {
        if let Some(catalog) = shard.state().try_catalog()
            && catalog_version.replace(catalog.version()) != Some(catalog.version())
        {
            for node in catalog.nodes().keys().filter(|id| **id != shard.node_id()) {
                contact(&shard, &endpoint, *node);
            }
            leaders::prune(&endpoint, &catalog);
        }
        watch.clocks.evaluate(&shard, &endpoint);
        let deadline = watch.liveness.borrow().next_deadline();
        let due = deadline
            .unwrap_or(Duration::MAX)
            .min(clock.now() + BEAT_INTERVAL);
        task::sleep(due.saturating_sub(clock.now())).await;
        let silent = watch.liveness.borrow_mut().handle_timeout(due, clock.now());
        for node in silent {
            report_down(&shard, node, DownReason::Silent);
        }
    }
}

/// Greets a seed, and again whenever its name may lead to a node that has moved.
async fn follow_seed(shard: Rc<Shard>, endpoint: Arc<Endpoint>, seed: HostPort) {
    let mut is_due = true;
    loop {
        if is_due {
            greet_seed(&shard, &endpoint, &seed).await;
        }
        if !needs_name_server(&seed) {
            return;
        }
        task::sleep(SEED_SEARCH_PAUSE).await;
        is_due = misses_unnamed_node(&shard);
    }
}

/// Whether a node is down that advertises no name of its own.
fn misses_unnamed_node(shard: &Shard) -> bool {
    shard.state().try_catalog().is_some_and(|catalog| {
        let down = catalog
            .staying_nodes()
            .filter(|node| !super::is_up(shard, *node));
        let mut addresses = down.filter_map(|node| session::registered_address(&catalog, node));
        addresses.any(|address| !needs_name_server(&address))
    })
}

/// Learns which node is at a seed's address; that node learns this one's.
async fn greet_seed(shard: &Rc<Shard>, endpoint: &Arc<Endpoint>, seed: &HostPort) {
    let mut backoff = Backoff::default();
    loop {
        let pause = match dial(shard, endpoint, seed, Lane::Beats).await {
            Ok((_link, card)) => return learn_address(shard, endpoint, &card),
            Err(DialError::OwnAddress) => return,
            Err(error) if error.is_lasting() => REFUSED_PAUSE,
            Err(_) => backoff.fail_without_jitter(REDIAL_PAUSE_MIN, REFUSED_PAUSE),
        };
        task::sleep(pause).await;
    }
}

fn learn_address(shard: &Rc<Shard>, endpoint: &Arc<Endpoint>, card: &NodeCard) {
    let contact = contact(shard, endpoint, card.node);
    contact.address.replace(Some(session::address(card)));
    contact.wake.notify();
}

/// The contact of a node. A new one starts to get beats.
fn contact(shard: &Rc<Shard>, endpoint: &Arc<Endpoint>, node: i32) -> Rc<Contact> {
    let mut contacts = shard.peers().watch.contacts.borrow_mut();
    let contact = contacts.entry(node).or_insert_with(|| {
        let contact = Rc::new(Contact::default());
        let (endpoint, own) = (Arc::clone(endpoint), Rc::clone(&contact));
        super::spawn(
            shard,
            keep_in_contact(Rc::clone(shard), endpoint, node, own),
        );
        contact
    });
    Rc::clone(contact)
}

/// Sends beats to a node until it is removed, trying its known addresses in turn.
async fn keep_in_contact(
    shard: Rc<Shard>,
    endpoint: Arc<Endpoint>,
    node: i32,
    contact: Rc<Contact>,
) {
    let mut backoff = Backoff::default();
    loop {
        let catalog = shard.state().try_catalog();
        if catalog
            .as_ref()
            .is_some_and(|catalog| catalog.is_removed(node))
        {
            return;
        }
        let registered = catalog.and_then(|catalog| session::registered_address(&catalog, node));
        let greeted = contact.address.borrow().clone();
        let address = match backoff.failures() & 1 {
            0 => greeted.or(registered),
            _ => registered.or(greeted),
        };
        let mut pause = backoff.fail_without_jitter(REDIAL_PAUSE_MIN * 2, REDIAL_PAUSE_MAX);
        if let Some(address) = address {
            match dial(&shard, &endpoint, &address, Lane::Beats).await {
                Ok((link, card)) if card.node == node => {
                    let error = send(&shard, link, &contact).await;
                    contact.last_beat.set(None);
                    debug!(node, %error, "the link for beats ended");
                    (pause, backoff) = (REDIAL_PAUSE_MIN, Backoff::default());
                }
                Ok((_link, card)) => {
                    let reason = format!("node {} is at that address", card.node);
                    contact.log_unreachable(node, &address, &reason);
                    pause = REFUSED_PAUSE;
                }
                Err(error) if error.is_lasting() => pause = REFUSED_PAUSE,
                // Nodes that start together are not all there at once.
                Err(error) if pause == REDIAL_PAUSE_MAX => {
                    contact.log_unreachable(node, &address, &error.to_string());
                }
                Err(_) => {}
            }
        }
        contact.wake.wait_at_most(Some(pause)).await;
    }
}

impl Contact {
    fn log_unreachable(&self, node: i32, address: &HostPort, reason: &str) {
        if !self.is_outage_logged.replace(true) {
            warn!(node, %address, reason, "failed to connect to a node; retrying");
        }
    }
}

/// Sends beats until the link fails.
async fn send(shard: &Shard, mut link: Link, contact: &Contact) -> io::Error {
    contact.is_outage_logged.set(false);
    let watch = &shard.peers().watch;
    let Link { reader, writer, .. } = &mut link;
    let beating = async {
        loop {
            let stalled = watch.stalled_shard(shard.clock().now());
            if !watch.is_stalled.replace(stalled.is_some()) && stalled.is_some() {
                warn!(
                    shard = stalled,
                    "a shard makes no progress; other nodes will take over"
                );
            }
            let is_draining = watch.is_draining();
            let beat = Beat { is_draining }.with_clock(shard.local_time().wall_ms);
            if stalled.is_none()
                && let Err(error) = writer.send(&beat).await
            {
                return error;
            }
            contact.last_beat.set(Some(shard.clock().now()));
            contact.wake.wait_at_most(Some(BEAT_INTERVAL)).await;
        }
    };
    task::select! {
        error = beating => error,
        error = reader.ended() => error,
    }
}

/// Keeps a node from becoming a voter, or allows it.
fn withhold_vote(shard: &Rc<Shard>, node: i32, is_withheld: bool) {
    tell_all(shard, move |there| {
        let groups = there.state().groups();
        groups.set_peer_unverified(raft_id(node), is_withheld);
    });
}

/// Receives the beats of a node whose greeting was accepted.
pub(super) async fn receive(
    shard: &Rc<Shard>,
    endpoint: &Arc<Endpoint>,
    mut link: Link,
    card: &NodeCard,
    appendix: GreetingAppendix,
) -> io::Result<()> {
    learn_address(shard, endpoint, card);
    let contact = contact(shard, endpoint, card.node);
    let Watch {
        liveness, clocks, ..
    } = &shard.peers().watch;
    let source = BeatSource {
        node: card.node,
        process_id: card.process_id,
        link: shard.next_connection_id(),
    };
    let revocation_count = endpoint.revocation_count(&card.host);
    let receiving = async {
        let mut known_release = None;
        loop {
            let (beat, wall_ms) = within(BEAT_LINK_IDLE_MAX, read_beat(&mut link)).await?;
            let is_revoked = endpoint.revocation_count(&card.host) > revocation_count;
            let release = MemberRelease::of(shard.state().try_catalog().as_deref(), card, appendix);
            if is_revoked || is_barred(shard, card.node) || release == MemberRelease::TooOld {
                return Ok(());
            }
            if known_release.replace(release) != Some(release) {
                withhold_vote(shard, card.node, release == MemberRelease::Unknown);
            }
            let changes = liveness
                .borrow_mut()
                .handle_beat(source, beat, shard.clock().now());
            // Before the node counts as up, so that no leadership begins without its clock.
            clocks.handle_beat(shard, card.node, wall_ms);
            clocks.evaluate(shard, endpoint);
            for change in changes {
                report(shard, card, change);
            }
            contact.is_leaving.set(beat.is_draining);
            wake_without_timers(shard, &contact);
        }
    };
    let Some(result) = until(&shard.peers().stopped, receiving).await else {
        return Ok(());
    };
    let change = liveness.borrow_mut().handle_link_closed(source);
    if let Some(change) = change {
        report(shard, card, change);
    }
    result
}

/// Returns the beat and its sender's wall clock.
async fn read_beat(link: &mut Link) -> io::Result<(Beat, i64)> {
    let size = link.reader.size(FrameLimits::GREETING).await?;
    link.reader.header(size.header_bytes).await
}

/// A link for beats outlasts an outage, in which its node may have been barred.
fn is_barred(shard: &Shard, node: i32) -> bool {
    let catalog = shard.state().try_catalog();
    shard.controller().is_some_and(|one| one.is_recovering())
        || catalog.is_some_and(|catalog| catalog.is_removed(node))
}

fn report(shard: &Rc<Shard>, card: &NodeCard, change: Change) {
    let node = card.node;
    match change {
        Change::Up => {
            info!(node, address = %session::address(card), "node is up");
            let card = card.clone();
            tell_all(shard, move |there| session::open(there, card.clone()));
        }
        Change::Draining => {
            info!(node, "node is shutting down");
            tell_all(shard, move |there| session::set_draining(there, node));
        }
        Change::Down(reason) => report_down(shard, node, reason),
    }
}

fn report_down(shard: &Rc<Shard>, node: i32, reason: DownReason) {
    let contact = shard.peers().watch.contacts.borrow().get(&node).cloned();
    let reason = match reason {
        DownReason::Disconnected => "its connection ended",
        DownReason::Silent => "no heartbeat for one second",
        DownReason::Restarted => "it has restarted",
    };
    if let Some(contact) = contact.filter(|contact| contact.is_leaving.get()) {
        contact.is_outage_logged.set(true);
        info!(node, "node has shut down");
    } else {
        warn!(node, reason, "node is down");
    }
    tell_all(shard, move |there| session::close(there, node));
}

fn tell_all(shard: &Rc<Shard>, message: impl Fn(&Rc<Shard>) + Clone + Send + 'static) {
    for target in 0..shard.shard_count() {
        shard.send(target, message.clone());
    }
}
