//! What a writer gives to a partition, and the result that it gets.

use bytes::Bytes;
use cluster::Refusal;
use cluster::forward::Sequence;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::ProduceFault;
use storage::AppendError;
use storage_journal::flush::Urgency;

/// A batch to append.
#[derive(Clone, Debug)]
pub struct AppendRequest {
    /// Exactly one record batch, as it came.
    pub batch: Bytes,
    /// Version of the Produce request.
    pub api_version: i16,
    /// The broker's wall clock, ms since 1970.
    pub now_ms: i64,
    /// Who wrote it.
    pub author: Author,
    /// Refuse the batch unless this replica leads in that term.
    pub term: Option<u32>,
    /// Enforce `min.insync.replicas`. A majority is required either way.
    pub acks_all: bool,
    /// A transform has dropped records of the batch; a client's own batch must have all.
    pub has_gaps: bool,
    /// Refuse the batch if the log has a higher fence: see `Partition::raise_fence`.
    pub fence: Option<u64>,
    /// How long it may wait for others on flash.
    pub urgency: Urgency,
    /// Refuse the batch if this is aborted. A writer on the partition's shard gives it the verdict
    /// of each result at once; for a writer on another shard, `daemon_node::append` does.
    pub sequence: Option<Sequence>,
}

impl AppendRequest {
    /// Whether the batch would overtake one that has failed.
    pub fn is_aborted(&self) -> bool {
        self.sequence.as_ref().is_some_and(Sequence::is_aborted)
    }
}

/// Who wrote a batch: that says how long it waits for room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Author {
    /// A Kafka client: it is told when its time is over and sends the batch again, which waits as
    /// long as there is memory for it.
    Producer,
    /// An MQTT client: it waits for an answer without a time of its own, and gets one when the disk
    /// stays full.
    MqttClient,
    /// The broker itself, which waits however long that takes.
    Broker,
    /// An HTTP client, which waits like an MQTT client. The broker has built its batch, so that may
    /// carry a watermark.
    HttpClient,
    /// A single node that retains MQTT messages which are committed already. It can no longer
    /// refuse them, so it waits even when the reserve is used up. Never sent to another node.
    Retainer,
}

impl Author {
    /// Whether its batches are refused when the disk stays full.
    pub const fn gives_up_on_full_disk(self) -> bool {
        matches!(self, Self::MqttClient | Self::HttpClient)
    }
}

/// Where a batch stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedBatch {
    /// Offset of its first record.
    pub base_offset: i64,
    /// The broker's time, ms, where the topic asks for it.
    pub log_append_time_ms: Option<i64>,
    /// First offset that is still served.
    pub log_start_offset: i64,
}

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
    fn handle_accepted(&self, _place: usize, _batch: &Bytes) {}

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
    pub fn of_log(error: &AppendError) -> Self {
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
    pub fn disk_full() -> Self {
        Self {
            error: ErrorCode::NotEnoughReplicas,
            ..Self::of_log(&AppendError::DiskFull)
        }
    }

    /// The same retriable code for a disk that has space but is too slow.
    pub fn backpressure() -> Self {
        Self::with_message(
            ErrorCode::NotEnoughReplicas,
            AppendError::NoRoom.to_string(),
        )
    }

    /// What a client is told of a batch that breaks a rule.
    pub fn of_batch(fault: &ProduceFault) -> Self {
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
