//! What a publisher's shard shares with subscribers: messages, and the outcome of their batch.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use mqtt_mapping::partition::PartitionName;

use super::CutId;

/// The part of a [`MessageId`] that is the index in its batch.
const INDEX_BITS: u32 = 20;

/// Names a message within this process, before it has an offset.
pub type MessageId = i64;

/// The id of the first message in the batch of this one.
pub(super) const fn first_id(id: MessageId) -> MessageId {
    id >> INDEX_BITS << INDEX_BITS
}

/// Recognises the record of a message whose offset is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The time of the record.
    pub timestamp_ms: i64,
    /// Of its publisher, topic and payload.
    pub checksum: u32,
}

/// What has become of a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is committed.
    Stored {
        /// The offsets of its records.
        offsets: Range<i64>,
        /// The indexes of the messages that were taken out of it, ascending.
        withdrawn: Vec<u32>,
    },
    /// The log will not have these messages.
    Absent,
    /// It may be committed. These are the messages that were announced with their content.
    Unknown(Vec<Fingerprint>),
}

/// A batch on its way into a partition.
#[derive(Debug)]
pub struct Ticket {
    number: i64,
    pub(super) name: PartitionName,
    /// None of its records can get a lower offset.
    pub(super) offset_min: i64,
    /// The batch follows this cut, and precedes all later ones.
    pub last_cut: CutId,
    outcome: OnceLock<Outcome>,
}

impl Ticket {
    /// `number` must be unique in the process.
    #[must_use]
    pub const fn new(number: i64, name: PartitionName, offset_min: i64, last_cut: CutId) -> Self {
        Self {
            number,
            name,
            offset_min,
            last_cut,
            outcome: OnceLock::new(),
        }
    }

    /// Its partition.
    #[must_use]
    pub const fn partition(&self) -> PartitionName {
        self.name
    }

    /// Sets the outcome, unless it has one.
    pub fn resolve(&self, outcome: Outcome) {
        self.outcome.get_or_init(|| outcome);
    }

    /// `None` while the batch is in flight.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        self.outcome.get()
    }

    pub(super) const fn ids(&self) -> Range<MessageId> {
        (self.number << INDEX_BITS)..((self.number + 1) << INDEX_BITS)
    }

    /// The message that is stored at an offset, if it is one of this batch.
    pub(super) fn id_at(&self, offset: i64) -> Option<MessageId> {
        let Some(Outcome::Stored { offsets, withdrawn }) = self.outcome() else {
            return None;
        };
        let mut index = offset - offsets.start;
        for &gap in withdrawn {
            if i64::from(gap) <= index {
                index += 1;
            }
        }
        offsets.contains(&offset).then(|| self.ids().start + index)
    }

    /// The offset of one of its messages, once that is known to be stored.
    #[must_use]
    pub fn offset_of(&self, id: MessageId) -> Option<i64> {
        match self.fate(u32::try_from(id - self.ids().start).ok()?) {
            Fate::StoredAt(offset) => Some(offset),
            Fate::InFlight | Fate::Absent | Fate::Unknown => None,
        }
    }

    fn fate(&self, index: u32) -> Fate {
        match self.outcome() {
            None => Fate::InFlight,
            Some(Outcome::Absent) => Fate::Absent,
            Some(Outcome::Unknown(_)) => Fate::Unknown,
            Some(Outcome::Stored { offsets, withdrawn }) => {
                let Err(gaps) = withdrawn.binary_search(&index) else {
                    return Fate::Absent;
                };
                let gaps = i64::try_from(gaps).unwrap_or(0);
                Fate::StoredAt(offsets.start + i64::from(index) - gaps)
            }
        }
    }
}

/// What has become of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    InFlight,
    StoredAt(i64),
    Absent,
    Unknown,
}

/// A message before its commit. `M` is the form in which subscribers send it.
#[derive(Debug)]
pub struct Announcement<M> {
    /// Its batch.
    pub ticket: Arc<Ticket>,
    /// Its number in that batch, from 0.
    pub index: u32,
    /// Its MQTT topic.
    pub topic: Arc<str>,
    /// If a transform has changed that topic, the one under which it was announced first.
    pub original_topic: Option<Arc<str>>,
    /// The client identifier of its publisher.
    pub publisher: Arc<str>,
    /// It has the retain flag.
    pub is_retained: bool,
    /// Its publisher sends it again after a refusal.
    pub is_retried: bool,
    /// Its memory with the content, roughly.
    pub size_bytes: usize,
    /// Set once it may be sent before its commit. Otherwise it comes from the log.
    pub content: OnceLock<M>,
}

impl<M> Announcement<M> {
    /// Its name in send windows.
    #[must_use]
    pub fn id(&self) -> MessageId {
        debug_assert!(self.index < 1 << INDEX_BITS, "batches are limited in size");
        self.ticket.ids().start + i64::from(self.index)
    }

    pub(super) fn fate(&self) -> Fate {
        self.ticket.fate(self.index)
    }
}
