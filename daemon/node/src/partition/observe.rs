//! Who hears what became of an append, and who hears that there is something to read.

use std::pin::Pin;
use std::rc::Rc;

use cluster::{Host, Outcome, Refusal};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::ProduceFault;
use runtime::io::clock::ShardClock;
use runtime::io::disk::FileDisk;
use runtime::task;
use storage::AppendError;

use super::append::AppendedBatch;

/// Why an append was refused, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendFault {
    /// Kafka's code.
    pub error: ErrorCode,
    /// A sentence for the client; `None` where the code says all.
    pub message: Option<String>,
    /// Number of a record in the batch and what is wrong with it (Produce 8 and later).
    pub record_errors: Vec<(i32, String)>,
    /// The batch reached the log and may still be committed. Never treat it as refused.
    pub is_unknown: bool,
    /// This node has refused the batch for lack of space.
    pub is_disk_full: bool,
}

/// Outcome of an append.
pub type AppendResult = Result<AppendedBatch, AppendFault>;

/// Hears the outcomes of the appends of one request, each exactly once.
pub trait AppendObserver {
    /// The append at `place` of the request is committed, or refused.
    fn handle_append(&self, place: usize, result: AppendResult);

    /// The batch at `place` has passed its topic's transform and schema, and is appended next in
    /// this form. Only a writer on the partition's shard learns that.
    fn handle_accepted(&self, _place: usize, _batch: &bytes::Bytes) {}

    /// Whether its batches only pass their transform and schema, and are then refused.
    fn is_dry_run(&self) -> bool {
        false
    }
}

impl AppendFault {
    /// A fault whose code says all.
    pub fn code(error: ErrorCode) -> Self {
        Self {
            error,
            message: None,
            record_errors: Vec::new(),
            is_unknown: false,
            is_disk_full: false,
        }
    }

    /// A fault with a sentence.
    pub fn with_message(error: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            message: Some(message.into()),
            ..Self::code(error)
        }
    }

    /// Whether a client is to send the same batch again later.
    pub const fn is_temporary(&self) -> bool {
        // On a single node, "not leader" means a closed log, as during a stop.
        self.is_unknown
            || matches!(
                self.error,
                ErrorCode::NotLeaderOrFollower
                    | ErrorCode::RequestTimedOut
                    | ErrorCode::NotEnoughReplicas
                    | ErrorCode::KafkaStorageError
            )
    }

    /// The error for a client when the replica takes no append.
    pub fn of_refusal(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::NotLeader => Self::code(ErrorCode::NotLeaderOrFollower),
            Refusal::Closed => Self::code(ErrorCode::UnknownTopicOrPartition),
            Refusal::TooFewInSync { .. } => {
                Self::with_message(ErrorCode::NotEnoughReplicas, refusal.to_string())
            }
            Refusal::Producer(fault) => Self::with_message(fault.error_code(), fault.to_string()),
            Refusal::ReservedProducerId => {
                Self::with_message(ErrorCode::InvalidRecord, refusal.to_string())
            }
            Refusal::Log(error) => Self::of_log(error),
        }
    }

    /// What a client is told of a log that cannot take the batch: always a code that it retries.
    pub(crate) fn of_log(error: &AppendError) -> Self {
        let code = match error {
            AppendError::NoRoom | AppendError::Closed => ErrorCode::NotLeaderOrFollower,
            AppendError::DiskFull | AppendError::Poisoned(_) | AppendError::Halted(_) => {
                ErrorCode::KafkaStorageError
            }
            AppendError::Malformed(_) => ErrorCode::InvalidRecord,
        };
        Self {
            is_disk_full: matches!(error, AppendError::DiskFull),
            ..Self::with_message(code, error.to_string())
        }
    }

    /// What a client is told while the disk is full: "not stored", after which every client sends
    /// again. Older ones (aiokafka, Sarama) give up at KAFKA_STORAGE_ERROR.
    pub(super) fn disk_full() -> Self {
        Self {
            error: ErrorCode::NotEnoughReplicas,
            ..Self::of_log(&AppendError::DiskFull)
        }
    }

    /// The same retriable code for a disk that has space but is too slow.
    pub(super) fn backpressure() -> Self {
        Self::with_message(
            ErrorCode::NotEnoughReplicas,
            AppendError::NoRoom.to_string(),
        )
    }

    /// What a client is told of a batch that breaks a rule.
    pub(crate) fn of_batch(fault: &ProduceFault) -> Self {
        let errors = fault.record_faults().iter();
        Self {
            error: fault.error_code(),
            message: Some(fault.to_string()),
            record_errors: errors
                .map(|one| (one.record_number(), one.to_string()))
                .collect(),
            is_unknown: false,
            is_disk_full: false,
        }
    }
}

/// Runs replicas on a shard.
#[derive(Debug)]
pub(crate) struct ShardHost;

/// One append that is answered when its last record is committed.
pub(crate) struct CommitWaiter {
    pub(super) appended: AppendedBatch,
    pub(super) observer: Rc<dyn AppendObserver>,
    pub(super) place: usize,
}

impl Host for ShardHost {
    type Disk = FileDisk;
    type Clock = ShardClock;
    type Waiter = CommitWaiter;

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>) {
        task::spawn_unboxed(task);
    }

    fn finish(&self, waiter: CommitWaiter, outcome: Outcome) {
        let fault = match outcome {
            Outcome::Committed => None,
            Outcome::Unknown(cause) => Some(AppendFault::of_refusal(&cause)),
            Outcome::TooFewCopies => {
                Some(AppendFault::code(ErrorCode::NotEnoughReplicasAfterAppend))
            }
        };
        let result = fault.map_or(Ok(waiter.appended), |fault| {
            Err(AppendFault {
                is_unknown: true,
                ..fault
            })
        });
        waiter.observer.handle_append(waiter.place, result);
    }
}
