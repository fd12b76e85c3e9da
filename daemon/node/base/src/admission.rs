//! Applies `security::admission` to the sockets of one thread, for every kind of listener.
//!
//! Invariants        1. an [`Admission`] whose connections wait for slots is used by one thread,
//!                      because a shard's tasks cannot be woken from another.
//!                   2. an eviction shuts down a duplicate of the socket, so it can never hit a
//!                      descriptor that has been reused. The connection's own reads then return.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use daemon_runtime::lock::lock;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use security::admission::{Decision, Places, Slots};
use security::penalty::Penalties;

use crate::ShardId;
use crate::limit_events::Limit;

/// Interval at which a connection that waits for a slot checks for one to take over.
pub const SLOT_CHECK_INTERVAL: Duration = Duration::from_millis(250);

static NEXT_ID: AtomicU64 = AtomicU64::new(0);
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Failed logins count across all listeners and shards.
static PENALTIES: LazyLock<Mutex<Penalties>> = LazyLock::new(Mutex::default);

/// Places that the connections of several shards can share.
#[derive(Clone, Debug, Default)]
pub struct SharedPlaces(Arc<Mutex<Places<ShardId>>>);

/// A connection that has lost its place, and the shard on which to call [`Admission::evict`].
pub type Evicted = (u64, ShardId);

/// The connections of one thread that have not authenticated.
#[derive(Debug)]
pub struct Admission {
    /// Counts the evictions.
    limit: &'static Limit,
    places: SharedPlaces,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    slots: Slots,
    entries: BTreeMap<u64, Entry>,
}

#[derive(Debug)]
struct Entry {
    peer: SocketAddr,
    socket: Option<OwnedFd>,
    stage: Stage,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Accepted,
    Waiting,
    LoggingIn,
    Evicted,
}

/// A connection that has not authenticated. Dropping it frees its place and its slot.
#[derive(Debug)]
pub struct Applicant {
    admission: Arc<Admission>,
    places: Option<SharedPlaces>,
    id: u64,
    address: IpAddr,
}

impl SharedPlaces {
    /// The number of places that are taken. Each holds a second descriptor.
    pub fn count(&self) -> usize {
        lock(&self.0).count()
    }

    /// See [`Places::handle_connection_limit`].
    pub fn handle_connection_limit(&self, address: IpAddr) -> Option<Evicted> {
        lock(&self.0).handle_connection_limit(address)
    }
}

impl Admission {
    /// At most `slots` logins are in progress, and `slots_per_origin` of one address.
    pub fn new(limit: &'static Limit, slots: usize, slots_per_origin: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            places: SharedPlaces::default(),
            state: Mutex::new(State {
                slots: Slots::new(slots, slots_per_origin),
                entries: BTreeMap::new(),
            }),
        })
    }

    /// Gives a connection one of `capacity` places of this thread, and closes another if need be.
    pub fn accept(self: &Arc<Self>, capacity: usize, peer: SocketAddr, socket: RawFd) -> Applicant {
        let (applicant, evicted) = self.accept_shared((&self.places, capacity), 0, peer, socket);
        if let Some((id, _)) = evicted {
            self.evict(id);
        }
        applicant
    }

    /// As [`Admission::accept`], with places that other shards use too.
    pub fn accept_shared(
        self: &Arc<Self>,
        (places, capacity): (&SharedPlaces, usize),
        shard: ShardId,
        peer: SocketAddr,
        socket: RawFd,
    ) -> (Applicant, Option<Evicted>) {
        // Without a free descriptor, an evicted connection ends at its timeout instead.
        let mut applicant = self.register(peer, socket::duplicate(socket).ok());
        applicant.places = Some(places.clone());
        let evicted = lock(&places.0).handle_accept(capacity, applicant.id, peer.ip(), shard);
        (applicant, evicted)
    }

    /// A login whose connection has its place elsewhere, and that only needs a slot here.
    pub fn without_place(self: &Arc<Self>, peer: SocketAddr) -> Applicant {
        self.register(peer, None)
    }

    /// A further step of a login, which keeps its age from another admission.
    pub fn next_step(self: &Arc<Self>, login: &Applicant, peer: SocketAddr) -> Applicant {
        self.insert(login.id, peer, None)
    }

    fn register(self: &Arc<Self>, peer: SocketAddr, socket: Option<OwnedFd>) -> Applicant {
        self.insert(NEXT_ID.fetch_add(1, Ordering::Relaxed), peer, socket)
    }

    fn insert(self: &Arc<Self>, id: u64, peer: SocketAddr, socket: Option<OwnedFd>) -> Applicant {
        let entry = Entry {
            peer,
            socket,
            stage: Stage::Accepted,
            waker: None,
        };
        lock(&self.state).entries.insert(id, entry);
        Applicant {
            admission: Arc::clone(self),
            places: None,
            id,
            address: peer.ip(),
        }
    }

    /// Closes a connection, unless it has authenticated or ended meanwhile.
    pub fn evict(&self, id: u64) {
        lock(&self.state).apply(self.limit, Decision::Evict(id));
    }
}

impl State {
    fn schedule(&mut self, limit: &'static Limit) {
        while let Some(decision) = self.slots.poll(EPOCH.elapsed()) {
            self.apply(limit, decision);
        }
    }

    fn apply(&mut self, limit: &'static Limit, decision: Decision) {
        let (Decision::Start(id) | Decision::Evict(id)) = decision;
        let entry = self.entries.get_mut(&id);
        let Some(entry) = entry.filter(|entry| entry.stage != Stage::Evicted) else {
            return;
        };
        entry.stage = match decision {
            Decision::Start(_) => Stage::LoggingIn,
            Decision::Evict(_) => {
                limit.reached(format_args!("client {}", entry.peer));
                if let Some(duplicate) = entry.socket.take() {
                    socket::shut_down(duplicate.as_raw_fd());
                }
                Stage::Evicted
            }
        };
        if let Some(waker) = entry.waker.take() {
            waker.wake();
        }
    }

    /// The stage of a connection. Its next change wakes the task.
    fn watch(&mut self, id: u64, context: &Context<'_>) -> Stage {
        self.entries.get_mut(&id).map_or(Stage::Evicted, |entry| {
            entry.waker = Some(context.waker().clone());
            entry.stage
        })
    }
}

impl Applicant {
    /// See [`Places::handle_start`].
    pub fn handle_start(&self) {
        if let Some(places) = &self.places {
            lock(&places.0).handle_start(self.id, self.address);
        }
    }

    /// Asks for a slot; false if the connection is evicted. While it is pending, it must be polled
    /// every [`SLOT_CHECK_INTERVAL`].
    pub fn poll_slot(&self, context: &Context<'_>) -> Poll<bool> {
        let mut state = lock(&self.admission.state);
        let entry = state.entries.get_mut(&self.id);
        if let Some(entry) = entry.filter(|entry| entry.stage == Stage::Accepted) {
            entry.stage = Stage::Waiting;
            state.slots.handle_request(self.id, self.address);
        }
        state.schedule(self.admission.limit);
        match state.watch(self.id, context) {
            Stage::Accepted | Stage::Waiting => Poll::Pending,
            Stage::LoggingIn => Poll::Ready(true),
            Stage::Evicted => Poll::Ready(false),
        }
    }

    /// Waits on a shard for a slot; false after an eviction or the timeout, which are both counted.
    pub async fn wait_for_slot(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let slot = poll_fn(|context| self.poll_slot(context));
            if let Ok(has_slot) = task::timeout(SLOT_CHECK_INTERVAL, slot).await {
                return has_slot;
            }
        }
        let address = self.address;
        (self.admission.limit).reached(format_args!("client {address}: timeout"));
        false
    }

    /// Waits until the connection is evicted. Only one task may wait for an applicant at a time.
    pub async fn evicted(&self) {
        let poll = |context: &mut Context<'_>| match lock(&self.admission.state)
            .watch(self.id, context)
            == Stage::Evicted
        {
            true => Poll::Ready(()),
            false => Poll::Pending,
        };
        poll_fn(poll).await;
    }

    /// Counts a failed login and returns its penalty. A task of the shard keeps the slot for that
    /// long, so a client gains nothing by hanging up or by having its own connection evicted.
    pub fn penalize(self: Arc<Self>) -> Duration {
        let delay = lock(&PENALTIES).handle_failure(EPOCH.elapsed(), self.address);
        task::spawn(async move {
            task::sleep(delay).await;
            drop(self);
        });
        delay
    }
}

impl Drop for Applicant {
    fn drop(&mut self) {
        if let Some(places) = &self.places {
            lock(&places.0).handle_end(self.id, self.address);
        }
        let mut state = lock(&self.admission.state);
        let entry = state.entries.remove(&self.id);
        state.slots.handle_end(self.id, self.address);
        state.schedule(self.admission.limit);
        // The waker may be the last owner of a task, whose end can take the lock again.
        drop(state);
        drop(entry);
    }
}
