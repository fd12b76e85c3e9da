//! The mirror: store and forward to a central Kafka cluster, exactly once, over bad links.
//!
//! What it is        a state machine over `kafka-lite`: sockets, files and clocks are inputs and
//!                   outputs. One [`Mirror`] forwards the partitions of one shard to one centre;
//!                   one [`Downlink`] brings topics of the centre to the partitions of one shard.
//! What it is not    it does no I/O, keeps no threads and asks for no time.
//! Invariants        1. a batch leaves only after its intent is durable. 2. what stands behind an
//!                   intent never changes: a resend has the same sequences and records. 3. a lane's
//!                   cursor only rises while its log does. 4. memory is bounded by [`limits`].
//! Source            KIP-98, KIP-360, KIP-664.
//! Reading order     [`options`], [`progress`], [`batching`], then [`mirror`](mod@mirror) and
//!                   `lane`.
#![forbid(unsafe_code)]

/// Whether a test has planted the named bug.
#[cfg(feature = "planted-bugs")]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is_planted($crate::planted::Bug::$bug)
    };
}

/// Whether a test has planted the named bug: never, in a build without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

pub mod batching;
mod dead_letter;
pub mod downlink;
pub mod fetched;
mod indexed;
mod lane;
mod link;
mod link_pool;
pub mod mirror;
mod naming;
pub mod options;
pub mod origin;
pub mod outcomes;
mod output;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod progress;
mod receipt_check;
mod schedule;
pub mod schema_aliases;
pub mod schema_checks;
pub mod schema_fetches;
pub mod schemas;
mod selection;
mod slow_clock;
mod status;
mod tail;
pub mod verify;
mod warnings;

use kafka_lite::{backoff, random};
use mirror_policy::{expiry, fault, interruptions, refused_times, sequence, target_codec};

pub use batching::{Batching, BuildFault, Built, Draft, Timestamps, correction_of};
pub use dead_letter::{BRIDGE_HEADER, DEAD_LETTER_SUFFIX, ERROR_HEADER, LetterWriter};
pub use downlink::{Downlink, DownlinkOptions, DownlinkOutput, DownlinkStatus, DownlinkTopics};
pub use fault::{FailedStep, Right};
pub use interruptions::Interruptions;
pub use link::creation::{STATUS_CONFIGS, TopicSettings};
pub use link_pool::LinkPool;
pub use mirror::{CLOCK_HEADER, Expired, Mirror, STATUS_TOPIC, SourceStart, StatusRecord};
pub use mirror_policy::{handover, limits, nat, pace, private_topics, rate, refusal, time};
pub use naming::{SiteSpelling, near_miss};
pub use options::{Login, Options, PartitionMapping, TargetName};
pub use origin::{HeaderFormat, Origin, Site, incarnation_of};
pub use outcomes::{Outcome, Outcomes};
pub use output::{Address, CloseCause, ConnectionId, Output, ReadKind, SourceKey, WriteId};
pub use progress::{
    Admitted, Claimed, Cursor, Found, Identity, Intent, LaneKey, Marks, Producer, Progress,
    ProgressError, ProgressTable, Receipt, Receipts, Registration, Replay, Sender, StateKeeper,
    StateKey, StateRecord, StateRequest, StateResponse, Target, WriterId,
};
pub use refused_times::RefusedTimes;
pub use schedule::{Share, Usage};
pub use selection::SourceKind;
pub use slow_clock::SlowPeriod;
pub use status::{Counters, LaneStatus, LinkState, MirrorStatus, ReplayStatus, resend_command};
pub use time::Now;
pub use warnings::Limit;
