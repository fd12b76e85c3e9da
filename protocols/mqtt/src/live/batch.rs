//! A batch in flight, as its publisher's shard knows it.

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use mqtt_mapping::partition::PartitionName;
use mqtt_wire::filter_set::FilterSet;
use smallvec::SmallVec;

use super::{CutId, Fingerprint, ShardId, SharedAnnouncement, Ticket};
use crate::retained;

/// Ends each topic in [`Batch::topics`]. No topic name contains it.
const SEPARATOR: char = '\0';

/// A batch in flight. It is unique in the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(pub(super) i64);

/// The shards that know of a batch.
pub type Shards = SmallVec<ShardId, 4>;

/// How far a batch is with its transform and its schema. If it has either, it has one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// It has passed them, or has none.
    Passed,
    /// Its message comes from the log.
    Unobserved,
    /// The leader is to report the batch when it has passed.
    Awaited,
}

/// An encoded batch, for a replay.
pub(super) enum Records {
    /// A small one is copied, because the batcher reuses its buffer.
    Copied(Vec<u8>),
    Shared(Bytes),
}

/// A batch between [`super::Publisher::open`] and its result.
pub struct Batch<M> {
    /// Its partition.
    pub name: PartitionName,
    /// It cannot be stored below this offset.
    pub(super) offset_min: i64,
    /// Its progress through a transform and a schema.
    pub check: Check,
    pub(super) last_cut: CutId,
    /// The retained publish that takes effect when the batch has passed.
    pub unchecked_retained: Option<retained::Ticket>,
    /// A publisher sends one of its messages again after a refusal.
    pub(super) has_retried: bool,
    pub(super) records: Option<Records>,
    /// The size above which its topic refuses it, once the caller has needed that.
    pub bytes_max: OnceCell<usize>,
    /// For the subscriptions that begin while it is in flight.
    pub(super) topics: String,
    pub(super) count: u32,
    pub(super) announced: Option<Box<Announced<M>>>,
}

/// The part of a batch that exists once a subscriber knows of it.
pub(super) struct Announced<M> {
    pub(super) ticket: Arc<Ticket>,
    pub(super) shards: Shards,
    /// Only in a cluster, where outcomes can be unknown while the node runs on.
    pub(super) fingerprints: Vec<Fingerprint>,
    /// The messages that subscribers get only after the commit.
    pub(super) withheld: Vec<SharedAnnouncement<M>>,
    /// A QoS 0 message waits for one of them, while the disk is full.
    pub(super) delays_qos_0: bool,
    /// The message that gets its content when the batch is accepted.
    pub(super) unaccepted: Option<SharedAnnouncement<M>>,
}

impl<M> Batch<M> {
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.split_terminator(SEPARATOR)
    }

    /// See [`super::EarlierBatch::topics`].
    pub(super) fn final_topics(&self) -> Vec<Option<Box<str>>> {
        if self.count > 1 {
            return self.topics().map(|topic| Some(topic.into())).collect();
        }
        // A transform adds the topic that it has set.
        let topic = self.topics().last().filter(|_| self.check == Check::Passed);
        vec![topic.map(Box::from)]
    }

    pub(super) fn add_topic(&mut self, topic: &str) {
        self.topics.push_str(topic);
        self.topics.push(SEPARATOR);
    }

    pub(super) fn matches(&self, filters: &FilterSet) -> bool {
        self.topics().any(|topic| filters.matches(topic))
    }

    /// Whether its message was published to another topic than the one that a transform has set.
    pub fn is_renamed_to(&self, topic: &str) -> bool {
        self.topics().next() != Some(topic)
    }

    pub(super) fn records(&self) -> Option<Bytes> {
        Some(match self.records.as_ref()? {
            Records::Copied(bytes) => Bytes::copy_from_slice(bytes),
            Records::Shared(bytes) => bytes.clone(),
        })
    }

    /// Its last message is to be retained. Returns whether that takes effect now. If `is_live`, it
    /// otherwise does when the message has passed its transform and schema.
    pub fn add_retained(&mut self, ticket: retained::Ticket, is_live: bool) -> bool {
        if is_live && self.check != Check::Passed {
            self.check = Check::Awaited;
            self.unchecked_retained = Some(ticket);
        }
        is_live && self.check == Check::Passed
    }

    /// These shards get to know it.
    pub(super) fn announce(&mut self, id: BatchId, shards: &[ShardId]) -> &mut Announced<M> {
        let announced = self.announced.get_or_insert_with(|| {
            let ticket = Ticket::new(id.0, self.name, self.offset_min, self.last_cut);
            Box::new(Announced {
                ticket: Arc::new(ticket),
                shards: SmallVec::new(),
                fingerprints: Vec::new(),
                withheld: Vec::new(),
                delays_qos_0: false,
                unaccepted: None,
            })
        });
        for shard in shards {
            if !announced.shards.contains(shard) {
                announced.shards.push(*shard);
            }
        }
        announced
    }
}
