//! The group coordinator of a shard on the state logs of `__consumer_offsets`.
//!
//! What it is not    a rule of groups: those are in `kafka_coordinator::group::Coordinator`.
//! Invariants        1. after each input the outputs are drained, by one loop at a time, however
//!                      deep the call that brought the input.
//!                   2. each request gets one response, unless it was cancelled.
//!                   3. a response leaves only after its own commit or a confirmation.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_coordinator::group::records::{RecordError, TOPIC_ID_HEADER};
use kafka_coordinator::group::{
    AppendError, AppendId, Coordinator, GroupError, Now, Options, Output, Record, Reply,
    ReplyToken, TransactionalProducer,
};
use kafka_lite::catalog::TopicId;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{self, BatchHeader, BatchProducer, RecordHeader};
use replication::planted;
use storage_journal::flush::Urgency;
use tracing::{error, warn};

use super::{OnCorruption, StateError, StateLog, StateRecord};

/// What the coordinator needs from its shard.
pub trait GroupHost {
    /// The present time.
    fn now(&self) -> Now;

    /// The id of the topic that has this name now.
    fn topic_id(&self, name: &str) -> Option<TopicId>;

    /// The coordinator has had an input: it may have reached a limit, or have another timeout.
    fn handle_input(&self, coordinator: &mut Coordinator);
}

/// A request that waits for its reply.
struct Request {
    /// The partition of `__consumer_offsets` that has its groups.
    partition: i32,
    respond: Box<dyn FnOnce(Result<Reply, GroupError>)>,
}

/// The consumer groups of one shard.
pub struct GroupCoordinator {
    host: Box<dyn GroupHost>,
    core: RefCell<Coordinator>,
    logs: RefCell<BTreeMap<i32, Rc<StateLog>>>,
    requests: RefCell<BTreeMap<ReplyToken, Request>>,
    /// Whether a transaction was committed, by partition and producer id, for markers that came
    /// during a load. They follow everything that it reads.
    late_markers: RefCell<BTreeMap<(i32, i64), bool>>,
    next_token: Cell<u64>,
    is_draining: Cell<bool>,
    urgency: Cell<Urgency>,
}

impl GroupCoordinator {
    /// A coordinator without partitions.
    pub fn new(options: Options, host: impl GroupHost + 'static) -> Rc<Self> {
        Rc::new(Self {
            host: Box::new(host),
            core: RefCell::new(Coordinator::new(options)),
            logs: RefCell::default(),
            requests: RefCell::default(),
            late_markers: RefCell::default(),
            next_token: Cell::new(0),
            is_draining: Cell::new(false),
            urgency: Cell::default(),
        })
    }

    /// Loads one of the topic's `partition_count` partitions, then serves its groups. Those of a
    /// corrupt one have no coordinator, as in Apache Kafka. The host must know every topic that an
    /// earlier coordinator knew: offsets of other topics are deleted.
    pub async fn load(self: Rc<Self>, log: Rc<StateLog>, partition_count: i32) {
        if log.check() == Err(StateError::NotLeader) {
            return;
        }
        let index = log.replica().key().partition;
        self.input(|core, _| core.start_loading(index, partition_count));
        self.logs.borrow_mut().insert(index, Rc::clone(&log));
        let mut last_loss = None;
        let mut follow_losses = |loss: Option<i64>| {
            if std::mem::replace(&mut last_loss, loss) != loss {
                self.core.borrow_mut().load_lost_records(index);
            }
        };
        let loaded = log.load_with_markers(OnCorruption::Fail, |batch, record| {
            follow_losses(log.last_loss_before(record.offset));
            if let Err(error) = load_record(&mut self.core.borrow_mut(), index, batch, record) {
                warn!(index, offset = record.offset, %error, "skipping invalid group record");
            }
            Ok(())
        });
        let loaded = loaded.await;
        match loaded.map(|()| follow_losses(log.last_loss())) {
            Ok(()) => self.input(|core, now| {
                for (producer_id, is_commit) in self.take_late_markers(index) {
                    core.handle_marker(index, producer_id, is_commit);
                }
                if log.last_loss().is_some() {
                    core.remove_outdated_members(index);
                }
                core.finish_loading(now, index);
                let topic_id = |name: &str| self.host.topic_id(name).map(Uuid);
                core.forget_missing_topics(now, index, topic_id);
                core.store_topic_ids(now, index, topic_id);
            }),
            // The end of the leadership unloads it, and a later one may be loading by now.
            Err(StateError::NotLeader) => {}
            Err(_) => {
                error!(partition = ?log.replica(), "the groups of this partition are unavailable");
                self.input(|core, _| core.unload(index));
            }
        }
    }

    /// The leadership of a partition has ended.
    pub fn unload(self: &Rc<Self>, index: i32) {
        self.logs.borrow_mut().remove(&index);
        self.take_late_markers(index);
        self.input(|core, _| core.unload(index));
    }

    /// Applies the markers that are committed during the leadership of `log`. To be called when
    /// that begins, because markers do not wait for the load.
    pub fn follow_markers(self: &Rc<Self>, log: &Rc<StateLog>) {
        let (this, weak_log) = (Rc::downgrade(self), Rc::downgrade(log));
        log.replica().set_marker_listener(Rc::new(move |marker| {
            if let (Some(this), Some(log)) = (this.upgrade(), weak_log.upgrade()) {
                this.handle_marker(&log, marker.producer_id, marker.is_commit);
            }
        }));
    }

    fn handle_marker(self: &Rc<Self>, log: &StateLog, producer_id: i64, is_commit: bool) {
        let index = log.replica().key().partition;
        match log.check() {
            Ok(()) => self.input(|core, _| core.handle_marker(index, producer_id, is_commit)),
            Err(StateError::NotLeader) => {}
            // No offsets are appended meanwhile, so only a producer's first marker has any.
            Err(_) => {
                let mut markers = self.late_markers.borrow_mut();
                markers.entry((index, producer_id)).or_insert(is_commit);
            }
        }
    }

    fn take_late_markers(&self, index: i32) -> Vec<(i64, bool)> {
        let mut markers = self.late_markers.borrow_mut();
        let of_partition = markers.range((index, i64::MIN)..=(index, i64::MAX));
        let taken = of_partition
            .map(|(key, is_commit)| (key.1, *is_commit))
            .collect();
        markers.retain(|key, _| key.0 != index);
        taken
    }

    /// Gives the coordinator a request about groups of one partition. `respond` gets the reply, now
    /// or later, or NOT_COORDINATOR if the leadership was not confirmed.
    pub fn submit(
        self: &Rc<Self>,
        partition: i32,
        input: impl FnOnce(&mut Coordinator, Now, ReplyToken),
        respond: impl FnOnce(Result<Reply, GroupError>) + 'static,
    ) -> ReplyToken {
        let token = ReplyToken(self.next_token.replace(self.next_token.get() + 1));
        let respond = Box::new(respond);
        let request = Request { partition, respond };
        self.requests.borrow_mut().insert(token, request);
        self.input(|core, now| input(core, now, token));
        token
    }

    /// The client of a request has left.
    pub fn cancel(self: &Rc<Self>, token: ReplyToken) {
        let request = self.requests.borrow_mut().remove(&token);
        if request.is_some() {
            self.input(|core, now| core.handle_disconnect(now, token));
        }
    }

    /// Reads the groups of one partition, or of all with `None`, for a client.
    ///
    /// # Errors
    /// NOT_COORDINATOR: the leadership of a partition that is loaded was not confirmed.
    /// COORDINATOR_NOT_AVAILABLE: all are wanted, and one is corrupt.
    pub async fn read<T>(
        &self,
        partition: Option<i32>,
        read: impl FnOnce(&Coordinator) -> T,
    ) -> Result<T, GroupError> {
        let is_corrupt =
            |log: &Rc<StateLog>| matches!(*log.status.borrow(), Err(StateError::Corrupt(_)));
        if partition.is_none() && self.logs.borrow().values().any(is_corrupt) {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let value = self.inspect(read);
        let range = partition.unwrap_or(i32::MIN)..=partition.unwrap_or(i32::MAX);
        let indexes: Vec<i32> = self.logs.borrow().range(range).map(|one| *one.0).collect();
        let logs = indexes.into_iter().filter_map(|one| self.served_log(one));
        let confirmations: Vec<_> = logs.map(|log| log.confirm()).collect();
        for confirmed in confirmations {
            confirmed.await.map_err(|_| GroupError::NotCoordinator)?;
        }
        Ok(value)
    }

    /// Reads without a confirmation, for timers and monitoring: the state may be out of date.
    pub fn inspect<T>(&self, read: impl FnOnce(&Coordinator) -> T) -> T {
        read(&self.core.borrow())
    }

    /// Gives the coordinator an input without a reply, such as a timeout, and acts on its outputs.
    pub fn input(self: &Rc<Self>, input: impl FnOnce(&mut Coordinator, Now)) {
        input(&mut self.core.borrow_mut(), self.host.now());
        self.host.handle_input(&mut self.core.borrow_mut());
        if self.is_draining.replace(true) {
            return;
        }
        loop {
            let output = self.core.borrow_mut().poll_output();
            match output {
                None => break,
                Some(Output::Reply { token, reply }) => self.respond(token, reply),
                Some(Output::Append {
                    id,
                    partition,
                    records,
                    producer,
                }) => self.append(id, partition, &records, producer),
            }
        }
        self.is_draining.set(false);
        self.urgency.take();
    }

    /// During an input: how long the appends that it causes may wait on flash.
    pub fn set_urgency(&self, urgency: Urgency) {
        self.urgency.set(urgency);
    }

    /// The log of a partition from whose state the core responds. For any other it has only errors.
    fn served_log(&self, partition: i32) -> Option<Rc<StateLog>> {
        let log = self.logs.borrow().get(&partition).cloned();
        log.filter(|log| log.status.borrow().is_ok())
    }

    fn respond(&self, token: ReplyToken, reply: Reply) {
        let Some(Request { partition, respond }) = self.requests.borrow_mut().remove(&token) else {
            return;
        };
        let log = self.served_log(partition);
        let is_confirmed = is_committed(&reply) && !self.inspect(Coordinator::commits_early);
        let log = log.filter(|log| log.replica().has_peers() && !is_confirmed);
        let Some(log) = log else {
            return respond(Ok(reply));
        };
        let confirmed = log.confirm();
        log.replica().spawn(Box::pin(async move {
            respond(match confirmed.await {
                Ok(()) => Ok(reply),
                Err(_) => Err(GroupError::NotCoordinator),
            });
        }));
    }

    fn append(
        self: &Rc<Self>,
        id: AppendId,
        partition: i32,
        records: &[Record],
        producer: Option<TransactionalProducer>,
    ) {
        let this = Rc::clone(self);
        let is_early = self.inspect(|core| core.is_early_commit(id));
        let urgency = if is_early {
            Urgency::PROGRESS
        } else {
            self.urgency.get()
        };
        let done = move |result: Result<i64, StateError>| {
            if is_early
                && let Err(error) = &result
                && this.inspect(|core| core.is_first_failure(id))
            {
                warn!(partition, %error, "failed to store an early offset commit");
            }
            let result = result.map(drop).map_err(|error| append_error(&error));
            this.input(|core, now| core.handle_persisted(now, id, result));
        };
        let records = records.iter().map(|one| StateRecord {
            header: (!one.topic_id.is_zero()).then_some(RecordHeader {
                key: TOPIC_ID_HEADER,
                value: Some(&one.topic_id.0),
            }),
            ..StateRecord::new(&one.key, one.value.as_deref())
        });
        // The coordinator appends each batch once, so it needs no sequence number.
        let producer = producer.map(|TransactionalProducer { id, epoch }| BatchProducer {
            id,
            epoch,
            base_sequence: -1,
        });
        match self.served_log(partition) {
            Some(log) => log.append_batch((producer, urgency), records, done),
            None => done(Err(StateError::NotLeader)),
        }
    }
}

/// Replays one record of the partition `index`.
fn load_record(
    core: &mut Coordinator,
    index: i32,
    batch: &BatchHeader,
    record: &record_batch::Record<'_>,
) -> Result<(), RecordError> {
    let Some(key) = record.key else { return Ok(()) };
    if batch.is_control() {
        // The key is a version and a type: 0 aborts, 1 commits.
        if let [_, _, 0, kind @ (0 | 1), ..] = key
            && !planted!(MarkersNotLoaded)
        {
            core.handle_marker(index, batch.producer_id, *kind == 1);
        }
        return Ok(());
    }
    let mut headers = record.headers;
    let header = headers.find(|header| header.key == TOPIC_ID_HEADER);
    let topic_id = header.and_then(|header| header.value?.try_into().ok());
    let (value, topic_id) = (record.value, topic_id.map_or(Uuid::ZERO, Uuid));
    match batch.is_transactional() && !planted!(AbortedOffsetLoaded) {
        true => core.load_transactional_record(index, batch.producer_id, key, value, topic_id),
        false => core.load_record(index, key, value, topic_id),
    }
}

/// Whether a majority has stored the request itself, which confirms the leadership.
fn is_committed(reply: &Reply) -> bool {
    let Reply::OffsetCommit(commit) = reply else {
        return false;
    };
    let mut results = commit.topics.iter().flat_map(|(_, partitions)| partitions);
    results.any(|(_, error)| error.is_none())
}

/// If the outcome is unknown, the client retries on either code, and the next coordinator finds
/// in the log whether the records were committed.
fn append_error(error: &StateError) -> AppendError {
    match error {
        StateError::Append(ErrorCode::MessageTooLarge) => AppendError::TooLarge,
        StateError::Append(ErrorCode::InvalidProducerEpoch) => AppendError::Fenced,
        StateError::Append(ErrorCode::InvalidTxnState) => AppendError::TransactionEnded,
        StateError::NotLeader => AppendError::NotLeader,
        StateError::Loading
        | StateError::Disk(_)
        | StateError::Corrupt(_)
        | StateError::Append(_) => AppendError::Unavailable,
    }
}
