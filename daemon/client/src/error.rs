//! What can go wrong between the command line and a broker, in words for its user.
//!
//! What it is        one enum; each text names the place (address, topic, partition, group).
//! Source            the texts of Kafka's codes follow Apache Kafka 4.x, `Errors`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use daemon_outbound::kafka_problem::{Problem, ProblemKind, one_line};
use kafka_lite::catalog::is_internal;
use kafka_lite::error_code::ErrorCode;
use thiserror::Error;

use super::offsets::TopicPartition;

/// Set once a broker that wants proof for administration has got none from this command.
static LACKS_PROOF: AtomicBool = AtomicBool::new(false);

const PROOF_ADVICE: &str = "; this gateway has logins, so run the command on it with sudo, or log \
    in at a secured listener with --brokers and --username";

const DENIALS: [ErrorCode; 2] = [
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TopicAuthorizationFailed,
];

/// From now on, a denial says how to give proof.
pub(crate) fn note_missing_proof() {
    LACKS_PROOF.store(true, Ordering::Relaxed);
}

/// Why an operation did not succeed.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The connection, the login or the exchange of a request and its response has failed.
    #[error(transparent)]
    Call(#[from] Problem),
    /// The broker refused.
    #[error("{subject}: {code}: {message}", code = code.name())]
    Refused {
        /// What was worked on, for example `topic orders, partition 3`.
        subject: String,
        /// Kafka's code.
        code: ErrorCode,
        /// The broker's words, or ours for the code.
        message: String,
        /// The partition that the subject is or needs. For a whole topic, it is the first one.
        partition: Option<TopicPartition>,
        /// The pause that the response asks for.
        throttle_time_ms: u32,
    },
    /// Anything else, in words.
    #[error("{0}")]
    Other(String),
}

impl ClientError {
    /// The refusal of a code; the broker's own words are preferred.
    #[must_use]
    pub fn refused(subject: impl Into<String>, code: ErrorCode, message: Option<&str>) -> Self {
        let message = message.filter(|text| !text.is_empty());
        let mut message = message.map_or_else(|| meaning(code).to_owned(), one_line);
        if DENIALS.contains(&code) && LACKS_PROOF.load(Ordering::Relaxed) {
            message.push_str(PROOF_ADVICE);
        }
        Self::Refused {
            subject: subject.into(),
            code,
            message,
            partition: None,
            throttle_time_ms: 0,
        }
    }

    /// Names the partition of a refusal, so that the call is repeated if that partition is new.
    #[must_use]
    pub fn at(mut self, refused: TopicPartition) -> Self {
        if let Self::Refused { partition, .. } = &mut self {
            *partition = Some(refused);
        }
        self
    }

    /// As [`Self::at`], for a whole topic.
    #[must_use]
    pub fn at_topic(self, name: &str) -> Self {
        self.at(TopicPartition::new(name, 0))
    }

    /// Adds the throttle time of the response to a refusal.
    #[must_use]
    pub fn with_throttle_time(mut self, time_ms: i32) -> Self {
        if let Self::Refused {
            throttle_time_ms, ..
        } = &mut self
        {
            *throttle_time_ms = u32::try_from(time_ms).unwrap_or(0);
        }
        self
    }

    /// The pause that the response has asked for.
    pub(crate) fn throttle_time(&self) -> Duration {
        match self {
            Self::Refused {
                throttle_time_ms, ..
            } => Duration::from_millis((*throttle_time_ms).into()),
            Self::Call(_) | Self::Other(_) => Duration::ZERO,
        }
    }

    /// The partition that the broker does not know.
    pub(crate) const fn unknown_partition(&self) -> Option<&TopicPartition> {
        match self {
            Self::Refused {
                code: ErrorCode::UnknownTopicOrPartition,
                partition,
                ..
            } => partition.as_ref(),
            Self::Refused { .. } | Self::Call(_) | Self::Other(_) => None,
        }
    }

    /// Whether it is a refusal that may pass by itself. [`super::Cluster::search`] decides for how
    /// long the call is repeated.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.is_stale_metadata()
            || self.unknown_partition().is_some()
            || self.code() == Some(ErrorCode::ThrottlingQuotaExceeded)
    }

    /// Whether the user lacks a right on a topic or on the cluster.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        self.code().is_some_and(|code| DENIALS.contains(&code))
    }

    /// The error for an address that came from the cluster's metadata, not from the user.
    pub(super) fn of_advertised(mut self) -> Self {
        if let Self::Call(problem) = &mut self
            && problem.kind == ProblemKind::Unreachable
        {
            problem.advice = "the cluster advertises this address: is the broker running, and is \
                              its kafka.advertise reachable from here?"
                .to_owned();
        }
        self
    }

    /// The code of a refusal.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            Self::Call(_) | Self::Other(_) => None,
        }
    }

    fn is_of_kind(&self, kind: ProblemKind) -> bool {
        matches!(self, Self::Call(problem) if problem.kind == kind)
    }

    /// Whether no connection could be opened, so that nothing was sent.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.is_of_kind(ProblemKind::Unreachable)
    }

    /// Whether the connection broke during a call, whose outcome is unknown.
    pub(super) fn is_lost(&self) -> bool {
        self.is_of_kind(ProblemKind::Lost) || self.is_of_kind(ProblemKind::InvalidLength)
    }

    /// Whether the broker has no version of the API in common with us.
    #[must_use]
    pub fn is_unsupported(&self) -> bool {
        self.is_of_kind(ProblemKind::Unsupported)
    }

    /// Whether the connection failed, so that another broker or a later moment may do.
    #[must_use]
    pub fn is_connection(&self) -> bool {
        self.is_unreachable() || self.is_lost()
    }

    /// Whether leaders or coordinators have to be looked up again.
    #[must_use]
    pub fn is_stale_metadata(&self) -> bool {
        self.code().is_some_and(is_stale_metadata)
    }
}

/// Returns an error for any code but `NONE`.
///
/// # Errors
/// [`ClientError::Refused`].
pub fn check(
    code: ErrorCode,
    message: Option<&str>,
    subject: impl FnOnce() -> String,
) -> Result<(), ClientError> {
    if code.is_none() {
        return Ok(());
    }
    Err(ClientError::refused(subject(), code, message))
}

/// As [`check`], for the result of creating, growing or deleting a topic, which a quota may refuse.
///
/// # Errors
/// [`ClientError::Refused`].
pub fn check_topic_change(
    name: &str,
    code: ErrorCode,
    message: Option<&str>,
    throttle_time_ms: i32,
) -> Result<(), ClientError> {
    check(code, message, || format!("topic {name}"))
        .map_err(|error| error.at_topic(name).with_throttle_time(throttle_time_ms))
}

/// Words for a refused write to a topic of the broker itself: its code is that of a bad name.
#[must_use]
pub fn internal_topic_words(topic: &str, code: ErrorCode) -> Option<&'static str> {
    (code == ErrorCode::InvalidTopicException && is_internal(topic))
        .then_some("the topic is internal: only the broker writes to it and trims it")
}

/// Words for an MQTT topic or filter that was given where a Kafka topic is needed.
#[must_use]
pub fn mqtt_topic_words(topic: &str, code: ErrorCode) -> Option<String> {
    let is_filter = topic.contains(['+', '#']);
    if code != ErrorCode::InvalidTopicException || !(is_filter || topic.contains('/')) {
        return None;
    }
    let example = match is_filter {
        true => "`sluice mqtt topics` lists them, and `sluice consume mqtt --key TOPIC` reads one"
            .to_owned(),
        false => format!(
            "read them with `sluice consume mqtt --key '{topic}'`, or see where a rule puts them \
             with `sluice site routes '{topic}'`"
        ),
    };
    Some(format!(
        "this looks like an MQTT topic, but the command takes a Kafka topic. By default, MQTT \
         messages are in the topic mqtt, with their MQTT topic as the key: {example}"
    ))
}

/// Whether the code says that someone else leads or coordinates by now, or nobody yet.
#[must_use]
pub fn is_stale_metadata(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::LeaderNotAvailable
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::BrokerNotAvailable
            | ErrorCode::NotController
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator
            | ErrorCode::UnknownTopicId
            | ErrorCode::InconsistentTopicId
    )
}

/// The meaning of a code for which the broker sent no words.
fn meaning(code: ErrorCode) -> &'static str {
    let found = MEANINGS.iter().find(|(known, _)| *known == code);
    found.map_or("the broker gave no further reason", |(_, text)| text)
}

/// Codes that users meet; others stand for themselves.
const MEANINGS: [(ErrorCode, &str); 34] = [
    (
        ErrorCode::OffsetOutOfRange,
        "the offset is not in the range that the broker keeps",
    ),
    (
        ErrorCode::CorruptMessage,
        "a record is corrupt, or lacks the key that a compacted topic needs",
    ),
    (
        ErrorCode::UnknownTopicOrPartition,
        "the broker has no such topic or partition",
    ),
    (
        ErrorCode::LeaderNotAvailable,
        "the partition has no leader at the moment",
    ),
    (
        ErrorCode::NotLeaderOrFollower,
        "the broker does not lead the partition any more",
    ),
    (ErrorCode::RequestTimedOut, "timeout in the broker"),
    (
        ErrorCode::MessageTooLarge,
        "the batch is larger than max.message.bytes of the topic",
    ),
    (
        ErrorCode::CoordinatorLoadInProgress,
        "the coordinator is still loading",
    ),
    (
        ErrorCode::CoordinatorNotAvailable,
        "the group has no coordinator at the moment",
    ),
    (
        ErrorCode::NotCoordinator,
        "the broker does not coordinate the group any more",
    ),
    (
        ErrorCode::InvalidTopicException,
        "the name of the topic is not valid",
    ),
    (
        ErrorCode::NotEnoughReplicas,
        "fewer replicas are in sync than min.insync.replicas",
    ),
    (
        ErrorCode::UnknownMemberId,
        "the group has active members, or does not know this one",
    ),
    (ErrorCode::RebalanceInProgress, "the group is rebalancing"),
    (
        ErrorCode::TopicAuthorizationFailed,
        "not authorized for the topic",
    ),
    (
        ErrorCode::GroupAuthorizationFailed,
        "not authorized for the group",
    ),
    (
        ErrorCode::ClusterAuthorizationFailed,
        "not authorized for the cluster",
    ),
    (ErrorCode::TopicAlreadyExists, "a topic of this name exists"),
    (
        ErrorCode::InvalidPartitions,
        "the number of partitions is not valid, or exceeds a limit of the broker or the user",
    ),
    (
        ErrorCode::InvalidReplicationFactor,
        "the replication factor is above the number of brokers",
    ),
    (ErrorCode::InvalidConfig, "the configuration is not valid"),
    (ErrorCode::NotController, "the broker is not the controller"),
    (
        ErrorCode::PolicyViolation,
        "forbidden by a policy of the broker",
    ),
    (
        ErrorCode::KafkaStorageError,
        "the disk of the broker failed; see its log",
    ),
    (
        ErrorCode::UnsupportedCompressionType,
        "the codec is not supported",
    ),
    (
        ErrorCode::InvalidCommitOffsetSize,
        "the broker's memory for groups is exhausted (delete unused groups or raise its --memory), \
         or the commit is too large; see its log",
    ),
    (
        ErrorCode::GroupMaxSizeReached,
        "the broker's memory for groups is exhausted, or the group is full; see its log",
    ),
    (ErrorCode::NonEmptyGroup, "the group has members"),
    (ErrorCode::GroupIdNotFound, "there is no such group"),
    (
        ErrorCode::InvalidGroupId,
        "the name of the group is not valid",
    ),
    (
        ErrorCode::InvalidRecord,
        "the broker did not accept a record",
    ),
    (
        ErrorCode::GroupSubscribedToTopic,
        "a member of the group consumes the topic",
    ),
    (ErrorCode::ThrottlingQuotaExceeded, "a quota is exceeded"),
    (
        ErrorCode::UnknownServerError,
        "the broker failed unexpectedly; see its log",
    ),
];

#[cfg(test)]
mod tests {
    use super::{ClientError, ErrorCode, internal_topic_words, meaning};

    #[test]
    fn codes_whose_names_mislead_are_explained() {
        assert!(meaning(ErrorCode::InvalidCommitOffsetSize).contains("memory for groups"));
        let words = |topic| internal_topic_words(topic, ErrorCode::InvalidTopicException);
        assert!(words("__consumer_offsets").is_some());
        assert_eq!(words("a b"), None);
    }

    #[test]
    fn a_refusal_names_subject_code_and_message_in_one_line() {
        let text = |message| {
            ClientError::refused("topic t, partition 3", ErrorCode::InvalidRecord, message)
                .to_string()
        };
        assert_eq!(
            text(Some("no key\n  here")),
            "topic t, partition 3: INVALID_RECORD: no key here"
        );
        for message in [None, Some("")] {
            assert_eq!(
                text(message),
                "topic t, partition 3: INVALID_RECORD: the broker did not accept a record"
            );
        }
    }
}
