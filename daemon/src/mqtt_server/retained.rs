//! Retained messages: the last one of each topic, on the shard that owns `__mqtt_retained`.
//!
//! What it is        an index in memory over the compacted topic; loaded at start.
//! Invariants        1. the index follows the order of the log. 2. its memory is bounded: beyond
//!                      the limit a message is delivered, and not retained; what has expired
//!                      makes room.
//! Source            MQTT 5.0 §3.3.1.3.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kafka_lite::catalog::MQTT_RETAINED_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, RecordHeader};
use mqtt::filter::matches;
use mqtt::record::{Headers, StoredMessage};
use node::append::{Location, append};
use node::controller;
use node::partition::{Author, Partition};
use node::shard::{CallAnswer, Shard};
use tracing::warn;

use super::fetch::{fetch, for_each_record};
use super::retaining::{self, Retaining};
use super::sessions::ensure_topic;
use crate::mqtt_server::MqttService;
use crate::mqtt_server::limits::{MQTT_MESSAGE_OVERHEAD_BYTES, MQTT_RETAINED_BYTES_MAX};

/// Retained messages by topic.
#[derive(Default)]
pub(super) struct Retained {
    messages: RefCell<BTreeMap<Arc<str>, Kept>>,
    bytes: Cell<u64>,
    changes: Cell<u64>,
}

struct Kept {
    message: StoredMessage,
    /// Number of the change that brought it.
    change: u64,
}

/// What a subscriber does not have yet of what is retained for a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Missing {
    /// It has what sorts before this topic.
    pub(super) from: Arc<str>,
    /// Later changes reach it as they are published.
    pub(super) until: u64,
}

impl Retained {
    /// How many there are.
    pub(super) fn count(&self) -> usize {
        self.messages.borrow().len()
    }

    fn set(&self, topic: &str, message: Option<StoredMessage>, now_ms: i64) {
        let before = self.messages.borrow_mut().remove(topic);
        let freed = before.map_or(0, |kept| size_bytes(&kept.message));
        self.bytes.set(self.bytes.get() - freed);
        let Some(message) = message else { return };
        let more = size_bytes(&message);
        if self.bytes.get() + more > MQTT_RETAINED_BYTES_MAX {
            self.drop_expired(now_ms);
        }
        let bytes = self.bytes.get() + more;
        if bytes > MQTT_RETAINED_BYTES_MAX {
            warn!(
                topic,
                "retained message limit reached; message not retained"
            );
            return;
        }
        self.bytes.set(bytes);
        let change = self.changes.get() + 1;
        self.changes.set(change);
        let kept = Kept { message, change };
        self.messages.borrow_mut().insert(topic.into(), kept);
    }

    fn drop_expired(&self, now_ms: i64) {
        let mut messages = self.messages.borrow_mut();
        messages.retain(|_, kept| kept.message.expiry_left(now_ms).is_ok());
        let sizes = messages.values().map(|kept| size_bytes(&kept.message));
        self.bytes.set(sizes.sum());
    }

    fn last_change(&self, filter: &str) -> Option<u64> {
        let messages = self.messages.borrow();
        let found = find(&messages, filter, ("", u64::MAX));
        found.map(|_| self.changes.get())
    }

    fn has(&self, topic: &str, until: u64) -> bool {
        let messages = self.messages.borrow();
        let found = messages.get(topic);
        found.is_some_and(|kept| kept.change <= until)
    }

    fn next(&self, filter: &str, missing: &Missing) -> Option<StoredMessage> {
        let messages = self.messages.borrow();
        let found = find(&messages, filter, (&missing.from, missing.until));
        found.map(|kept| kept.message.clone())
    }
}

/// The first message that a filter matches, from a topic and until a change. Only topics that begin
/// like the filter are looked at: clients have thousands of filters.
fn find<'a>(
    messages: &'a BTreeMap<Arc<str>, Kept>,
    filter: &str,
    (from, until): (&str, u64),
) -> Option<&'a Kept> {
    let Some((beginning, _)) = filter.split_once(['+', '#']) else {
        let found = messages.get(filter).filter(|_| from <= filter);
        return found.filter(|kept| kept.change <= until);
    };
    // `a/#` matches `a`, too.
    let beginning = beginning.trim_end_matches('/');
    let range = (Bound::Included(beginning.max(from)), Bound::Unbounded);
    let topics = messages.range::<str, _>(range);
    let mut topics = topics.take_while(|(topic, _)| topic.starts_with(beginning));
    let found = topics.find(|(topic, kept)| kept.change <= until && matches(filter, topic));
    found.map(|(_, kept)| kept)
}

fn size_bytes(message: &StoredMessage) -> u64 {
    let length = message.message.payload.len() + 2 * message.message.topic.len();
    u64::try_from(length).unwrap_or(u64::MAX) + MQTT_MESSAGE_OVERHEAD_BYTES
}

fn place(shard: &Rc<Shard>) -> Option<Location> {
    let catalog = shard.catalog();
    let topic = catalog.topic(MQTT_RETAINED_TOPIC)?;
    Some(Location {
        shard: controller::place(shard, topic, 0)?,
        topic_id: Uuid(topic.topic_id),
        index: 0,
    })
}

/// Reads what is retained, on the partition's shard.
pub(crate) async fn load(shard: Rc<Shard>, partition: Rc<Partition>) {
    let place = Location {
        shard: shard.id(),
        topic_id: partition.topic_id(),
        index: partition.index(),
    };
    let (mut offset, end) = (
        partition.log().log_start_offset(),
        partition.high_watermark(),
    );
    while offset < end {
        let Ok(fetched) = fetch(&shard, place, offset).await else {
            warn!(
                ?partition,
                "failed to read retained messages; later ones are not loaded"
            );
            return;
        };
        let retained = &shard.service::<MqttService>().retained;
        let next = for_each_record(fetched.pieces, offset, |record| {
            let topic = record.key.and_then(|key| std::str::from_utf8(key).ok());
            if let Some(topic) = topic {
                let message = record.value.and_then(|_| StoredMessage::read(record));
                retained.set(topic, message, shard.wall_clock_ms());
            }
        });
        if next <= offset {
            return;
        }
        offset = next;
    }
}

/// Retains a message, or deletes what its topic retains when its payload is empty; returns when
/// that is committed.
pub(super) async fn retain(shard: &Rc<Shard>, retaining: Retaining) -> Result<(), ErrorCode> {
    let message = retaining.message.clone();
    if place(shard).is_none() {
        if message.message.payload.is_empty() {
            return Ok(());
        }
        ensure_topic(shard, MQTT_RETAINED_TOPIC).await?;
    }
    let place = place(shard).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let retained = shard.call_with(place.shard, move |there, answer| {
        if let Err((answer, code)) = append_here(there, place, message, answer) {
            answer.send(there, Err(code));
        }
    });
    retained.await
}

type Answer = CallAnswer<Result<(), ErrorCode>>;

/// Appends on the owner's shard: the index changes with the commit, in the order of the log.
fn append_here(
    shard: &Rc<Shard>,
    place: Location,
    message: StoredMessage,
    answer: Answer,
) -> Result<(), (Answer, ErrorCode)> {
    let deletes = message.message.payload.is_empty();
    let client_id = message.client_id.clone().unwrap_or_default();
    let headers = Headers::of(&message.message, &client_id);
    let fields: Vec<RecordHeader<'_>> = headers.iter().collect();
    let (key, value) = (
        message.message.topic.as_bytes(),
        &message.message.payload[..],
    );
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = (!deletes).then_some(value);
    let built = builder.append(message.timestamp_ms, Some(key), value, &fields);
    let Ok(batch) = built.and_then(|()| builder.finish()) else {
        return Err((answer, ErrorCode::RecordListTooLarge));
    };
    let home = Rc::clone(shard);
    append(
        shard,
        place,
        Author::MqttClient,
        Bytes::from(batch),
        move |result| {
            let result = result.map(drop).map_err(|fault| fault.error);
            if result.is_ok() {
                let topic = Arc::clone(&message.message.topic);
                let kept = (!deletes).then_some(message);
                let now_ms = home.wall_clock_ms();
                home.service::<MqttService>()
                    .retained
                    .set(&topic, kept, now_ms);
            }
            answer.send(&home, result);
        },
    );
    Ok(())
}

/// Number of the last change, those included whose publish subscribers saw before this was called;
/// `None` when nothing is retained that the filter matches.
pub(super) async fn last_change(shard: &Rc<Shard>, filter: Arc<str>) -> Option<u64> {
    retaining::wait_until_settled(shard, &filter).await;
    ask(shard, move |retained| retained.last_change(&filter)).await
}

/// Whether a message is retained for a topic since a change, or since an earlier one.
pub(super) async fn has(shard: &Rc<Shard>, topic: Arc<str>, until: u64) -> bool {
    ask(shard, move |retained| retained.has(&topic, until)).await
}

/// The next message that is missing for a filter, in the order of topics.
pub(super) async fn next(
    shard: &Rc<Shard>,
    filter: Arc<str>,
    missing: Missing,
) -> Option<StoredMessage> {
    ask(shard, move |retained| retained.next(&filter, &missing)).await
}

/// Asks the index on its shard; what is not there yet is empty.
async fn ask<T: Default + Send + 'static>(
    shard: &Rc<Shard>,
    question: impl FnOnce(&Retained) -> T + Send + 'static,
) -> T {
    let Some(place) = place(shard) else {
        return T::default();
    };
    let answer = shard.call(place.shard, move |there| {
        question(&there.service::<MqttService>().retained)
    });
    answer.await
}

#[cfg(test)]
mod tests {
    use mqtt::message::{Message, MessageProperties};
    use mqtt::record::StoredMessage;

    use super::{Missing, Retained};

    /// A message of 1 MiB that was published at 0.
    fn message(expiry_seconds: Option<u32>) -> Option<StoredMessage> {
        let properties = MessageProperties {
            expiry_seconds,
            ..MessageProperties::default()
        };
        let message = Message {
            payload: vec![0; 1 << 20].into(),
            properties: properties.boxed(),
            ..Message::default()
        };
        Some(StoredMessage {
            message,
            client_id: None,
            timestamp_ms: 0,
        })
    }

    #[test]
    fn what_has_expired_makes_room() {
        let retained = Retained::default();
        retained.set("a", message(None), 0);
        retained.set("b", message(Some(1)), 0);
        retained.set("c", message(Some(9)), 0);
        retained.set("d", message(None), 999);
        assert_eq!(retained.count(), 3, "there is no room");
        retained.set("d", message(None), 1_000);
        let topics: Vec<_> = retained.messages.borrow().keys().cloned().collect();
        assert_eq!(topics.join(" "), "a c d");
        retained.set("e", message(None), 1_000);
        assert_eq!(retained.count(), 3, "the room is full again");
    }

    #[test]
    fn what_is_missing_comes_in_the_order_of_topics() {
        let retained = Retained::default();
        let set = |topic: &str| {
            let message = Message {
                topic: topic.into(),
                ..Message::default()
            };
            let stored = StoredMessage {
                message,
                client_id: None,
                timestamp_ms: 0,
            };
            retained.set(topic, Some(stored), 0);
        };
        for topic in ["$SYS/a", "a", "a/b", "a/b/c", "a/d", "a0", "ab", "b/b"] {
            set(topic);
        }
        let until = retained.last_change("a/#").unwrap();
        // What is new is not retained for who was there before.
        set("a/d");
        set("a/e");
        assert!(!retained.has("a/d", until) && retained.has("a/b", until));
        let topics = |filter: &str, from: &str| {
            let mut missing = Missing {
                from: from.into(),
                until,
            };
            let mut found = Vec::new();
            while let Some(stored) = retained.next(filter, &missing) {
                missing.from = format!("{}\0", stored.message.topic).into();
                found.push(stored.message.topic);
            }
            found.join(" ")
        };
        assert_eq!(topics("#", ""), "a a/b a/b/c a0 ab b/b");
        assert_eq!(topics("a/#", ""), "a a/b a/b/c");
        assert_eq!(topics("a/#", "a/b\0"), "a/b/c");
        assert_eq!(topics("+/b", "a/b"), "a/b b/b");
        assert_eq!(topics("a/+", "b"), "");
        assert_eq!(topics("a/b", "") + &topics("a/b", "a/b\0"), "a/b");
        assert_eq!(topics("$SYS/#", ""), "$SYS/a");
        assert_eq!(
            (retained.last_change("c"), retained.last_change("c/+")),
            (None, None)
        );
    }
}
