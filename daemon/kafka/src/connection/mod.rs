//! One client connection: a reader and a writer task around a queue of answers.
//!
//! What it is        the reader cuts frames, waits for memory and hands requests on in order; the
//!                   writer sends the answers in the same order. Both live on one shard.
//! What it is not    a place for rules of the Kafka API.
//! Invariants        1. answers leave in the order of their requests.
//!                   2. at most [`REQUESTS_IN_FLIGHT_MAX`] requests wait for an answer; beyond that
//!                      nothing is read.
//!                   3. the descriptor is open as long as the reader task runs; it clears
//!                      `descriptor` before it lets the socket go, so that nobody shuts down a
//!                      descriptor that belongs to somebody else.
//! Reading order     [`Connection`], `login`, `reader`, `writer`, `stall`, `crowding`, `admission`,
//!                   `quota`.

mod admission;
mod crowding;
mod login;
mod quota;
mod reader;
mod rights;
mod stall;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use backpressure::memory_budget::Reservation;
use daemon_access::Session;
use daemon_node::cadence::WriteCadence;
use daemon_node::shard::ConnectionId;
use daemon_runtime::notify::Notify;
use daemon_runtime::sys::socket;
use daemon_runtime::task;
use kafka_lite::api::ApiKey;
use kafka_lite::primitive::{EncodedFrame, Encoder, FrameMemory, Uuid};
use tracing::debug;

use crate::limits::REQUESTS_IN_FLIGHT_MAX;
use crate::refusals;
use stall::Stall;

pub use reader::serve;
pub(crate) use stall::end_stalled_connections;

/// One client connection; the tasks, the shard's table and unanswered requests share it.
#[derive(Debug)]
pub struct Connection {
    id: ConnectionId,
    /// Higher for a connection that was opened later, on any shard.
    serial: u64,
    session: Session,
    /// Of its Produce and OffsetCommit requests.
    pub(crate) cadence: WriteCadence,
    /// By topic and partition.
    pub(crate) committed_offsets: RefCell<BTreeMap<(Uuid, i32), i64>>,
    /// The client has exceeded a quota: no request is taken before this time.
    throttled_until: Cell<Option<Instant>>,
    /// Its last transfer was a fetch above the quota.
    is_fetch_throttled: Cell<bool>,
    /// A Produce request of it has been counted against the quota.
    has_produced: Cell<bool>,
    descriptor: Cell<Option<RawFd>>,
    answers: RefCell<AnswerQueue>,
    frame_memory: RefCell<FrameMemory>,
    /// The writer waits here for answers and for the end.
    answer_ready: Notify,
    /// The reader waits here for room in the queue of answers.
    room: Notify,
    /// Long polls wait here for the end.
    end: Notify,
    /// Requests before this one (exclusive) are not to wait for news.
    hurried_end: Cell<u64>,
    /// The long poll that has its turn waits here for that.
    hurry: Notify,
    closed: Cell<bool>,
    reading: Cell<bool>,
    last_active: Cell<Instant>,
    /// The reader waits for memory.
    is_paused: Cell<bool>,
    /// When memory was reserved for the large frame that is being read.
    frame_since: Cell<Option<Instant>>,
    /// Checks for stalled connections since the last byte of that frame arrived.
    silent_checks: Cell<u32>,
    /// Set while the writer waits for a socket that is full.
    stall: Cell<Option<Stall>>,
    /// Topic and index of the first partition of which the last large fetch got its fill.
    first_served: Cell<Option<(Uuid, i32)>>,
}

/// Requests in the order of arrival, and their answers.
#[derive(Debug, Default)]
struct AnswerQueue {
    first_sequence: u64,
    slots: VecDeque<AnswerSlot>,
}

/// One request that is not answered on the wire yet.
#[derive(Debug)]
struct AnswerSlot {
    key: ApiKey,
    started: Instant,
    answer: Answer,
    memory: Reservation,
    _long_list: Option<Reservation>,
    answer_memory: Option<Reservation>,
    /// Waits until the request is the first in the queue.
    turn: Option<Waker>,
}

#[derive(Debug)]
enum Answer {
    /// Not there yet.
    Waiting,
    /// To be written.
    Frame(EncodedFrame),
    /// Nothing is to be written.
    Nothing,
}

impl Connection {
    /// A connection of a listener without authentication.
    #[cfg(test)]
    pub(crate) fn new(id: ConnectionId, peer: SocketAddr, descriptor: RawFd) -> Rc<Self> {
        let client = daemon_access::Client::new(daemon_access::Listener::keyed("test"), peer);
        Self::of_session(id, Session::new(client), descriptor)
    }

    fn of_session(id: ConnectionId, session: Session, descriptor: RawFd) -> Rc<Self> {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);
        Rc::new(Self {
            id,
            serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed),
            session,
            cadence: WriteCadence::default(),
            committed_offsets: RefCell::default(),
            throttled_until: Cell::new(None),
            is_fetch_throttled: Cell::new(false),
            has_produced: Cell::new(false),
            descriptor: Cell::new(Some(descriptor)),
            answers: RefCell::default(),
            frame_memory: RefCell::default(),
            answer_ready: Notify::default(),
            room: Notify::default(),
            end: Notify::default(),
            hurried_end: Cell::new(0),
            hurry: Notify::default(),
            closed: Cell::new(false),
            reading: Cell::new(true),
            last_active: Cell::new(Instant::now()),
            is_paused: Cell::new(false),
            frame_since: Cell::new(None),
            silent_checks: Cell::new(0),
            stall: Cell::new(None),
            first_served: Cell::new(None),
        })
    }

    /// Number of the connection on its shard.
    pub(crate) fn id(&self) -> ConnectionId {
        self.id
    }

    /// Its place among all connections of the process, in the order of their opening.
    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    /// Address of the client.
    pub fn peer(&self) -> SocketAddr {
        self.session.peer
    }

    /// Who the client is and what it may do.
    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// Whether nothing more is read or written.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// Waits until the connection is closed; for long polls.
    pub(crate) async fn closed(&self) {
        self.end.until(|| self.closed.get()).await;
    }

    /// What `wait` gives; `None` as soon as the connection is closed.
    pub(crate) async fn unless_closed<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        task::select! {
            biased;
            () = self.closed() => None,
            value = wait => Some(value),
        }
    }

    /// Runs the work for a request as a task that is dropped, wherever it waits, when the
    /// connection is closed: the memory of the request is somebody else's then.
    pub(crate) fn spawn(self: &Rc<Self>, work: impl Future<Output = ()> + 'static) {
        // Boxed, or the task would have room for it three times.
        let (this, work) = (Rc::clone(self), Box::pin(work));
        task::spawn_unboxed(async move {
            this.unless_closed(work).await;
        });
    }

    /// Closes the connection: pending socket operations return, answers that are not written are
    /// dropped.
    pub fn close(&self, reason: &'static str) {
        if self.closed.replace(true) {
            return;
        }
        debug!(connection = self.id, peer = %self.peer(), reason, "connection closed");
        if let Some(descriptor) = self.descriptor.get() {
            socket::shut_down(descriptor);
        }
        self.answer_ready.notify();
        self.room.notify();
        self.end.notify();
    }

    /// The client is read no more; what it asked for is still answered.
    pub fn stop_reading(&self) {
        if let Some(descriptor) = self.descriptor.get() {
            socket::shut_down_reading(descriptor);
        }
    }

    /// Requests that are not answered on the wire.
    pub fn in_flight(&self) -> usize {
        self.answers.borrow().slots.len()
    }

    /// Whether the broker does not read it for lack of memory, so that it is not idle.
    pub fn is_paused(&self) -> bool {
        self.is_paused.get()
    }

    /// When the last byte arrived or left.
    pub fn last_active(&self) -> Instant {
        self.last_active.get()
    }

    /// Notes the partition that a fetch served first, and returns that of the fetch before.
    pub(crate) fn replace_first_served(
        &self,
        partition: Option<(Uuid, i32)>,
    ) -> Option<(Uuid, i32)> {
        self.first_served.replace(partition)
    }

    /// An empty frame for an answer.
    pub(crate) fn encoder(&self) -> Encoder {
        self.frame_memory.borrow_mut().encoder()
    }

    /// Gives the answer of one request; `None` writes nothing. Ignored when the connection is
    /// closed.
    pub(crate) fn answer(&self, sequence: u64, frame: Option<EncodedFrame>) {
        let mut answers = self.answers.borrow_mut();
        let place = sequence
            .checked_sub(answers.first_sequence)
            .and_then(|place| usize::try_from(place).ok());
        let Some(slot) = place.and_then(|place| answers.slots.get_mut(place)) else {
            return;
        };
        slot.answer = frame.map_or(Answer::Nothing, Answer::Frame);
        let is_next = sequence == answers.first_sequence;
        drop(answers);
        if is_next {
            self.answer_ready.notify();
        }
    }

    /// Keeps the memory of an answer reserved until it is written; given before the answer.
    pub(crate) fn hold(&self, sequence: u64, memory: Reservation) {
        let mut answers = self.answers.borrow_mut();
        let place = sequence
            .checked_sub(answers.first_sequence)
            .and_then(|place| usize::try_from(place).ok());
        if let Some(slot) = place.and_then(|place| answers.slots.get_mut(place)) {
            slot.answer_memory = Some(memory);
        }
    }

    /// Waits until all earlier requests are answered, or the connection is closed. One task per
    /// request.
    pub(crate) async fn turn(&self, sequence: u64) {
        poll_fn(|context| self.poll_turn(sequence, context.waker())).await;
    }

    fn poll_turn(&self, sequence: u64, waker: &Waker) -> Poll<()> {
        let mut answers = self.answers.borrow_mut();
        let place = sequence
            .checked_sub(answers.first_sequence)
            .and_then(|place| usize::try_from(place).ok());
        let place = place.filter(|place| *place > 0 && !self.is_closed());
        match place.and_then(|place| answers.slots.get_mut(place)) {
            None => Poll::Ready(()),
            Some(slot) => {
                slot.turn = Some(waker.clone());
                Poll::Pending
            }
        }
    }

    /// Whether the reader may take another request.
    fn has_room(&self) -> bool {
        self.in_flight() < REQUESTS_IN_FLIGHT_MAX
    }

    /// Queues a request after the others and returns its number.
    fn enqueue(&self, key: ApiKey, memory: Reservation, long_list: Option<Reservation>) -> u64 {
        let mut answers = self.answers.borrow_mut();
        let sequence = answers.first_sequence + queue_length(&answers);
        answers.slots.push_back(AnswerSlot {
            key,
            started: Instant::now(),
            answer: Answer::Waiting,
            memory,
            _long_list: long_list,
            answer_memory: None,
            turn: None,
        });
        sequence
    }

    /// Takes the request at the front if its answer is there; the next one has its turn.
    fn take_answered(&self) -> Option<AnswerSlot> {
        let mut answers = self.answers.borrow_mut();
        if matches!(answers.slots.front()?.answer, Answer::Waiting) {
            return None;
        }
        answers.first_sequence += 1;
        let taken = answers.slots.pop_front();
        let next = answers.slots.front_mut().and_then(|slot| slot.turn.take());
        drop(answers);
        if let Some(next) = next {
            next.wake();
        }
        taken
    }

    /// Drops all requests and answers; their memory goes back, and nobody waits for a turn.
    fn drop_answers(&self) {
        let slots = {
            let mut answers = self.answers.borrow_mut();
            answers.first_sequence += queue_length(&answers);
            std::mem::take(&mut answers.slots)
        };
        for turn in slots.into_iter().filter_map(|slot| slot.turn) {
            turn.wake();
        }
    }

    /// The reader has ended: what is answered is still written, then the writer ends.
    fn end_reading(&self) {
        self.reading.set(false);
        self.answer_ready.notify();
    }

    /// Closes the connection if it holds memory for a frame whose end does not come, and others
    /// wait for that memory.
    pub(crate) fn end_slow_frame(&self, time_max: Duration) {
        let since = self.frame_since.get();
        if since.is_some_and(|since| since.elapsed() > time_max) && !self.is_closed() {
            refusals::SLOW_REQUEST.reached(format_args!("client {}", self.peer()));
            self.close("timeout reading a request while others wait for memory");
        }
    }

    fn touch(&self) {
        self.last_active.set(Instant::now());
    }
}

fn queue_length(answers: &AnswerQueue) -> u64 {
    u64::try_from(answers.slots.len()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use backpressure::memory_budget::MemoryBudget;

    use super::*;
    use crate::test_waker::Counted;

    #[test]
    fn a_request_has_its_turn_when_the_earlier_ones_are_answered_or_nobody_is_there() {
        let connection = Connection::new(1, "127.0.0.1:1".parse().unwrap(), -1);
        let budget = MemoryBudget::new("test", 100);
        let enqueue =
            || connection.enqueue(ApiKey::OffsetFetch, budget.try_reserve(1).unwrap(), None);
        let sequences = [enqueue(), enqueue(), enqueue()];
        let counted = Arc::new(Counted::default());
        let waker = Waker::from(Arc::clone(&counted));
        let is_ready = || sequences.map(|one| connection.poll_turn(one, &waker).is_ready());
        assert_eq!(is_ready(), [true, false, false]);
        // An answer that is not on its way yet changes nothing.
        connection.answer(1, None);
        connection.answer(0, None);
        assert_eq!(is_ready(), [true, false, false]);
        assert!(connection.take_answered().is_some());
        assert_eq!(counted.0.load(Ordering::Relaxed), 1);
        assert_eq!(is_ready(), [true, true, false]);
        connection.drop_answers();
        assert_eq!(counted.0.load(Ordering::Relaxed), 2);
        assert_eq!(is_ready(), [true, true, true]);
    }
}
