//! `sluice mirror verify`: the messages between the command and the leader of a source partition.
//!
//! The leader reads both logs in small steps, the centre's over the mirror's own connection, and
//! returns only offsets and short hashes. The command holds the [`Comparison`]. So a broker needs
//! little memory, an interrupted command stops the download, and any step can be repeated after a
//! failover.

use std::ops::Range;

use mirror_state::progress::Receipt;
use serde::{Deserialize, Serialize};

mod allowance;
mod comparison;
mod fingerprint;
mod pass;

pub use allowance::Allowance;
pub use comparison::{Comparison, Findings, Verdict, passes};
pub use fingerprint::Fingerprint;
pub use pass::{Download, Leaders, Pass, length, plan_downloads};

/// Topic id and partition of a source.
pub type SourceId = ([u8; 16], i32);

/// A step of a verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Allows the queries of the run with this id, and has all receipts checked.
    Begin(u64),
    /// Returns the [`Plan`] from an offset on, or else from a time in ms.
    Plan(i64, Option<i64>),
    /// Asks the centre.
    Centre(Query),
    /// Starts queries whose results will be requested soon. A leader may ignore or refuse it.
    Announce(Vec<Query>),
    /// Classifies the first records of these offsets, for the centre with this cluster id.
    Source(Range<i64>, String),
    /// Returns the fingerprints of the first records of these offsets, for the run with this id.
    Fingerprints(u64, Range<i64>),
    /// Returns the origins of the mirror's dead letters from this offset on.
    DeadLetters(i64),
    /// Replaces what the mirror knows about losses within some offsets.
    Conclude(Conclusion),
}

impl Request {
    /// Whether it needs the right to change the cluster.
    #[must_use]
    pub const fn is_change(&self) -> bool {
        matches!(self, Self::Begin(_) | Self::Conclude(_))
    }
}

/// A request to the centre.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The id in [`Request::Begin`].
    pub run: u64,
    /// A partition of the target topic.
    pub partition: i32,
    /// What is wanted.
    pub subject: Subject,
}

/// What a [`Query`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// [`Response::Topic`].
    Topic,
    /// [`Response::MayCompact`].
    Policy,
    /// The log start offset.
    Start,
    /// The high watermark.
    End,
    /// [`Origins`] from an offset on, out of about so many bytes.
    Records(i64, i32),
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// To `Begin`, `Announce` and `Conclude`.
    Done,
    /// The work continues: repeat the request.
    Pending,
    /// It cannot be served now, for this reason.
    Unavailable(String),
    /// It cannot be served, for this reason.
    Refused(String),
    /// This leader needs a `Begin` first.
    NotBegun,
    /// To `Plan`.
    Plan(Plan),
    /// The centre's cluster id, and the partitions of the target; 0 if it does not exist.
    Topic(String, i32),
    /// False if the centre says that the target is not compacted.
    MayCompact(bool),
    /// To `Start` and `End`.
    Offset(i64),
    /// The target does not have the offset.
    OutOfRange,
    /// To `Records` and `DeadLetters`.
    Origins(Origins),
    /// To `Source`, with the offset at which it continues.
    Source(Vec<(Range<i64>, Class)>, i64),
    /// To `Fingerprints`.
    Fingerprints(Fingerprints),
}

/// The fingerprints of some source records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprints {
    /// With their offsets, which ascend.
    pub records: Vec<(i64, Fingerprint)>,
    /// Where the next read starts.
    pub next_offset: i64,
}

/// A source partition at the start of its comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Plan {
    /// Which one.
    pub source: SourceId,
    /// The offsets to compare.
    pub offsets: Range<i64>,
    /// Some of them are only in the bucket.
    pub is_tiered: bool,
    /// Offsets after them that wait for a transaction to end.
    pub unstable_count: i64,
    /// The topic at the centre.
    pub target_topic: String,
    /// A transform decides which records are sent.
    pub is_transformed: bool,
    /// The mirror redacts values as it reads, and may have sent them before it did.
    #[serde(default)]
    pub is_redacted: bool,
    /// Some receipt has not been checked yet.
    pub is_checking: bool,
    /// The leader epoch, and the number of rewinds and losses in it.
    pub revision: (i32, u32),
    /// By their numbers; none if nothing is forwarded yet.
    pub lanes: Vec<LanePlan>,
}

/// One lane of a [`Plan`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LanePlan {
    /// The first offset that the lane has yet to deliver.
    pub cursor: i64,
    /// Where it writes, if that is known.
    pub target_partition: Option<i32>,
    /// Its receipts, if they are confirmed.
    pub receipts: Vec<Receipt>,
    /// Offsets that the centre is known to have lost.
    pub lost: Vec<Range<i64>>,
}

/// The records of this gateway in a part of another log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origins {
    /// Source, offsets, and whether they are retried dead letters, in the order of that log.
    pub runs: Vec<(SourceId, Range<i64>, bool)>,
    /// The fingerprints of the centre's records in `runs`, in their order, grouped by producer id.
    #[serde(default)]
    pub fingerprints: Vec<(i64, Vec<Fingerprint>)>,
    /// Their number, while they are collected.
    #[serde(skip)]
    pub(crate) fingerprint_count: usize,
    /// Where the first downloaded batch starts.
    pub first_offset: i64,
    /// Where the next read starts.
    pub next_offset: i64,
    /// Records of all writers in the part.
    pub record_count: i64,
    /// Bytes that were downloaded.
    pub bytes: u64,
}

/// What the mirror does with source records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    /// The lane that sends them, and whether they have keys.
    Sent(usize, bool),
    /// They came from the centre, or are dead letters that stay here.
    Excluded,
    /// They are damaged, or were deleted during the verification.
    Unreadable,
}

/// The result for the mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conclusion {
    /// Of the [`Plan`]. If it has changed since, the result is ignored.
    pub revision: (i32, u32),
    /// The offsets that were compared.
    pub offsets: Range<i64>,
    /// By lane, ranges that cover its missing records.
    pub missing: Vec<Vec<Range<i64>>>,
}
