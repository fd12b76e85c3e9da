//! The records of `__transaction_state`: Apache Kafka's format, with tagged fields of our own.
//!
//! Layout            `docs/formats/transaction-state.md`.
//! Source            `TransactionLogKey.json` and `TransactionLogValue.json` of Apache Kafka 4.x.

use bytes::Bytes;
use kafka_lite::error::DecodeError;
use kafka_lite::frame::LENGTH_PREFIX_BYTES;
use kafka_lite::primitive::{Decoder, Encoder, Text, Uuid, Wire};
use kafka_lite::structs;

use super::request::Producer;
use super::state::{Decision, Partitions, Status, TopicPartitions, Transaction};

const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;

structs! {
    /// The value of a record, after its version.
    struct Value<'a> {
        producer_id: i64, 0..;
        producer_epoch: i16, 0..;
        timeout_ms: i32, 0..;
        state: i8, 0..;
        topics: Option<Vec<StoredTopic<'a>>>, 0.., null 0..;
        update_timestamp_ms: i64, 0..;
        start_timestamp_ms: i64, 0..;
        previous_producer_id: i64, 1.., tag 0, default -1;
        transaction_version: i16, 1.., tag 2;
        previous_epoch: i16, 1.., tag 1000, default -1;
        /// At most one.
        decisions: Vec<StoredDecision<'a>>, 1.., tag 1001;
    }

    /// Partitions of one topic.
    struct StoredTopic<'a> {
        name: Text<'a>, 0..;
        indexes: Vec<i32>, 0..;
        topic_id: Uuid, 1.., tag 1000;
    }

    /// An outcome whose markers may not all be written.
    struct StoredDecision<'a> {
        producer_id: i64, 1..;
        producer_epoch: i16, 1..;
        is_commit: bool, 1..;
        raises_epoch: bool, 1..;
        /// Empty unless the state is Ongoing: otherwise the value's own list has them.
        topics: Vec<StoredTopic<'a>>, 1..;
    }
}

/// Encodes the key for a transactional id.
#[must_use]
pub fn encode_key(id: &str) -> Bytes {
    encode(KEY_VERSION, &Text::from(id))
}

/// Decodes a key.
///
/// # Errors
/// If it is malformed or of another version.
pub fn decode_key(bytes: &[u8]) -> Result<Text<'_>, DecodeError> {
    decode(KEY_VERSION, bytes)
}

/// Encodes a value.
#[must_use]
pub fn encode_value(transaction: &Transaction) -> Bytes {
    let decision = transaction.decision.iter().map(|one| StoredDecision {
        producer_id: one.producer.id,
        producer_epoch: one.producer.epoch,
        is_commit: one.is_commit,
        raises_epoch: one.raises_epoch,
        topics: match transaction.status == Status::Ongoing {
            true => stored(&one.partitions),
            false => Vec::new(),
        },
    });
    let value = Value {
        producer_id: transaction.producer.id,
        producer_epoch: transaction.producer.epoch,
        timeout_ms: transaction.timeout_ms,
        state: transaction.state_code().cast_signed(),
        topics: Some(stored(transaction.unfinished_partitions())),
        update_timestamp_ms: transaction.update_timestamp_ms,
        start_timestamp_ms: transaction.start_timestamp_ms,
        previous_producer_id: transaction.previous.map_or(-1, |one| one.id),
        transaction_version: if transaction.is_v2 { 2 } else { 0 },
        previous_epoch: transaction.previous.map_or(-1, |one| one.epoch),
        decisions: decision.collect(),
    };
    encode(VALUE_VERSION, &value)
}

/// Decodes a value.
///
/// # Errors
/// If it is malformed, or has a version or a state that this release does not write.
pub fn decode_value(bytes: &[u8]) -> Result<Transaction, DecodeError> {
    let mut value: Value<'_> = decode(VALUE_VERSION, bytes)?;
    let status = match (value.state, value.decisions.len()) {
        (0, 0) => Status::Empty,
        (1, 0 | 1) => Status::Ongoing,
        (2, 1) | (4, 0) => Status::Committed,
        (3, 1) | (5, 0) => Status::Aborted,
        (state, _) => return Err(DecodeError::new("a known state", i64::from(state), 0)),
    };
    let mut topics = value.topics.unwrap_or_default();
    let decision = value.decisions.pop().map(|one| Decision {
        producer: producer(one.producer_id, one.producer_epoch),
        is_commit: one.is_commit,
        raises_epoch: one.raises_epoch,
        partitions: match status == Status::Ongoing {
            true => loaded(one.topics),
            false => loaded(std::mem::take(&mut topics)),
        },
    });
    let previous = producer(value.previous_producer_id, value.previous_epoch);
    Ok(Transaction {
        producer: producer(value.producer_id, value.producer_epoch),
        previous: (previous.id >= 0).then_some(previous),
        is_v2: value.transaction_version >= 2,
        timeout_ms: value.timeout_ms,
        status,
        partitions: loaded(topics),
        decision: decision.map(Box::new),
        start_timestamp_ms: value.start_timestamp_ms,
        update_timestamp_ms: value.update_timestamp_ms,
    })
}

const fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id, epoch }
}

fn stored(partitions: &Partitions) -> Vec<StoredTopic<'_>> {
    let topics = partitions.0.iter().map(|one| StoredTopic {
        name: one.topic.as_str().into(),
        indexes: one.indexes.clone(),
        topic_id: Uuid(one.topic_id),
    });
    topics.collect()
}

fn loaded(topics: Vec<StoredTopic<'_>>) -> Partitions {
    let topics = topics.into_iter().map(|one| TopicPartitions {
        topic_id: one.topic_id.0,
        topic: one.name.into_owned(),
        indexes: one.indexes,
    });
    Partitions(topics.collect())
}

#[expect(clippy::expect_used, reason = "ids and topic names are short")]
fn encode<'a>(version: i16, body: &impl Wire<'a>) -> Bytes {
    let mut encoder = Encoder::new();
    encoder.put_slice(&version.to_be_bytes());
    encoder.set_version(version, version > 0);
    let frame = body.encode(&mut encoder).and_then(|()| encoder.finish());
    let frame = frame.expect("the lengths were checked with the request");
    Bytes::from(frame.to_vec()).slice(LENGTH_PREFIX_BYTES..)
}

fn decode<'a, T: Wire<'a>>(version: i16, bytes: &'a [u8]) -> Result<T, DecodeError> {
    let mut decoder = Decoder::new(bytes, version, version > 0);
    match i16::decode(&mut decoder)? {
        found if found == version => T::decode(&mut decoder),
        found => Err(decoder.error("a known record version", i64::from(found))),
    }
}
