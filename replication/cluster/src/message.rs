//! What the replicas of one group send each other, and what they store in side entries.
//!
//! All of it is encoded with postcard, so variants and fields are only ever added at the end.
//! Layout: docs/formats/replication.md.

use bytes::Bytes;
use kafka_lite::serialize::to_postcard;
use replication::{
    AppendRequest, EntryId, InstallRequest, LogIndex, Message, NodeId, Term, VoterSet,
};
use serde::{Deserialize, Deserializer, Serialize};
use storage::NodeSet;
use storage_journal::flush::Urgency;
use storage_journal::side_table::SideKind;
use storage_segments::log_key::LogKey;

/// A message and its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupFrame {
    /// The message.
    pub header: GroupHeader,
    /// Record batches or a manifest; the receiver gets the pieces as one.
    pub payload: Vec<Bytes>,
}

/// A message of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHeader {
    /// The partition.
    pub group: LogKey,
    /// What the sender says.
    pub message: GroupMessage,
    /// With an acknowledgement of entries: some voter is not among the sender's contacts, so the
    /// leader must not commit them before its own flush.
    #[serde(deserialize_with = "if_present")]
    pub needs_leader_flush: bool,
    /// With entries: how long they may wait for a flush. Each replica counts that from their
    /// arrival, so the delays overlap.
    #[serde(deserialize_with = "if_present")]
    pub urgency: Urgency,
}

/// What a replica says to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupMessage {
    /// Any Raft message but an append or install request.
    Raft {
        /// The message.
        message: Message,
        /// The state of the sender.
        state: SenderState,
    },
    /// Entries; their batches are the payload.
    Append {
        /// Which entries.
        request: AppendRequest,
        /// The state of the leader.
        state: SenderState,
        /// The side entries among them, ascending.
        sides: Vec<SentSide>,
        /// Records of the first batch that lie below the first index.
        overlap: u32,
    },
    /// A part of a copy. Its payload is committed batches, or for the last part the manifest.
    CopyRequest {
        /// The copy.
        copy: CopyId,
        /// Number of the part, from 0.
        sequence: u64,
        /// In the last part: what Raft gets when the receiver holds everything.
        install: Option<InstallRequest>,
    },
    /// The response to a part of a copy.
    CopyResponse {
        /// The copy.
        copy: CopyId,
        /// Number of the part.
        sequence: u64,
        /// False if the receiver has given the copy up, or never knew it.
        is_stored: bool,
    },
    /// The sender is short of disk space and asks the leader to move the log start here.
    RequestLogStart(i64),
    /// The sender's log has failed: it neither leads nor follows until a copy repairs it.
    Failed,
    /// The sender is suspect, and asks for a report.
    ReportRequest,
    /// The response to a report request.
    Report(LogReport),
    /// From the leader: the receiver's log is shorter than what it had acknowledged.
    EntriesLost,
}

/// What a replica tells a suspect one about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    /// Its term.
    pub term: Term,
    /// Its last entry; zero if it cannot become the leader.
    pub last: EntryId,
    /// The voter set in force in its log.
    pub voters: VoterSet,
    /// Only from a standby: its last entry and its commit index.
    pub standby: Option<(EntryId, LogIndex)>,
    /// The nodes that its catalog shows as being removed or replaced.
    pub leaving: Vec<NodeId>,
    /// `None` from a release before 0.3.0.
    #[serde(deserialize_with = "if_present")]
    pub reporter: Option<Box<Reporter>>,
}

/// What decides whether a report makes up for those of the voters that are down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reporter {
    /// The state of its replica.
    pub state: ReporterState,
    /// The nodes with which it has links.
    pub nodes_up: NodeSet,
    /// The nodes whose data directories it knows to be lost or abandoned.
    pub nodes_lost: Vec<NodeId>,
}

/// How far the last entry in a report can be relied on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReporterState {
    /// It is intact, and leads the reported term.
    Leader,
    /// It has all that it has acknowledged.
    Intact,
    /// It may have lost something that these nodes know of.
    Suspect(NodeSet),
    /// It cannot lead, and reports no entry.
    Ineligible,
}

/// Decodes a field at the end of a header, which older releases neither send nor read.
#[expect(clippy::unnecessary_wraps, reason = "the signature that serde calls")]
fn if_present<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// What travels with every Raft message. It is outside the log because a follower with a full disk
/// could never reach an entry that frees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderState {
    /// Its log start offset, or a higher one that it knows a leader has decided.
    pub log_start: i64,
    /// The index up to which replicas may compact, inclusive. To a witness: up to which all data
    /// nodes have the log.
    pub floor: u64,
    /// It drops entries: its disk is full, or its log has failed.
    pub is_full: bool,
}

/// A side entry in an append request, which has its term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentSide {
    /// Its index.
    pub index: u64,
    /// Its kind.
    pub kind: SideKind,
    /// Its content.
    pub payload: Vec<u8>,
}

/// Identifies one copy of a log for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopyId {
    /// Term of the sender.
    pub term: u32,
    /// Rises with each copy that the sender's shard starts.
    pub number: u64,
}

/// Content of a side entry of the kind `Note`. The first byte, the variant, is the tag by which the
/// log keeps the latest note of each kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Note {
    /// Records below this offset are deleted.
    LogStart(i64),
    /// Batches that carry a lower fence are refused from here on.
    Fence(u64),
    /// Which records are in a bucket.
    Tiered(Vec<u8>),
}

/// Content of a side entry of the kind `VoterSet`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredVoters {
    pub(crate) set: VoterSet,
    /// Version of the catalog that asked for it. A leader with an older one changes nothing.
    pub(crate) catalog_version: u64,
}

/// The payload of a side entry.
pub(crate) fn encode_side(content: &impl Serialize) -> Bytes {
    to_postcard(content).into()
}
