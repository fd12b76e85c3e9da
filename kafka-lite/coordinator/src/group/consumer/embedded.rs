//! The subscriptions and assignments that classic consumers embed in their requests.
//!
//! Source            `ConsumerProtocolSubscription.json` and `ConsumerProtocolAssignment.json`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::member::Held;
use super::records::{read_names, read_numbers, write_numbers};
use super::request::{Partitions, TopicMetadata, TopicView};
use crate::group::wire::{Reader, RecordError, Writer};

/// The topics of a subscription, and the partitions that its member still consumes.
pub(super) fn read_subscription(
    bytes: &[u8],
    view: &dyn TopicView,
) -> Result<(BTreeSet<String>, Partitions), RecordError> {
    let mut reader = Reader::new(bytes);
    let version = reader.int16("version")?;
    let names = read_names(&mut reader)?;
    let owned = reader
        .skip_nullable_bytes("user data")
        .and_then(|_| read_partitions(&mut reader, view));
    // Some clients send version 1 without its field.
    Ok((
        names,
        owned.ok().filter(|_| version >= 1).unwrap_or_default(),
    ))
}

/// The partitions of an assignment, and whether it has data for the member's assignor.
pub(super) fn read_assignment(
    bytes: &[u8],
    view: &dyn TopicView,
) -> Result<(Partitions, bool), RecordError> {
    if bytes.is_empty() {
        return Ok((Partitions::new(), false));
    }
    let mut reader = Reader::new(bytes);
    reader.int16("version")?;
    let partitions = read_partitions(&mut reader, view)?;
    Ok((partitions, reader.skip_nullable_bytes("user data")? > 0))
}

/// Those that exist.
fn read_partitions(
    reader: &mut Reader<'_>,
    view: &dyn TopicView,
) -> Result<Partitions, RecordError> {
    let mut partitions = Partitions::new();
    for _ in 0..reader.array_length("topics", 1)? {
        let topic = view.topic(&reader.string("topic")?);
        let indexes = read_numbers(reader, "partitions")?.into_iter();
        if let Some(topic) = topic {
            let existing = indexes.filter(|index| (0..topic.partition_count).contains(index));
            partitions.extend(existing.map(|index| (topic.id, index)));
        }
    }
    Ok(partitions)
}

/// In version 0, which every client reads.
pub(super) fn write_assignment(assigned: &Held, topics: &BTreeMap<String, TopicMetadata>) -> Bytes {
    let indexes = |topic: &TopicMetadata| {
        let own = assigned.range((topic.id, 0)..=(topic.id, i32::MAX));
        Vec::from_iter(own.map(|((_, index), _)| *index))
    };
    let mut named = Vec::from_iter(topics.iter().map(|(name, topic)| (name, indexes(topic))));
    named.retain(|(_, indexes)| !indexes.is_empty());
    let mut writer = Writer::with_version(0);
    writer.count(named.len());
    for (name, indexes) in named {
        writer.string(name);
        write_numbers(&mut writer, &indexes);
    }
    writer.byte_array(&[]);
    writer.finish()
}
