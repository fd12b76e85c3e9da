//! What goes into the coordinator and what comes out of it.

use std::sync::Arc;

use bytes::Bytes;
use kafka_lite::catalog::TopicId;
use kafka_lite::error_code::ErrorCode;
use serde::{Deserialize, Serialize};

/// A producer id with an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// The id.
    pub id: i64,
    /// The epoch. No client gets `i16::MAX`, which is left for the marker that fences the last one.
    pub epoch: i16,
}

/// A partition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPartition {
    /// Identifies the topic.
    pub topic_id: TopicId,
    /// Its name, for Kafka's tools.
    pub topic: String,
    /// The partition's number.
    pub index: i32,
}

/// A request about one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// InitProducerId: aborts an open transaction and fences earlier producers.
    Init {
        /// Time after which a transaction is aborted.
        timeout_ms: i32,
        /// What a producer that recovers from an error has had so far (KIP-360).
        current: Option<Producer>,
    },
    /// AddPartitionsToTxn and AddOffsetsToTxn.
    Add {
        /// Who asks.
        producer: Producer,
        /// Partitions that exist.
        partitions: Vec<TopicPartition>,
        /// Higher for a connection that was opened later.
        connection: u64,
    },
    /// A partition's leader asks whether it may store a transaction's first batch.
    Verify(Verification),
    /// EndTxn.
    End {
        /// Who asks.
        producer: Producer,
        /// Commit or abort.
        is_commit: bool,
        /// Transaction version 2: the epoch is raised.
        is_v2: bool,
        /// As in [`Request::Add`].
        connection: u64,
    },
}

/// The question of a partition's leader (KIP-890).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The producer of the batch.
    pub producer: Producer,
    /// Where it goes.
    pub partition: TopicPartition,
    /// Transaction version 2: the partition is added if it is missing.
    pub adds_partition: bool,
    /// The response may precede the commit of that addition.
    pub accepts_early: bool,
}

/// A successful response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// What the client uses from now on.
    Producer(Producer),
    /// The response to [`Request::Verify`].
    Verified(Verified),
}

/// Permission to store batches of a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The coordinator's term.
    pub coordinator_epoch: i32,
    /// An offset of the coordinator's log: at or above that of every earlier decision for this id,
    /// and below this transaction's own.
    pub offset: i64,
    /// The marker of the producer's previous transaction, if the partition may still lack it.
    pub marker: Option<MarkerOrder>,
    /// False for an early response: no batch may be acknowledged before a second verification.
    pub is_registered: bool,
}

/// A committed decision, as it is sent to each partition of its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkerOrder {
    /// The producer and the epoch of the marker.
    pub producer: Producer,
    /// Commit or abort.
    pub is_commit: bool,
    /// The epoch is one above that of the transaction's batches.
    pub raises_epoch: bool,
    /// The coordinator's term.
    pub coordinator_epoch: i32,
    /// Offset of a record that holds the decision.
    pub decision_offset: i64,
}

/// Why a request has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionError {
    /// Another node coordinates the id. The request may have had its effect.
    NotCoordinator,
    /// The state is being loaded.
    Loading,
    /// The state cannot be stored, or a limit was reached. The request may still have its effect.
    Unavailable,
    /// The markers of the previous transaction are not all written yet.
    Concurrent,
    /// The transactional id is unknown or has another producer id.
    UnknownProducer,
    /// The epoch is not the current one.
    Fenced,
    /// The request does not fit the transaction's state.
    InvalidState,
    /// The timeout is not between 1 ms and `transaction.max.timeout.ms`.
    InvalidTimeout,
    /// The transactional id is empty or too long.
    InvalidId,
    /// A version 1 EndTxn came over a connection older than the one that began the transaction, so
    /// it may be a delayed one for an earlier transaction. The connection is to be closed.
    StaleConnection,
}

impl TransactionError {
    /// Kafka's code. Old versions of each API do not know `PRODUCER_FENCED`.
    #[must_use]
    pub const fn error_code(self, knows_fenced: bool) -> ErrorCode {
        match self {
            Self::NotCoordinator | Self::StaleConnection => ErrorCode::NotCoordinator,
            Self::Loading => ErrorCode::CoordinatorLoadInProgress,
            Self::Unavailable => ErrorCode::CoordinatorNotAvailable,
            Self::Concurrent => ErrorCode::ConcurrentTransactions,
            Self::UnknownProducer => ErrorCode::InvalidProducerIdMapping,
            Self::Fenced if knows_fenced => ErrorCode::ProducerFenced,
            Self::Fenced => ErrorCode::InvalidProducerEpoch,
            Self::InvalidState => ErrorCode::InvalidTxnState,
            Self::InvalidTimeout => ErrorCode::InvalidTransactionTimeout,
            Self::InvalidId => ErrorCode::InvalidRequest,
        }
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub const fn is_retriable(self) -> bool {
        matches!(
            self,
            Self::NotCoordinator
                | Self::Loading
                | Self::Unavailable
                | Self::Concurrent
                | Self::StaleConnection
        )
    }
}

/// Identifies a request until its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Identifies an append until its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendId {
    pub(super) id: Arc<str>,
    pub(super) version: u64,
}

/// A record for the coordinator's partition of `__transaction_state`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// For [`Coordinator::handle_appended`](super::Coordinator::handle_appended). Nothing waits for
    /// a tombstone.
    pub id: Option<AppendId>,
    /// The key.
    pub key: Bytes,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// What the coordinator wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// The one response to a request.
    Reply {
        /// The request.
        token: Token,
        /// The response.
        result: Result<Reply, TransactionError>,
        /// It comes from memory and may leave only if a majority confirms the leadership.
        needs_confirmation: bool,
    },
    /// Markers to write, until they are committed in all partitions.
    Markers {
        /// For [`Coordinator::handle_markers_written`](super::Coordinator::handle_markers_written).
        id: Arc<str>,
        /// The marker.
        order: MarkerOrder,
        /// The partitions.
        partitions: Vec<(TopicId, i32)>,
    },
    /// Something for the log and the metrics.
    Event(Arc<str>, Event),
}

/// What has happened to a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Its producer has committed a transaction.
    Committed,
    /// Its producer has aborted one, or a new producer has taken over.
    Aborted,
    /// A transaction was aborted at its timeout.
    TimedOut,
    /// It was idle, and was dropped to free memory.
    Evicted,
    /// A request was refused for lack of memory.
    OutOfMemory,
    /// A request was refused because too many wait for the disk.
    Backpressure,
}
