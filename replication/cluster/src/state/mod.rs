//! The state of a service, kept in memory and stored in one partition of an internal topic.
//!
//! A [`StateLog`] belongs to one leadership. The service starts with an empty state, has
//! [`StateLog::load`] fill it, and drops both when the leadership ends or the load fails.
//!
//! Invariants        1. nothing is served or appended before the whole log has been applied.
//!                   2. appends name the term, so none of them follows a later leader's.
//!                   3. a response from memory waits for [`StateLog::confirm`].
//! Source            `CoordinatorRuntime` of Apache Kafka 4.x.
//! Reading order     this file, `load`, then `coordinator` as the largest user.

mod coordinator;
mod copies;
mod load;
mod replica;
mod transactions;
mod verifier;

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchProducer, RecordHeader};
use storage::Engine;
use storage_journal::flush::Urgency;
use storage_segments::disk::DiskError;
use storage_segments::notify::Changes;

pub use self::coordinator::{GroupCoordinator, GroupHost};
use self::copies::{Copies, SecondCopies};
pub use self::load::OnCorruption;
pub use self::replica::StateReplica;
pub use self::transactions::{HostTask, TransactionCoordinator, TransactionHost};
pub use self::verifier::{GrantError, Permit, Verifier, VerifierHost, Writer, marker_of};
use crate::host::{Host, Leadership};

/// Why a state is not served, or a change of it is not known to be committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The leadership is over, or no majority has confirmed it.
    #[error("this node does not lead the partition")]
    NotLeader,
    /// The load is in progress.
    #[error("the state is still loading")]
    Loading,
    /// A read has failed; the load tries it again.
    #[error("failed to read the state: {0}")]
    Disk(DiskError),
    /// The log is corrupt, or has a record that the service does not understand.
    #[error("the state is corrupt: {0}")]
    Corrupt(String),
    /// The append has failed with this code. It may still be committed.
    #[error("failed to store the state: {}", explain(*.0))]
    Append(ErrorCode),
}

fn explain(code: ErrorCode) -> &'static str {
    match code == ErrorCode::KafkaStorageError {
        true => "the disk is full, or the log has failed",
        false => code.name(),
    }
}

/// One record to append.
#[derive(Clone, Copy, Debug)]
pub struct StateRecord<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// Its value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// Its header, if it has one.
    pub header: Option<RecordHeader<'a>>,
}

impl<'a> StateRecord<'a> {
    /// A record without a header.
    pub fn new(key: &'a [u8], value: Option<&'a [u8]>) -> Self {
        let header = None;
        Self { key, value, header }
    }
}

/// Gets the offset of a batch's first record when it is committed.
pub type AppendCallback = Box<dyn FnOnce(Result<i64, ErrorCode>)>;

/// The host's way into the log of one partition.
pub trait StateWriter {
    /// The timestamp for new records, in ms since 1970.
    fn timestamp_ms(&self) -> i64;

    /// Appends a batch if the replica leads in `term`, and calls `done` exactly once. Batches are
    /// appended, and their commits reported, in the order of the calls.
    fn append(&self, batch: Bytes, term: u32, urgency: Urgency, done: AppendCallback);
}

/// One partition of an internal topic, during one leadership.
pub struct StateLog {
    replica: Rc<dyn StateReplica>,
    leadership: Leadership,
    writer: Box<dyn StateWriter>,
    /// `Ok` once the whole log has been applied.
    status: RefCell<Result<(), StateError>>,
    status_changed: Changes,
    skipped_batches: Cell<u64>,
    /// The lost offsets that the load has met so far.
    lost: RefCell<Vec<Range<i64>>>,
    copies: OnceCell<Rc<dyn SecondCopies>>,
}

impl StateLog {
    /// A log that is not loaded yet.
    pub fn new(
        replica: &Rc<impl StateReplica + 'static>,
        leadership: Leadership,
        writer: impl StateWriter + 'static,
    ) -> Rc<Self> {
        Rc::new(Self {
            replica: replica.clone(),
            leadership,
            writer: Box::new(writer),
            status: RefCell::new(Err(StateError::Loading)),
            status_changed: Changes::default(),
            skipped_batches: Cell::new(0),
            lost: RefCell::default(),
            copies: OnceCell::new(),
        })
    }

    /// Keeps a second copy of the records whose key `is_copied`, from which the load restores those
    /// that are lost. Only for a topic with one partition and one replica, and before the load.
    pub fn keep_copies<H: Host>(
        &self,
        disk: H::Disk,
        engine: Engine<H::Disk, H::Clock>,
        is_copied: fn(&[u8]) -> bool,
    ) {
        let copies = Copies::<H>::new(disk, engine, Rc::clone(&self.replica), is_copied);
        self.copies.get_or_init(|| Rc::new(copies));
    }

    /// The value in the second copy of a key, for a record that was lost after the load.
    pub async fn read_copy(&self, key: &[u8]) -> Option<Bytes> {
        Some(self.copies.get()?.read(key).await?.value)
    }

    /// The replica.
    pub fn replica(&self) -> &Rc<dyn StateReplica> {
        &self.replica
    }

    /// The term that is led.
    pub fn term(&self) -> u32 {
        self.leadership.term
    }

    /// Checks that the state is loaded and that this node knows of no later leader.
    ///
    /// # Errors
    /// Why the state must not be used.
    pub fn check(&self) -> Result<(), StateError> {
        match self.replica.is_serving(self.leadership) {
            true => self.status.borrow().clone(),
            false => Err(StateError::NotLeader),
        }
    }

    /// Waits until the load has finished or has met its first error.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub async fn ready(&self) -> Result<(), StateError> {
        let is_decided = || *self.status.borrow() != Err(StateError::Loading);
        self.status_changed.until(is_decided).await;
        self.check()
    }

    /// Resolves when the state, as it is at this call, is known to be the latest in the cluster:
    /// see [`StateReplica::confirm`]. A response whose own append was committed needs none.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn confirm(&self) -> impl Future<Output = Result<(), StateError>> + use<> {
        let ask = || Rc::clone(&self.replica).confirm(self.leadership);
        let asked = self.check().map(|()| self.replica.has_peers().then(ask));
        async move {
            match asked? {
                Some(confirmed) => confirmed.await.map_err(|_| StateError::NotLeader),
                None => Ok(()),
            }
        }
    }

    /// Appends records as one batch. `done` gets the offset of the first, possibly during the call.
    /// Commits are reported in the order of the log.
    pub fn append<'a>(
        &self,
        records: impl IntoIterator<Item = StateRecord<'a>>,
        done: impl FnOnce(Result<i64, StateError>) + 'static,
    ) {
        self.append_batch((None, Urgency::Prompt), records, done);
    }

    /// As [`Self::append`]. With a producer, the batch belongs to its open transaction.
    fn append_batch<'a>(
        &self,
        (producer, urgency): (Option<BatchProducer>, Urgency),
        records: impl IntoIterator<Item = StateRecord<'a>>,
        done: impl FnOnce(Result<i64, StateError>) + 'static,
    ) {
        let (copies, mut copied) = (self.copies.get().cloned(), Vec::new());
        let records = records.into_iter().zip(0_i64..).map(|(record, delta)| {
            let hash = copies.as_ref().and_then(|copies| copies.hash(record.key));
            copied.extend(hash.map(|hash| (hash, delta, record.value.is_none())));
            record
        });
        match self.check().and_then(|()| self.encode(producer, records)) {
            Ok(batch) => {
                let done = move |result: Result<i64, ErrorCode>| {
                    if let (Ok(base_offset), Some(copies)) = (result, copies) {
                        for (hash, delta, is_tombstone) in copied {
                            copies.handle_record(hash, base_offset + delta, is_tombstone);
                        }
                        copies.start_writing();
                    }
                    done(
                        result.map_err(|code| match code == ErrorCode::NotLeaderOrFollower {
                            true => StateError::NotLeader,
                            false => StateError::Append(code),
                        }),
                    );
                };
                self.writer
                    .append(batch, self.term(), urgency, Box::new(done));
            }
            Err(error) => done(Err(error)),
        }
    }

    /// Appends one record at the call, and resolves to its offset at its commit. `apply` runs
    /// before that, in the order of the log, even if the future was dropped.
    ///
    /// # Errors
    /// Those of [`Self::check`], and [`StateError::Append`].
    pub fn commit<F: FnOnce() + 'static>(
        &self,
        record: StateRecord<'_>,
        apply: F,
    ) -> impl Future<Output = Result<i64, StateError>> + use<F> {
        self.commit_with(record, Urgency::Prompt, apply)
    }

    /// As [`Self::commit`], for a record that may wait for other appends on flash.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub fn commit_with<F: FnOnce() + 'static>(
        &self,
        record: StateRecord<'_>,
        urgency: Urgency,
        apply: F,
    ) -> impl Future<Output = Result<i64, StateError>> + use<F> {
        let (report, outcome) = outcome_channel();
        self.append_batch((None, urgency), [record], move |result| {
            report(result.inspect(|_| apply()))
        });
        outcome
    }

    fn encode<'a>(
        &self,
        producer: Option<BatchProducer>,
        records: impl IntoIterator<Item = StateRecord<'a>>,
    ) -> Result<Bytes, StateError> {
        let timestamp_ms = self.writer.timestamp_ms();
        let mut builder = BatchBuilder::new(BatchOptions {
            producer,
            is_transactional: producer.is_some(),
            ..BatchOptions::default()
        });
        let added = records.into_iter().try_for_each(|record| {
            let headers = record.header.as_slice();
            builder.append(timestamp_ms, Some(record.key), record.value, headers)
        });
        let batch = added.and_then(|()| builder.finish()).map(Bytes::from);
        batch.map_err(|_| StateError::Append(ErrorCode::MessageTooLarge))
    }
}

type Appended = Result<i64, StateError>;

/// A callback for the outcome of an append, and the future that it resolves.
fn outcome_channel() -> (impl FnOnce(Appended), impl Future<Output = Appended>) {
    let outcome = Rc::new((Cell::new(None), Changes::default()));
    let reported = Rc::clone(&outcome);
    let report = move |result| {
        reported.0.set(Some(result));
        reported.1.notify();
    };
    let wait = async move {
        let mut result = None;
        let is_reported = || {
            result = outcome.0.take();
            result.is_some()
        };
        outcome.1.until(is_reported).await;
        result.unwrap_or(Err(StateError::NotLeader))
    };
    (report, wait)
}
