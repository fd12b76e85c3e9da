//! What a [`crate::Mirror`] asks for, and the names of things in it.

use bytes::Bytes;
use mirror_client::LinkOutput;

/// Number of a write of a lane; rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(pub u64);

/// The purpose of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// It begins a new batch.
    New,
    /// It begins the batch of a stored intent.
    Rebuild,
    /// It continues a new batch, and must not be suspended. If it would fail or wait for long, the
    /// caller gives no records instead, which ends the batch.
    MoreOfNew,
    /// It continues the batch of a stored intent, and must not be suspended.
    MoreOfRebuild,
}

/// What is to be done outside.
#[derive(Debug)]
pub enum Output {
    /// Open, write to or close a connection.
    Link(LinkOutput),
    /// Read committed batches of a source partition, up to `bytes_max` but at least one; then
    /// `take_draft` or `handle_read_failed`.
    Read {
        /// Which lane asks. Other lanes of its source may share the result.
        lane: mirror_state::progress::LaneKey,
        /// First offset wanted; the batch that holds it comes whole.
        first_offset: i64,
        /// Exclusive end.
        end_offset: i64,
        /// At most `READ_BYTES_MAX`.
        bytes_max: usize,
        /// What the records are for.
        kind: ReadKind,
    },
    /// Make a state record durable; then `handle_written`.
    Write {
        /// Which lane, or `None` for the mirror itself.
        lane: Option<mirror_state::progress::LaneKey>,
        /// Number of the write.
        write: WriteId,
        /// How long it may wait for the flush of a later record, beyond what a disk's flush budget
        /// asks for. `None` if it must not wait at all.
        delay_max: Option<std::time::Duration>,
        /// Key of the record.
        key: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
    },
    /// Make a state record durable; nobody waits for it, and when it is lost a later one follows.
    Note {
        /// Key of the record.
        key: Vec<u8>,
        /// Its value.
        value: Vec<u8>,
    },
    /// Append a batch to the dead-letter topic of a source topic; then `handle_dead_letter`.
    DeadLetter {
        /// Which lane.
        lane: mirror_state::progress::LaneKey,
        /// The source topic.
        topic: String,
        /// One batch with the refused record and headers that say why.
        batch: Bytes,
    },
}
