//! What a partition's Raft log says about its objects.

use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};

use crate::footer::ObjectRef;

/// The content of the newest committed tier note.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The topic's series. The state of an earlier one is void.
    pub series: u32,
    /// Records below this offset are deleted in both tiers.
    pub log_start: i64,
    /// The newest object.
    pub head: Option<ObjectRef>,
}

impl State {
    /// The offset below which local records may be evicted.
    pub fn end_offset(&self) -> i64 {
        let uploaded = self.head.map_or(0, |head| head.id.end_offset);
        uploaded.max(self.log_start)
    }

    /// Whether any object holds records that are not deleted.
    pub fn has_records(&self) -> bool {
        self.end_offset() > self.log_start
    }

    /// The first offset of the whole log.
    pub fn first_offset(&self, local_start: i64) -> i64 {
        match self.has_records() {
            true => self.log_start,
            false => self.log_start.max(local_start),
        }
    }

    /// The state with another head, and a log start of at least `log_start`. The first offset of
    /// the whole log never falls.
    #[must_use]
    pub fn advanced(&self, head: Option<ObjectRef>, log_start: i64, local_start: i64) -> Self {
        Self {
            series: self.series,
            log_start: self.first_offset(local_start).max(log_start),
            head,
        }
    }

    /// The payload of the note.
    pub fn encode(&self) -> Vec<u8> {
        to_postcard(self)
    }

    /// Reads the payload of a note. Later releases may append fields.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
