//! The records of a consumer group in `__consumer_offsets`, in Apache Kafka's formats.
//!
//! Layout            `docs/formats/consumer-offsets.md`.
//! Source            `ConsumerGroup*Key.json` and `ConsumerGroup*Value.json` of Apache Kafka 4.3.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;

use super::ConsumerGroup;
use super::assignor::Assignor;
use super::classic::Classic;
use super::member::{Held, Member, Subscription};
use super::request::Partitions;
use crate::group::request::Protocol;
use crate::group::wire::{Reader, RecordError, Writer};

/// The tag of fields that Kafka does not have, far above its own.
const OWN_TAG: u32 = 10_000;
const CLASSIC_TAG: u32 = OWN_TAG + 1;

/// What a record stores. The strings are member ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Group,
    Member(String),
    Target(String),
    AssignmentEpoch,
    Current(String),
}

impl Key {
    pub(super) const fn member_id(&self) -> Option<&String> {
        match self {
            Self::Group | Self::AssignmentEpoch => None,
            Self::Member(id) | Self::Target(id) | Self::Current(id) => Some(id),
        }
    }

    pub(super) fn encode(&self, group_id: &str) -> Bytes {
        let mut writer = Writer::with_version(match self {
            Self::Group => 3,
            Self::Member(_) => 5,
            Self::AssignmentEpoch => 6,
            Self::Target(_) => 7,
            Self::Current(_) => 8,
        });
        writer.string(group_id);
        if let Some(member_id) = self.member_id() {
            writer.string(member_id);
        }
        writer.finish()
    }

    /// The group id and the key; `None` for another kind of record.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<(String, Self)>, RecordError> {
        let mut reader = Reader::new(bytes);
        let kind = reader.int16("key version")?;
        if !matches!(kind, 3 | 5..=8) {
            return Ok(None);
        }
        let group_id = reader.string("group")?;
        let key = match kind {
            3 => Self::Group,
            5 => Self::Member(reader.string("member id")?),
            6 => Self::AssignmentEpoch,
            7 => Self::Target(reader.string("member id")?),
            _ => Self::Current(reader.string("member id")?),
        };
        Ok(Some((group_id, key)))
    }
}

impl ConsumerGroup {
    /// The current value of a key; `None` if what it names is gone.
    pub(super) fn encode_value(&self, key: &Key, empty_since_ms: Option<i64>) -> Option<Bytes> {
        let mut writer = Writer::with_version(0).flexible();
        match key {
            Key::Group | Key::AssignmentEpoch if self.is_retired => return None,
            Key::Group => {
                writer.int32(self.epoch);
                let int64 = |value: i64| Bytes::copy_from_slice(&value.to_be_bytes());
                let mut tags = vec![(0, int64(self.metadata_hash))];
                tags.extend(empty_since_ms.map(|since_ms| (OWN_TAG, int64(since_ms))));
                writer.tags(&tags);
            }
            Key::AssignmentEpoch => {
                writer.int32(self.assignment_epoch);
                writer.tags(&[]);
            }
            Key::Member(id) => write_member(&mut writer, self.members.get(id)?),
            Key::Target(id) => {
                let target = self.members.get(id)?.target.iter();
                write_partitions(&mut writer, target.map(|one| (*one, None)));
                writer.tags(&[]);
            }
            Key::Current(id) => write_current(&mut writer, self.members.get(id)?),
        }
        Some(writer.finish())
    }

    /// Applies a stored value. After an error the group may have a part of it.
    pub(super) fn apply_value(
        &mut self,
        key: Key,
        bytes: &[u8],
        empty_since_ms: &mut Option<i64>,
    ) -> Result<(), RecordError> {
        let mut reader = Reader::new(bytes);
        if reader.int16("value version")? != 0 {
            return Err(RecordError {
                field: "value version",
            });
        }
        reader.set_flexible(true);
        match key {
            Key::Group => {
                self.epoch = reader.int32("group epoch")?;
                *empty_since_ms = None;
                reader.tags(|tag, mut field| {
                    match tag {
                        0 => self.metadata_hash = field.int64("metadata hash")?,
                        OWN_TAG => *empty_since_ms = Some(field.int64("empty since")?),
                        _ => {}
                    }
                    Ok(())
                })?;
            }
            Key::AssignmentEpoch => self.assignment_epoch = reader.int32("assignment epoch")?,
            Key::Member(id) => read_member(&mut reader, self.members.entry(id).or_default())?,
            Key::Target(id) => {
                let target: Partitions = read_partitions(&mut reader, 0)?
                    .into_keys()
                    .collect_by_insert();
                self.members.entry(id).or_default().target = target;
            }
            Key::Current(id) => read_current(&mut reader, self.members.entry(id).or_default())?,
        }
        Ok(())
    }
}

fn write_names(writer: &mut Writer, names: &BTreeSet<String>) {
    writer.count(names.len());
    names.iter().for_each(|name| writer.string(name));
}

pub(super) fn read_names(reader: &mut Reader<'_>) -> Result<BTreeSet<String>, RecordError> {
    let count = reader.array_length("topics", 1)?;
    (0..count).map(|_| reader.string("topic")).collect()
}

fn write_member(writer: &mut Writer, member: &Member) {
    let subscription = &member.subscription;
    writer.nullable_string(member.instance_id.as_deref());
    writer.nullable_string(member.rack_id.as_deref());
    writer.string(&member.client_id);
    writer.string(&member.client_host);
    write_names(writer, &subscription.names);
    writer.nullable_string(subscription.regex.as_deref());
    writer.int32(member.rebalance_timeout_ms);
    writer.nullable_string(subscription.assignor.map(Assignor::name));
    let mut tags = Vec::new();
    if member.topics != subscription.names {
        let mut topics = Writer::default().flexible();
        write_names(&mut topics, &member.topics);
        tags.push((OWN_TAG, topics.finish()));
    }
    tags.extend(
        member
            .classic
            .as_ref()
            .map(|one| (CLASSIC_TAG, write_classic(one))),
    );
    writer.tags(&tags);
}

fn write_classic(classic: &Classic) -> Bytes {
    let mut writer = Writer::default();
    writer.int32(classic.session_timeout_ms);
    writer.count(classic.protocols.len());
    for protocol in &classic.protocols {
        writer.string(&protocol.name);
        writer.byte_array(&protocol.metadata);
    }
    writer.finish()
}

fn read_classic(reader: &mut Reader<'_>) -> Result<Classic, RecordError> {
    reader.set_flexible(false);
    let mut classic = Classic {
        session_timeout_ms: reader.int32("session timeout")?,
        ..Classic::default()
    };
    for _ in 0..reader.array_length("protocols", 1)? {
        let (name, metadata) = (reader.string("protocol")?, reader.bytes("metadata")?);
        classic.protocols.push(Protocol { name, metadata });
    }
    Ok(classic)
}

fn read_member(reader: &mut Reader<'_>, member: &mut Member) -> Result<(), RecordError> {
    member.instance_id = reader.nullable_string("instance id")?;
    member.rack_id = reader.nullable_string("rack id")?;
    member.client_id = reader.string("client id")?;
    member.client_host = reader.string("client host")?;
    let names = read_names(reader)?;
    let regex = reader.nullable_string("regular expression")?;
    member.rebalance_timeout_ms = reader.int32("rebalance timeout")?;
    let assignor = reader.nullable_string("assignor")?;
    member.topics.clone_from(&names);
    member.subscription = Subscription {
        names,
        regex: regex.filter(|pattern| !pattern.is_empty()),
        assignor: assignor.as_deref().and_then(Assignor::named),
    };
    member.classic = None;
    reader.tags(|tag, mut field| {
        match tag {
            OWN_TAG => member.topics = read_names(&mut field)?,
            CLASSIC_TAG => member.classic = Some(read_classic(&mut field)?),
            _ => {}
        }
        Ok(())
    })
}

fn write_current(writer: &mut Writer, member: &Member) {
    const STABLE: i8 = 0;
    const UNREVOKED_PARTITIONS: i8 = 1;
    const UNRELEASED_PARTITIONS: i8 = 2;
    writer.int32(member.epoch);
    writer.int32(member.previous_epoch);
    writer.int8(match member.revoking.is_empty() {
        false => UNREVOKED_PARTITIONS,
        true if member.assigned.len() < member.target.len() => UNRELEASED_PARTITIONS,
        true => STABLE,
    });
    for held in [&member.assigned, &member.revoking] {
        write_partitions(writer, held.iter().map(|(one, epoch)| (*one, Some(*epoch))));
    }
    writer.tags(&[]);
}

fn read_current(reader: &mut Reader<'_>, member: &mut Member) -> Result<(), RecordError> {
    member.epoch = reader.int32("member epoch")?;
    member.previous_epoch = reader.int32("previous member epoch")?;
    // It follows from the assignments.
    reader.int8("member state")?;
    member.assigned = read_partitions(reader, member.epoch)?;
    member.revoking = read_partitions(reader, member.epoch)?;
    Ok(())
}

pub(super) fn write_numbers(writer: &mut Writer, numbers: &[i32]) {
    writer.count(numbers.len());
    numbers.iter().for_each(|number| writer.int32(*number));
}

pub(super) fn read_numbers(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<Vec<i32>, RecordError> {
    let count = reader.array_length(field, 4)?;
    (0..count).map(|_| reader.int32(field)).collect()
}

/// Writes partitions by topic, with their assignment epochs if they have any.
fn write_partitions(
    writer: &mut Writer,
    partitions: impl Iterator<Item = ((Uuid, i32), Option<i32>)>,
) {
    let mut topics: BTreeMap<Uuid, (Vec<i32>, Vec<i32>)> = BTreeMap::new();
    for ((topic, index), epoch) in partitions {
        let (indexes, epochs) = topics.entry(topic).or_default();
        indexes.push(index);
        epochs.extend(epoch);
    }
    writer.count(topics.len());
    for (topic, (indexes, epochs)) in topics {
        writer.uuid(topic);
        write_numbers(writer, &indexes);
        let tag = (!epochs.is_empty()).then(|| {
            let mut field = Writer::default().flexible();
            write_numbers(&mut field, &epochs);
            (0, field.finish())
        });
        writer.tags(tag.as_slice());
    }
}

fn read_partitions(reader: &mut Reader<'_>, default_epoch: i32) -> Result<Held, RecordError> {
    /// An id, an empty array and no tags.
    const TOPIC_BYTES_MIN: usize = 18;
    let mut held = Held::new();
    for _ in 0..reader.array_length("topics", TOPIC_BYTES_MIN)? {
        let topic = reader.uuid("topic id")?;
        let (indexes, mut epochs) = (read_numbers(reader, "partitions")?, Vec::new());
        reader.tags(|tag, mut field| {
            if tag == 0 {
                epochs = read_numbers(&mut field, "assignment epochs")?;
            }
            Ok(())
        })?;
        let epochs = epochs.into_iter().chain(std::iter::repeat(default_epoch));
        held.extend(indexes.into_iter().map(|index| (topic, index)).zip(epochs));
    }
    Ok(held)
}
