//! The wire format of the links between nodes.
//!
//! A link is one TCP connection that carries frames of one [`Lane`] in one direction. It starts
//! with a [`Preamble`] in clear text, then TLS, then one [`Greeting`] and one [`GreetingResponse`].
//!
//! Layout            docs/formats/cluster-links.md

mod frame;
mod greeting;

use serde::{Deserialize, Serialize};

pub use self::frame::{
    FrameLimits, FrameSize, PREAMBLE_BYTES, PREFIX_BYTES, Preamble, WireError, decode,
    decode_first, encode_frame,
};
pub use self::greeting::{Greeting, GreetingResponse, NodeCard, Refusal, VERSIONS, Versions};
use crate::leaders::Announcement;
use crate::message::GroupHeader;

/// What a link carries. Each lane has its own connection, so that none waits behind another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lane {
    /// [`Beat`]s. One link per pair of nodes; the other lanes have one per shard.
    Beats,
    /// Votes, Raft's heartbeats and responses, and announcements of leaders. Always read.
    Control,
    /// Batches and copies. Not read while the receiver's disk is behind.
    Data,
    /// [`RequestHeader`]s. Not read while the receiver works on too many.
    Requests,
    /// [`ResponseHeader`]s. Always read.
    Responses,
}

/// Says that a node runs and that its journals make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    /// The node is shutting down and takes no leadership.
    pub is_draining: bool,
}

impl Beat {
    /// The header of this beat with the sender's wall clock, ms since 1970.
    pub fn with_clock(self, wall_ms: i64) -> impl Serialize {
        (self, wall_ms)
    }
}

/// The header of a frame on the control lane, which has no payloads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlMessage {
    /// For the receiver's replica of a group.
    Group(GroupHeader),
    /// For the receiver's leader table.
    Leader(Announcement),
}

/// Identifies a call among those of the calling node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallId {
    /// The shard that waits for the response.
    pub shard: u16,
    /// Counts the calls of that shard.
    pub number: u64,
}

/// Starts the header of a request; the encoded request follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHeader {
    /// Returned in the response.
    pub call: CallId,
    /// Selects the handler.
    pub kind: u16,
}

/// Starts the header of a response; the encoded response follows it if the call was served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseHeader {
    /// From the request.
    pub call: CallId,
    /// False if the call had no effect: its kind is unknown, it could not be decoded, or it is for
    /// the leader of a partition that the node does not lead.
    pub is_served: bool,
}
