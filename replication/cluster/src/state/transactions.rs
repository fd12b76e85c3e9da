//! The transaction coordinator on the state log of one partition of `__transaction_state`.
//!
//! What it is not    a rule of transactions: those are in `kafka_coordinator::transaction`.
//! Invariants        1. a response leaves only after its own commit or a confirmation.
//!                   2. markers are sent until they are committed or the leadership ends.
//!                   3. a marker that does not raise the epoch names a term of its partition that
//!                      was known before a confirmation. Whatever the producer begins later is
//!                      granted in that term, whose leader remembers it, or in one that refuses it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_coordinator::group::Now;
use kafka_coordinator::transaction::{
    Append, Coordinator, Event, MarkerOrder, Options, Output, Producer, Reply, Request, Status,
    Token, TopicPartition, TransactionError,
};
use kafka_lite::catalog::TopicId;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::wall_clock::ExpiryClock;
use replication::planted;
use storage_segments::log_key::LogKey;
use storage_segments::notify::{Changes, unless};

use super::{OnCorruption, StateError, StateLog, StateRecord};

/// First pause before a marker is sent again; it doubles up to the longest.
const MARKER_RETRY_MIN: Duration = Duration::from_millis(10);
const MARKER_RETRY_MAX: Duration = Duration::from_millis(500);

/// Failed attempts, about ten seconds of them, after which a marker is reported as overdue.
const MARKER_ATTEMPTS_QUIET: u32 = 25;

/// Work that a host does for a coordinator or a verifier.
pub type HostTask<T> = Pin<Box<dyn Future<Output = T>>>;

/// What a transaction coordinator needs from its shard.
pub trait TransactionHost {
    /// The present time.
    fn now(&self) -> Now;

    /// The clock by which idle ids expire; `None` while none may.
    fn expiry_clock(&self) -> Option<Box<dyn ExpiryClock + '_>>;

    /// Whether damage may have cost records of transactions that are still open.
    fn has_recent_losses(&self) -> HostTask<bool> {
        Box::pin(std::future::ready(false))
    }

    /// An id that no producer ever had; `None` without a controller.
    fn allocate_producer_id(&self) -> HostTask<Option<i64>>;

    /// The term in which a partition is led, as far as this node knows; `None` on a single node.
    fn leader_term(&self, partition: LogKey) -> Option<u32>;

    /// One attempt to have a marker committed, only in `term` if that is given. It succeeds too if
    /// the topic was deleted.
    fn write_marker(
        &self,
        partition: LogKey,
        order: MarkerOrder,
        term: Option<u32>,
    ) -> HostTask<Result<(), ErrorCode>>;

    /// Something has happened to a transactional id.
    fn handle_event(&self, id: &str, event: Event);

    /// A partition keeps refusing a marker, or has no leader.
    fn handle_overdue_marker(&self, id: &str, partition: LogKey, error: ErrorCode);
}

/// A response, and whether it needs a confirmation.
type Response = (Result<Reply, TransactionError>, bool);

#[derive(Default)]
struct ResponseSlot {
    response: Cell<Option<Response>>,
    filled: Changes,
}

/// The markers of one decision on their way.
struct Delivery {
    id: Arc<str>,
    order: MarkerOrder,
    remaining: Cell<usize>,
}

/// The transactional ids of one partition, during one leadership.
pub struct TransactionCoordinator {
    host: Box<dyn TransactionHost>,
    log: Rc<StateLog>,
    core: RefCell<Coordinator>,
    requests: RefCell<BTreeMap<Token, Rc<ResponseSlot>>>,
    next_token: Cell<u64>,
    had_input: Changes,
    is_stopped: Cell<bool>,
}

impl TransactionCoordinator {
    /// A coordinator that serves nothing before [`Self::run`] has loaded its log.
    pub fn new(
        log: Rc<StateLog>,
        options: Options,
        host: impl TransactionHost + 'static,
    ) -> Rc<Self> {
        Rc::new(Self {
            core: RefCell::new(Coordinator::new(options, host.now())),
            host: Box::new(host),
            log,
            requests: RefCell::default(),
            next_token: Cell::new(0),
            had_input: Changes::default(),
            is_stopped: Cell::new(false),
        })
    }

    /// Loads the state, then runs timers and appends until [`Self::stop`].
    pub async fn run(self: Rc<Self>) {
        let has_losses = self.host.has_recent_losses().await;
        let loaded = self.log.load(OnCorruption::Fail, |record| {
            let (mut core, key) = (self.core.borrow_mut(), record.key.unwrap_or_default());
            let applied = core.load_record(record.offset, key, record.value);
            applied.map_err(|error| format!("invalid transaction record: {error}"))
        });
        if loaded.await.is_err() {
            return;
        }
        if let Some(offset) = self.log.last_loss() {
            self.core.borrow_mut().load_lost_record(offset);
        }
        self.input(Coordinator::finish_loading);
        if has_losses {
            self.input(Coordinator::abort_ongoing);
        }
        while !self.is_stopped.get() {
            // In a task of its own, so that the requests that arrive together share a record.
            while let Some(append) = self.poll_append() {
                self.append(append);
            }
            let (due_ms, seen) = (self.core.borrow().poll_timeout(), self.had_input.seen());
            match due_ms.map(|due_ms| due_ms.saturating_sub(self.host.now().monotonic_ms)) {
                Some(0) => {
                    self.input(|core, now| {
                        core.handle_timeout(now, self.host.expiry_clock().as_deref())
                    });
                }
                Some(left_ms) => {
                    let timer = self.sleep(Duration::from_millis(left_ms));
                    unless(self.had_input.after(seen), timer).await;
                }
                None => self.had_input.after(seen).await,
            }
        }
    }

    /// The leadership has ended. The next coordinator may find that waiting requests succeeded.
    pub fn stop(&self) {
        self.is_stopped.set(true);
        self.had_input.notify();
        for slot in self.requests.take().into_values() {
            slot.fill((Err(TransactionError::NotCoordinator), false));
        }
    }

    /// Serves a request about a transactional id of this partition.
    ///
    /// # Errors
    /// [`TransactionError`].
    pub async fn submit(
        self: &Rc<Self>,
        id: &str,
        request: Request,
    ) -> Result<Reply, TransactionError> {
        self.check()?;
        if self.core.borrow().needs_producer_id(id, &request) {
            let producer = || self.core.borrow().get(id).map(|state| state.producer);
            let before = producer();
            let allocated = self.host.allocate_producer_id().await;
            let producer_id = allocated.ok_or(TransactionError::Unavailable)?;
            self.core.borrow_mut().handle_producer_id(producer_id);
            self.check()?;
            // The client may have given this request up, and its retry must not be fenced.
            if producer() != before {
                return Err(TransactionError::Concurrent);
            }
        }
        let token = Token(self.next_token.replace(self.next_token.get() + 1));
        let slot = Rc::new(ResponseSlot::default());
        self.requests.borrow_mut().insert(token, Rc::clone(&slot));
        let is_end = matches!(request, Request::End { .. });
        self.input(|core, now| core.handle_request(now, token, id, request));
        let early_bugs = [planted!(MarkerBeforeDecision), planted!(EndBeforeFlush)];
        if is_end && early_bugs.contains(&true) {
            self.act_before_commit(id, &slot);
        }
        let (result, needs_confirmation) = slot.take().await;
        if needs_confirmation {
            self.confirm().await?;
        }
        result
    }

    /// The planted bugs that trust a decision in memory.
    fn act_before_commit(self: &Rc<Self>, id: &str, slot: &ResponseSlot) {
        let decision = self.inspect(|core| {
            let decided = core.get(id).filter(|one| one.status != Status::Ongoing);
            decided?.decision
        });
        let Some(decision) = decision.filter(|_| slot.filled.seen() == 0) else {
            return;
        };
        if planted!(EndBeforeFlush) {
            return slot.fill((Ok(Reply::Producer(decision.producer)), false));
        }
        let order = MarkerOrder {
            producer: decision.producer,
            is_commit: decision.is_commit,
            raises_epoch: decision.raises_epoch,
            coordinator_epoch: self.log.term().cast_signed(),
            decision_offset: self.log.replica().log_end_offset(),
        };
        // Under an id that does not exist, so that their completion changes nothing.
        self.send_markers("".into(), order, decision.partitions.keys());
    }

    /// For each open transaction, whether this coordinator will end it.
    ///
    /// # Errors
    /// The state is not loaded, or the leadership was not confirmed.
    pub async fn claim(
        self: &Rc<Self>,
        transactions: &[(Producer, TopicPartition)],
    ) -> Result<Vec<bool>, TransactionError> {
        self.check()?;
        let mut claims = Vec::with_capacity(transactions.len());
        self.input(|core, now| {
            let asked = transactions.iter();
            claims.extend(asked.map(|(producer, partition)| core.claim(now, *producer, partition)));
        });
        self.confirm().await.map(|()| claims)
    }

    /// Reads the state for a client.
    ///
    /// # Errors
    /// As [`Self::claim`].
    pub async fn read<T>(
        &self,
        read: impl FnOnce(&Coordinator) -> T,
    ) -> Result<T, TransactionError> {
        self.check()?;
        let value = self.inspect(read);
        self.confirm().await.map(|()| value)
    }

    /// Reads without a confirmation, for monitoring.
    pub fn inspect<T>(&self, read: impl FnOnce(&Coordinator) -> T) -> T {
        read(&self.core.borrow())
    }

    fn check(&self) -> Result<(), TransactionError> {
        match self.log.check() {
            _ if self.is_stopped.get() => Err(TransactionError::NotCoordinator),
            Ok(()) => Ok(()),
            Err(StateError::NotLeader) => Err(TransactionError::NotCoordinator),
            Err(StateError::Loading | StateError::Disk(_)) => Err(TransactionError::Loading),
            Err(StateError::Corrupt(_) | StateError::Append(_)) => {
                Err(TransactionError::Unavailable)
            }
        }
    }

    async fn confirm(&self) -> Result<(), TransactionError> {
        let confirmed = self.log.confirm().await;
        confirmed.map_err(|_| TransactionError::NotCoordinator)
    }

    fn input(self: &Rc<Self>, input: impl FnOnce(&mut Coordinator, Now)) {
        input(&mut self.core.borrow_mut(), self.host.now());
        self.had_input.notify();
        while let Some(output) = self.poll_output() {
            match output {
                Output::Reply {
                    token,
                    result,
                    needs_confirmation,
                } => {
                    if let Some(slot) = self.requests.borrow_mut().remove(&token) {
                        slot.fill((result, needs_confirmation));
                    }
                }
                Output::Markers {
                    id,
                    order,
                    partitions,
                } => self.send_markers(id, order, partitions),
                Output::Event(id, event) => self.host.handle_event(&id, event),
            }
        }
    }

    fn poll_output(&self) -> Option<Output> {
        self.core.borrow_mut().poll_output()
    }

    fn poll_append(&self) -> Option<Append> {
        self.core.borrow_mut().poll_append()
    }

    fn append(self: &Rc<Self>, Append { id, key, value }: Append) {
        let this = Rc::clone(self);
        let record = StateRecord::new(&key, value.as_deref());
        self.log.append([record], move |result| {
            if let Some(id) = id {
                this.input(|core, now| core.handle_appended(now, &id, result.ok()));
            }
        });
    }

    fn send_markers(
        self: &Rc<Self>,
        id: Arc<str>,
        order: MarkerOrder,
        partitions: Vec<(TopicId, i32)>,
    ) {
        let delivery = Rc::new(Delivery {
            id,
            order,
            remaining: Cell::new(partitions.len()),
        });
        for (topic_id, partition) in partitions {
            let key = LogKey {
                topic_id,
                partition,
            };
            let task = Rc::clone(self).deliver(Rc::clone(&delivery), key);
            self.log.replica().spawn(Box::pin(task));
        }
    }

    async fn deliver(self: Rc<Self>, delivery: Rc<Delivery>, partition: LogKey) {
        let (mut pause, mut attempts) = (MARKER_RETRY_MIN, 0);
        while let Err(error) = self.attempt(delivery.order, partition).await {
            if self.check().is_err() {
                return;
            }
            attempts += 1;
            if attempts % MARKER_ATTEMPTS_QUIET == 0 {
                (self.host).handle_overdue_marker(&delivery.id, partition, error);
            }
            self.sleep(pause).await;
            pause = (2 * pause).min(MARKER_RETRY_MAX);
        }
        if delivery.remaining.replace(delivery.remaining.get() - 1) == 1 {
            self.input(|core, now| core.handle_markers_written(now, &delivery.id));
        }
    }

    async fn attempt(&self, order: MarkerOrder, partition: LogKey) -> Result<(), ErrorCode> {
        if planted!(MarkersNotResent) && order.decision_offset < self.log.leadership.own_offset {
            return Ok(());
        }
        let term = self.host.leader_term(partition);
        let term = term.filter(|_| !order.raises_epoch);
        if term.is_some() {
            (self.confirm().await).map_err(|_| ErrorCode::NotCoordinator)?;
        }
        match self.host.write_marker(partition, order, term).await {
            // The partition has seen a later epoch, so this transaction has ended there.
            Ok(()) | Err(ErrorCode::InvalidProducerEpoch) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn sleep(&self, duration: Duration) {
        self.log.replica().sleep(duration).await;
    }
}

impl ResponseSlot {
    fn fill(&self, response: Response) {
        self.response.set(Some(response));
        self.filled.notify();
    }

    async fn take(&self) -> Response {
        loop {
            let seen = self.filled.seen();
            if let Some(response) = self.response.take() {
                return response;
            }
            self.filled.after(seen).await;
        }
    }
}
