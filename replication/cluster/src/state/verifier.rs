//! A partition leader's side of the transaction protocol: it gets a grant from the coordinator
//! before a transaction's first batch, and aborts transactions that no coordinator knows.
//!
//! Invariants        1. the batches of one producer for one partition pass in their order. After a
//!                      retriable refusal, later ones are refused until the first has returned.
//!                   2. a batch stored under an early grant is acknowledged only once its partition
//!                      is registered. That holds for its retries too.
//!                   3. a producer's earlier transaction gets its marker before the next grant.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use kafka_coordinator::transaction::{
    MarkerOrder, Producer, TopicPartition, TransactionError, Verification, Verified,
};
use kafka_lite::producer::{Grant, Marker, OpenTransaction};
use replication::planted;
use storage_segments::log_key::LogKey;

use super::StateReplica;
use super::transactions::HostTask;
use crate::host::Refusal;
use crate::replica::GrantTicket;

/// Batches of one producer that wait for one partition's grant. Kafka's clients send five.
const WAITING_BATCHES_MAX: usize = 16;

/// Verifications for one batch whose grant a marker keeps revoking. Then the producer retries.
const ATTEMPTS_MAX: u32 = 3;

/// How long a refused batch keeps its successors out. Clients retry within a second.
const REFUSAL_KEPT: Duration = Duration::from_secs(30);

/// Open transactions in one question to the coordinators.
const CLAIMS_PER_CALL: usize = 256;

/// What a verifier needs from its shard.
pub trait VerifierHost {
    /// The timestamp for markers, in ms since 1970.
    fn timestamp_ms(&self) -> i64;

    /// Asks the coordinator of a transactional id. The task ends within seconds.
    fn verify(
        &self,
        id: &str,
        verification: Verification,
    ) -> HostTask<Result<Verified, TransactionError>>;

    /// For each transaction, whether any coordinator will end it; `None` unless all have responded.
    fn claim(&self, transactions: Vec<(Producer, TopicPartition)>) -> HostTask<Option<Vec<bool>>>;

    /// A transaction that no coordinator knows was aborted.
    fn handle_orphan(&self, partition: &TopicPartition, transaction: &OpenTransaction);
}

/// The producer of a transactional batch.
#[derive(Clone, Debug)]
pub struct Writer {
    /// Its transactional id.
    pub transactional_id: String,
    /// Its producer id.
    pub producer_id: i64,
    /// Its epoch.
    pub epoch: i16,
    /// Transaction version 2: the coordinator adds the partition if it is missing.
    pub adds_partition: bool,
}

/// Why a batch has no grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrantError {
    /// The coordinator has refused it, or was not reached.
    Coordinator(TransactionError),
    /// The replica takes no batch.
    Partition(Refusal),
}

/// Allows a batch to be appended now.
#[derive(Clone)]
pub struct Permit {
    /// The leadership that has the grant.
    pub term: u32,
    registration: Option<Rc<Registration>>,
}

type Registered = Box<dyn FnOnce(Result<(), TransactionError>)>;
type Then = Box<dyn FnOnce(Result<Permit, GrantError>)>;

/// The second verification that follows an early grant.
struct Registration {
    epoch: i16,
    result: Cell<Option<Result<(), TransactionError>>>,
    waiting: RefCell<Vec<Registered>>,
}

/// A batch without its bytes.
#[derive(Clone)]
struct Applicant {
    writer: Writer,
    sequence: Option<i32>,
}

/// What is in progress for one producer and one partition.
struct Lane {
    replica: Rc<dyn StateReplica>,
    partition: TopicPartition,
    /// A task serves it while it is not empty.
    queue: RefCell<VecDeque<(Applicant, Option<Then>)>>,
    registration: RefCell<Option<Rc<Registration>>>,
    /// Epoch and sequence of the first batch that was refused, and when.
    refused: Cell<Option<(i16, i32, Duration)>>,
}

/// What a batch at the front of its lane needs.
enum Turn {
    Done(Result<Permit, GrantError>),
    Ask(GrantTicket),
}

/// By partition and producer id.
type Lanes = BTreeMap<(LogKey, i64), Rc<Lane>>;

/// Verifies the transactional batches of one shard.
pub struct Verifier {
    host: Box<dyn VerifierHost>,
    lanes: RefCell<Lanes>,
}

/// The marker for a partition's leader; `term` is the one that the coordinator has named.
pub const fn marker_of(order: MarkerOrder, term: Option<u32>) -> Marker {
    Marker {
        producer_id: order.producer.id,
        epoch: order.producer.epoch,
        is_commit: order.is_commit,
        coordinator_epoch: order.coordinator_epoch,
        decision_offset: Some(order.decision_offset),
        is_v2: order.raises_epoch,
        term,
    }
}

impl Permit {
    /// Calls `then` when the batch may be acknowledged, or with the error that it gets instead.
    pub fn when_registered(self, then: impl FnOnce(Result<(), TransactionError>) + 'static) {
        let Some(registration) = self.registration else {
            return then(Ok(()));
        };
        match registration.result.get() {
            Some(result) => then(result),
            None => registration.waiting.borrow_mut().push(Box::new(then)),
        }
    }
}

impl Verifier {
    /// A verifier without waiting batches.
    pub fn new(host: impl VerifierHost + 'static) -> Rc<Self> {
        Rc::new(Self {
            host: Box::new(host),
            lanes: RefCell::default(),
        })
    }

    /// Calls `then`, now or later, when a batch that begins at `sequence` may be appended.
    pub fn with_grant(
        self: &Rc<Self>,
        replica: &Rc<dyn StateReplica>,
        topic: &str,
        (writer, sequence): (Writer, Option<i32>),
        then: impl FnOnce(Result<Permit, GrantError>) + 'static,
    ) {
        let lane = self.lane(replica, topic, writer.producer_id);
        let applicant = Applicant { writer, sequence };
        let waiting_count = lane.queue.borrow().len();
        if waiting_count >= WAITING_BATCHES_MAX {
            return then(lane.refuse(&applicant, UNAVAILABLE));
        }
        if waiting_count == 0 {
            match self.take_turn(&lane, &applicant) {
                Turn::Done(result) => {
                    self.remove_if_idle(&lane, applicant.writer.producer_id);
                    return then(result);
                }
                Turn::Ask(ticket) => replica.cancel_grant(ticket),
            }
            let task = Rc::clone(self).serve(Rc::clone(&lane), applicant.writer.producer_id);
            replica.spawn(Box::pin(task));
        }
        let waiting = (applicant, Some(Box::new(then) as Then));
        lane.queue.borrow_mut().push_back(waiting);
    }

    fn lane(&self, replica: &Rc<dyn StateReplica>, topic: &str, producer_id: i64) -> Rc<Lane> {
        let (key, mut lanes) = (replica.key(), self.lanes.borrow_mut());
        let known = lanes.get(&(key, producer_id));
        if let Some(lane) = known.filter(|lane| Rc::ptr_eq(&lane.replica, replica)) {
            return Rc::clone(lane);
        }
        let lane = Rc::new(Lane {
            replica: Rc::clone(replica),
            partition: topic_partition(replica, topic),
            queue: RefCell::default(),
            registration: RefCell::default(),
            refused: Cell::new(None),
        });
        lanes.insert((key, producer_id), Rc::clone(&lane));
        lane
    }

    fn remove_if_idle(&self, lane: &Rc<Lane>, producer_id: i64) {
        let (key, mut lanes) = ((lane.replica.key(), producer_id), self.lanes.borrow_mut());
        if lanes.get(&key).is_some_and(|one| Rc::ptr_eq(one, lane)) && lane.is_idle(producer_id) {
            lanes.remove(&key);
        }
    }

    /// Serves the batches of a lane until none waits.
    async fn serve(self: Rc<Self>, lane: Rc<Lane>, producer_id: i64) {
        while let Some((applicant, then)) = lane.front() {
            then(self.obtain(&lane, &applicant).await);
            lane.queue.borrow_mut().pop_front();
        }
        self.remove_if_idle(&lane, producer_id);
    }

    async fn obtain(
        self: &Rc<Self>,
        lane: &Rc<Lane>,
        applicant: &Applicant,
    ) -> Result<Permit, GrantError> {
        let writer = &applicant.writer;
        for _ in 0..=ATTEMPTS_MAX {
            let ticket = match self.take_turn(lane, applicant) {
                Turn::Done(result) => return result,
                Turn::Ask(ticket) => ticket,
            };
            let verified = self.ask(lane, writer, true).await;
            let verified = verified.map_err(GrantError::Coordinator);
            match verified.and_then(|one| self.end_earlier(lane, writer, &one).map(|()| one)) {
                Ok(verified) => self.install(lane, writer, ticket, &verified),
                Err(error) => {
                    lane.replica.cancel_grant(ticket);
                    return lane.refuse(applicant, error);
                }
            }
        }
        lane.refuse(applicant, UNAVAILABLE)
    }

    fn take_turn(self: &Rc<Self>, lane: &Rc<Lane>, applicant: &Applicant) -> Turn {
        let (replica, writer) = (&lane.replica, &applicant.writer);
        if lane.follows_refused(applicant) {
            return Turn::Done(Err(UNAVAILABLE));
        }
        let begun = replica.begin_grant(writer.producer_id, writer.epoch);
        match begun {
            Err(refusal) => Turn::Done(lane.refuse(applicant, GrantError::Partition(refusal))),
            Ok(Some(ticket)) => Turn::Ask(ticket),
            Ok(None) => {
                let current = lane.registration.borrow().clone();
                let current = current.filter(|one| one.epoch == writer.epoch);
                let registration = current.map(|one| match one.result.get() {
                    Some(Err(_)) => self.register(lane, writer),
                    Some(Ok(())) | None => one,
                });
                let term = replica.term();
                Turn::Done(Ok(Permit { term, registration }))
            }
        }
    }

    fn ask(
        &self,
        lane: &Lane,
        writer: &Writer,
        accepts_early: bool,
    ) -> HostTask<Result<Verified, TransactionError>> {
        let verification = Verification {
            producer: Producer {
                id: writer.producer_id,
                epoch: writer.epoch,
            },
            partition: lane.partition.clone(),
            adds_partition: writer.adds_partition,
            accepts_early,
        };
        self.host.verify(&writer.transactional_id, verification)
    }

    /// Ends the producer's transaction of an earlier epoch, if the partition still has it open.
    fn end_earlier(
        &self,
        lane: &Lane,
        writer: &Writer,
        verified: &Verified,
    ) -> Result<(), GrantError> {
        let open = lane.replica.open_transaction(writer.producer_id);
        let Some(open) = open.filter(|open| open.epoch < writer.epoch) else {
            return Ok(());
        };
        let ended = match verified.marker.filter(|_| !planted!(GrantWithoutMarker)) {
            Some(order) => {
                let (marker, now_ms) = (marker_of(order, None), self.host.timestamp_ms());
                lane.replica.append_marker(&marker, now_ms).map(drop)
            }
            None => self.abort_orphan(&lane.replica, &lane.partition, &open),
        };
        ended.map_err(|_| UNAVAILABLE)
    }

    fn install(
        self: &Rc<Self>,
        lane: &Rc<Lane>,
        writer: &Writer,
        ticket: GrantTicket,
        verified: &Verified,
    ) {
        let grant = Grant {
            offset: verified.offset,
            is_v2: writer.adds_partition,
        };
        if lane.replica.finish_grant(ticket, grant) {
            lane.registration.take();
            if !verified.is_registered && !planted!(AcknowledgedBeforeRegistration) {
                self.register(lane, writer);
            }
        }
    }

    fn register(self: &Rc<Self>, lane: &Rc<Lane>, writer: &Writer) -> Rc<Registration> {
        let registration = Rc::new(Registration {
            epoch: writer.epoch,
            result: Cell::new(None),
            waiting: RefCell::default(),
        });
        lane.registration.replace(Some(Rc::clone(&registration)));
        let (asked, producer_id) = (self.ask(lane, writer, false), writer.producer_id);
        let (this, its_lane, shared) = (Rc::clone(self), Rc::clone(lane), Rc::clone(&registration));
        lane.replica.spawn(Box::pin(async move {
            let result = asked.await.map(drop);
            shared.result.set(Some(result));
            for then in shared.waiting.take() {
                then(result);
            }
            this.remove_if_idle(&its_lane, producer_id);
        }));
        registration
    }

    /// Aborts the transactions that have been open for `age_min` in the partitions that this shard
    /// leads, and that no coordinator will end. A forced recovery or a lost registration leaves
    /// them. Also frees what failed verifications have left.
    pub async fn sweep(&self, partitions: Vec<(Rc<dyn StateReplica>, String)>, age_min: Duration) {
        (self.lanes.borrow_mut()).retain(|(_, producer_id), lane| !lane.is_idle(*producer_id));
        let mut overdue = Vec::new();
        for (replica, topic) in &partitions {
            let Some(leadership) = replica.leadership() else {
                continue;
            };
            let open = replica.open_transactions().into_iter();
            let old =
                open.filter(|one| u128::from(one.age_ms.unsigned_abs()) >= age_min.as_millis());
            overdue
                .extend(old.map(|one| (replica, leadership, topic_partition(replica, topic), one)));
        }
        for part in overdue.chunks(CLAIMS_PER_CALL) {
            let asked = part.iter().map(|(_, _, partition, open)| {
                let (id, epoch) = (open.producer_id, open.epoch);
                (Producer { id, epoch }, partition.clone())
            });
            let Some(claims) = self.host.claim(asked.collect()).await else {
                return;
            };
            for ((replica, leadership, partition, open), is_claimed) in part.iter().zip(claims) {
                let now = replica.open_transaction(open.producer_id);
                let is_same = now.is_some_and(|now| now.first_offset == open.first_offset);
                if !is_claimed && is_same && replica.leadership() == Some(*leadership) {
                    let _retried: Result<(), _> = self.abort_orphan(replica, partition, open);
                }
            }
        }
    }

    fn abort_orphan(
        &self,
        replica: &Rc<dyn StateReplica>,
        partition: &TopicPartition,
        open: &OpenTransaction,
    ) -> Result<(), Refusal> {
        let marker = Marker {
            producer_id: open.producer_id,
            epoch: open.epoch,
            is_commit: false,
            coordinator_epoch: i32::MAX,
            decision_offset: None,
            is_v2: false,
            term: None,
        };
        replica.append_marker(&marker, self.host.timestamp_ms())?;
        self.host.handle_orphan(partition, open);
        Ok(())
    }
}

const UNAVAILABLE: GrantError = GrantError::Coordinator(TransactionError::Unavailable);

fn topic_partition(replica: &Rc<dyn StateReplica>, topic: &str) -> TopicPartition {
    let key = replica.key();
    TopicPartition {
        topic_id: key.topic_id,
        topic: topic.to_owned(),
        index: key.partition,
    }
}

impl Lane {
    /// The first batch, which keeps its place until it has been passed on.
    fn front(&self) -> Option<(Applicant, Then)> {
        let mut queue = self.queue.borrow_mut();
        let (applicant, then) = queue.front_mut()?;
        Some((applicant.clone(), then.take()?))
    }

    fn refuse(&self, applicant: &Applicant, error: GrantError) -> Result<Permit, GrantError> {
        let is_retried = match &error {
            GrantError::Coordinator(error) => error.is_retriable(),
            // The replica sees to the order after its own refusals, and the producer may leave.
            GrantError::Partition(refusal) => *refusal != Refusal::NotLeader,
        };
        if let Some(sequence) = applicant.sequence.filter(|_| is_retried)
            && !self.follows_refused(applicant)
        {
            let now = self.replica.now();
            self.refused
                .set(Some((applicant.writer.epoch, sequence, now)));
        }
        Err(error)
    }

    /// Whether a batch would overtake one that was refused. That one ends the wait.
    fn follows_refused(&self, applicant: &Applicant) -> bool {
        let (Some((epoch, first, _)), Some(sequence)) = (self.refusal(), applicant.sequence) else {
            return false;
        };
        if (applicant.writer.epoch, sequence) == (epoch, first) {
            self.refused.set(None);
        }
        applicant.writer.epoch == epoch && sequence > first
    }

    fn refusal(&self) -> Option<(i16, i32, Duration)> {
        let now = self.replica.now();
        (self.refused.get()).filter(|one| now.saturating_sub(one.2) < REFUSAL_KEPT)
    }

    fn is_idle(&self, producer_id: i64) -> bool {
        let has_grant = |epoch| match self.replica.begin_grant(producer_id, epoch) {
            Ok(Some(ticket)) => {
                self.replica.cancel_grant(ticket);
                false
            }
            Ok(None) => true,
            Err(_) => self.replica.leadership().is_some(),
        };
        let is_needed = |one: &Registration| match one.result.get() {
            None => true,
            Some(result) => result.is_err() && has_grant(one.epoch),
        };
        self.queue.borrow().is_empty()
            && self.refusal().is_none()
            && !self.registration.borrow().as_deref().is_some_and(is_needed)
    }
}
