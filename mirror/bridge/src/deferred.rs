//! The MQTT topics that a cursor has left out of a partition, which the broker denies or throttles.
//!
//! Their messages stay in the log. To send them, the cursor goes back and skips all others.
//!
//! Layout            "Deferred topics" of `docs/formats/mqtt-sessions.md`.
//! Invariants        1. every message below `front` is delivered, a dead letter, or within the
//!                      offsets of its topic here. 2. the stored cursor is below all of these, so
//!                      losing this record causes only duplicates.

use std::collections::BTreeMap;

use kafka_lite::order::CollectByInsert;

const VERSION: u8 = 1;

/// The hash of an MQTT topic.
pub(super) type TopicKey = u64;

/// Stands for the denied topics beyond the limit. Sending them repeats all other messages too.
pub(super) const ANY_TOPIC: TopicKey = 0;

/// Stands for the current desired values. To older releases it is a topic without messages.
pub(super) const DESIRED_VALUES: TopicKey = TopicKey::MAX;

/// FNV-1a, because it is stored.
pub(super) fn topic_key(topic: &[u8]) -> TopicKey {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    topic.iter().fold(0xcbf2_9ce4_8422_2325, step).max(1)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Span {
    start: i64,
    end: i64,
    /// The cursor has gone back for it, and `start` follows the cursor.
    is_resumed: bool,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Deferred {
    /// The highest offset that the cursor has had.
    pub(super) front: i64,
    /// For dead letters: the end of those that were asked for.
    pub(super) retry_end: Option<i64>,
    topics: BTreeMap<TopicKey, Span>,
}

impl Deferred {
    /// Whether a message that was read has yet to be sent.
    pub(super) fn is_unsent(&self, topic: TopicKey, offset: i64) -> bool {
        let covers = |key| {
            let span = self.topics.get(&key);
            span.is_some_and(|one| one.is_resumed && (one.start..one.end).contains(&offset))
        };
        offset >= self.front || covers(topic) || covers(ANY_TOPIC)
    }

    /// The cursor passes a message that was not sent.
    pub(super) fn add(&mut self, topic: TopicKey, offset: i64) {
        let span = self.topics.entry(topic).or_insert(Span {
            start: offset,
            end: offset,
            is_resumed: false,
        });
        span.start = match std::mem::take(&mut span.is_resumed) {
            true => offset,
            false => span.start.min(offset),
        };
        span.end = span.end.max(offset + 1);
    }

    /// Everything of a topic that the cursor has passed from `start` on counts as left out.
    pub(super) fn add_passed(&mut self, topic: TopicKey, start: i64) {
        let span = Span {
            start,
            end: self.front,
            is_resumed: false,
        };
        if span.start < span.end {
            self.topics.insert(topic, span);
        }
    }

    /// The first message that was left out of a topic, at `offset`, needs no more sending.
    pub(super) fn pass(&mut self, topic: TopicKey, offset: i64) {
        if let Some(span) = self.topics.get_mut(&topic) {
            span.start = span.start.max(offset + 1);
            if span.start >= span.end {
                self.topics.remove(&topic);
            }
        }
    }

    /// Whether the cursor has passed messages of a topic that it has not gone back for.
    pub(super) fn is_left_out(&self, topic: TopicKey) -> bool {
        self.topics.get(&topic).is_some_and(|span| !span.is_resumed)
    }

    /// Drops what the cursor has sent.
    pub(super) fn advance(&mut self, cursor: i64) {
        self.front = self.front.max(cursor);
        self.topics.retain(|topic, span| {
            if span.is_resumed {
                span.start = span.start.max(cursor);
            } else if *topic == ANY_TOPIC {
                // Its topics are not blocked, so their later messages have to follow again.
                span.end = span.end.max(self.front);
            }
            span.start < span.end
        });
    }

    /// Keeps only what lies in these offsets.
    pub(super) fn restrict(&mut self, start: i64, end: i64) {
        self.front = self.front.min(end);
        self.topics.retain(|_, span| {
            (span.start, span.end) = (span.start.max(start), span.end.min(end));
            span.start < span.end
        });
    }

    /// Lets a topic be sent. Returns whether it has messages here.
    pub(super) fn resume(&mut self, topic: TopicKey) -> bool {
        let Some(span) = self.topics.get_mut(&topic) else {
            return false;
        };
        span.is_resumed = true;
        true
    }

    pub(super) fn contains(&self, topic: TopicKey) -> bool {
        self.topics.contains_key(&topic)
    }

    /// The first offset from `offset` on that may have to be sent now.
    pub(super) fn next_unsent(&self, offset: i64) -> i64 {
        let spans = self.topics.values();
        let ahead = spans.filter(|one| one.is_resumed && one.end > offset);
        ahead
            .map(|one| one.start)
            .fold(self.front, i64::min)
            .max(offset)
    }

    /// The first offset of the topics that are left out now, if that is below `offset`.
    pub(super) fn first_or(&self, offset: i64) -> i64 {
        let waiting = self.topics.values().filter(|one| !one.is_resumed);
        waiting.map(|one| one.start).fold(offset, i64::min)
    }

    /// `None` if the cursor says it all.
    pub(super) fn encode(&self, cursor: i64) -> Option<Vec<u8>> {
        if self.topics.is_empty() && self.retry_end.is_none() && self.front <= cursor {
            return None;
        }
        let head = [self.front, self.retry_end.unwrap_or(-1)];
        let spans = self.topics.iter();
        let spans = spans.flat_map(|(key, span)| [key.cast_signed(), span.start, span.end]);
        let numbers = head.into_iter().chain(spans).flat_map(i64::to_be_bytes);
        Some(std::iter::once(VERSION).chain(numbers).collect())
    }

    /// All topics are resumed: a start tries them again.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let ([front, retry_end, spans @ ..], []) = value.strip_prefix(&[VERSION])?.as_chunks::<8>()
        else {
            return None;
        };
        let (spans, []) = spans.as_chunks::<3>() else {
            return None;
        };
        let topics = spans.iter().map(|fields| {
            let [key, start, end] = fields.map(i64::from_be_bytes);
            (
                key.cast_unsigned(),
                Span {
                    start,
                    end,
                    is_resumed: true,
                },
            )
        });
        Some(Self {
            front: i64::from_be_bytes(*front),
            retry_end: Some(i64::from_be_bytes(*retry_end)).filter(|end| *end >= 0),
            topics: topics.collect_by_insert(),
        })
    }
}
