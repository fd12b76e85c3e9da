//! Why a partition or a connection does not work, in a form from which advice can be derived.

use std::fmt;

use kafka_lite::error_code::ErrorCode;

/// Why a partition waits after a broker has shown a shorter log than is known.
pub const UNCONFIRMED_LEADER: &str =
    "its log is shorter than before, and the other brokers have not confirmed that it still leads";

/// A right on a topic of the centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// To see it. The rights to read and to write imply this one.
    Describe,
    /// To create it.
    Create,
    /// To produce to it.
    Write,
    /// To get a producer id. Since Kafka 2.8, the right to write implies it (KIP-679).
    IdempotentWrite,
    /// To fetch from it.
    Read,
}

/// The step at which a connection has failed although the centre was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedStep {
    /// The TLS handshake.
    Tls,
    /// The SASL exchange.
    Login,
    /// The first request that needs a login, which the mirror does not have.
    MissingLogin,
}

/// Why a partition does not advance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// For the log and the status.
    pub text: String,
    /// The right whose lack is the cause.
    pub missing_right: Option<Right>,
    /// An election would explain it, so it is reported only after
    /// [`crate::limits::ELECTION_TIME`].
    pub concerns_leader: bool,
}

impl Fault {
    /// For the error `code` in the response to a request that needs `right`.
    pub fn of_response(text: String, code: ErrorCode, right: Right) -> Self {
        let is_denied = matches!(
            code,
            ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed
        );
        Self {
            text,
            missing_right: is_denied.then_some(right),
            concerns_leader: occurs_in_election(code),
        }
    }

    /// For a leader that is missing or unreachable.
    pub const fn of_leader(text: String) -> Self {
        Self {
            text,
            missing_right: None,
            concerns_leader: true,
        }
    }
}

/// Whether a healthy cluster returns this error while a leader changes, or opens a new partition.
const fn occurs_in_election(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::BrokerNotAvailable
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
    )
}

impl From<String> for Fault {
    fn from(text: String) -> Self {
        Self {
            text,
            missing_right: None,
            concerns_leader: false,
        }
    }
}

impl From<&str> for Fault {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}
