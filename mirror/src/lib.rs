//! Forwarding: sends local records to a central Kafka cluster, exactly once, over bad links.
//!
//! A [`Mirror`] forwards the partitions of one shard to one centre. It is a state machine: it does
//! no I/O, and gets the time as an argument. Start with [`mirror`](mod@mirror), then `lane` and
//! [`batching`].
//!
//! These crates are below it:
//!
//! | Crate | Job |
//! |---|---|
//! | `mirror-policy` | Limits, pacing, topic patterns and warnings |
//! | `mirror-state` | What is stored, and its formats |
//! | `mirror-client` | The Kafka client |
//! | `mirror-downlink` | Copying topics from the centre |
//!
//! # Invariants
//!
//! 1. A batch is sent only after its intent is durable.
//! 2. The batch of an intent never changes: a resend has the same sequences and records.
//! 3. A lane's cursor only rises, as long as its log does.
//! 4. Memory is bounded by [`mirror_policy::limits`].
//!
//! # Beyond the main path
//!
//! * Progress belongs to a destination, and a lane remembers the destinations that it has left.
//! * A lane keeps *receipts*: the offsets of some of its records at the centre. It checks the
//!   newest on each new connection, and so notices a centre that has lost records.
//! * For `sluice mirror verify`, leaders read both logs in small steps and return offsets and short
//!   hashes, which the command compares ([`verify`]).
//! * An empty fetch proves nothing to any of these checks (`kafka_lite::fetch_outcome`).
//! * Bytes that the centre refuses are paid for with longer pauses ([`mirror_policy::refusal`]).
//!
//! The producer's protocol is that of KIP-98, KIP-360 and KIP-664.
#![forbid(unsafe_code)]

pub mod batching;
mod device_time;
mod lane;
mod link_pool;
pub mod mirror;
pub mod options;
pub mod outcomes;
mod output;
mod purpose;
mod receipt_check;
mod schedule;
pub mod schema_checks;
mod selection;
mod status;
mod tail;
pub mod translation;
pub mod verify;

pub use batching::{Batching, BuildFault, Built, Draft, Drafted, correction_of};
pub use device_time::CorrectedArrival;
pub use link_pool::LinkPool;
pub use mirror::{
    CLOCK_HEADER, Mirror, Resend, STATUS_TOPIC, SourceStart, StatusRecord, TargetProblem,
};
pub use options::{Options, PartitionMapping};
pub use outcomes::{Outcome, Outcomes};
pub use output::{Output, ReadKind, WriteId};
pub use selection::SourceKind;
pub use status::{Counters, LaneStatus, MirrorStatus, ReplayStatus, resend_command};
