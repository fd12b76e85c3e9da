//! Messages of a bridge on their way into the log.
//!
//! What it is        the shard's part of a bridge: the mapping of the listener, one batch per
//!                   partition, an answer when all are committed or refused.
//! What it is not    the connection to the broker: that is `link`.
//! Invariants        1. memory is reserved from the requests budget before a batch is built.
//!                   2. a message is not appended when one before it found no place: order.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_mqtt::MqttService;
use daemon_mqtt::bridging::DirectBatch;
use daemon_mqtt::bridging::{OwnRecord, is_rejected, place_of, retaining};
use daemon_mqtt_storage::base::limits::MQTT_MESSAGE_OVERHEAD_BYTES;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::base::refusals;
use daemon_mqtt_storage::log::rules;
use daemon_mqtt_storage::log::topics::Found;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::health;
use daemon_node::ingest::judges_records;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendResult, Author};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mqtt_mapping::mapping::{Publisher, Target};
use mqtt_wire::filter::is_topic_name;
use mqtt_wire::message::Message;
use storage_journal::flush::Urgency;
use storage_policy::losses::Cause;

use crate::losses::count_dropped;

/// Of each message whether it is committed, or why not.
pub(crate) type Outcomes = Vec<Result<(), String>>;

/// Where a message was committed, unless it was rejected; or why it has to be tried again.
type Stored = Result<Option<(PartitionRef, i64)>, String>;

/// Place of a message in the batch of the bridge, its target and its record.
type Member = (usize, Target, OwnRecord);

/// The messages to one partition.
struct Group {
    place: PartitionRef,
    members: Vec<Member>,
}

/// Appends the messages of a bridge; those of one topic in their order.
pub(crate) async fn append_all(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    messages: &mut [Message],
) -> Outcomes {
    let length = |one: &Message| one.topic.len() + one.payload.len();
    let bytes = u64::try_from(messages.iter().map(length).sum::<usize>()).unwrap_or(u64::MAX);
    let count = u64::try_from(messages.len()).unwrap_or(u64::MAX);
    let overhead = count.saturating_mul(MQTT_MESSAGE_OVERHEAD_BYTES);
    let requests = Rc::clone(&shard.budgets().requests);
    let _memory = requests.reserve(bytes.saturating_add(overhead)).await;
    let _appending = rules::enter(shard).await;
    let history = rules::history(shard);
    for message in &mut *messages {
        history.rules().incoming.remove_forged_properties(message);
    }
    let mut retained = BTreeMap::new();
    let mut outcomes =
        vec![Err("blocked by an earlier message that failed".to_owned()); messages.len()];
    let mut groups: Vec<Group> = Vec::new();
    for (number, message) in messages.iter().enumerate() {
        let is_deliverable = check_topic(&message.topic);
        let publisher = Publisher {
            client_id,
            user: None,
        };
        match place_of(shard, publisher, message).await {
            Ok((place, target)) => {
                if message.retain && is_deliverable {
                    let admission =
                        daemon_mqtt_storage::state::retained::admit(shard, message).await;
                    retained.extend(
                        retaining(shard, admission, message, client_id).map(|one| (number, one)),
                    );
                }
                let record = OwnRecord::new(shard, place, message, &target, client_id);
                // A transform or a schema refuses a batch whole, so there each message has its own.
                let is_alone = judges_records(shard, place.topic_id());
                add(&mut groups, place, (number, target, record), is_alone);
            }
            Err(ErrorCode::InvalidTopicException) => {
                // The remote broker would send it for ever.
                count_dropped(shard, client_id, Cause::NoTopic);
                let topic = &message.topic;
                refusals::REJECTED.reached(format_args!(
                    "a bridge, no topic can be created for {topic:?}"
                ));
                if let Some(outcome) = outcomes.get_mut(number) {
                    *outcome = Ok(None);
                }
            }
            Err(code) => {
                if let Some(outcome) = outcomes.get_mut(number) {
                    *outcome = Err(reason(shard, "mqtt", code));
                }
                break;
            }
        }
    }
    let started = start_all(shard, &groups, &mut retained);
    for (group, result) in groups.iter().zip(started) {
        let result = result.await;
        finish(shard, client_id, messages, group, result, &mut outcomes).await;
    }
    retain(shard, retained, &mut outcomes).await;
    outcomes
        .into_iter()
        .map(|stored| stored.map(drop))
        .collect()
}

/// Whether subscribers can get a message of this topic; warns otherwise.
fn check_topic(topic: &str) -> bool {
    let is_valid = is_topic_name(topic);
    if !is_valid {
        refusals::UNDELIVERABLE.reached(format_args!(
            "a bridged message is stored, but its topic is too long or has a control character: \
             {topic:?}"
        ));
    }
    is_valid
}

/// Retains the committed ones of these messages, which are listed by their place in the batch.
async fn retain(shard: &Rc<Shard>, messages: BTreeMap<usize, Retaining>, outcomes: &mut [Stored]) {
    let committed = messages.into_iter().filter_map(|(number, message)| {
        let (place, offset) = outcomes.get(number)?.clone().ok()??;
        Some(async move {
            (
                number,
                daemon_mqtt_storage::state::retained::retain(shard, place, vec![(offset, message)])
                    .await,
            )
        })
    });
    for (number, result) in futures_util::future::join_all(Vec::from_iter(committed)).await {
        // Other failures are logged. They may last, and each attempt would add a record.
        if let Err(code @ (ErrorCode::NotLeaderOrFollower | ErrorCode::RequestTimedOut)) = result
            && let Some(outcome) = outcomes.get_mut(number)
        {
            *outcome = Err(format!("failed to retain a message: {}", code.name()));
        }
    }
}

fn add(groups: &mut Vec<Group>, place: PartitionRef, member: Member, is_alone: bool) {
    let last = groups.iter_mut().rfind(|group| group.place == place);
    // A batch has one clock tag.
    let is_same_clock = |group: &&mut Group| {
        has_device_times(&group.members) == has_device_times(slice::from_ref(&member))
    };
    match last.filter(|_| !is_alone).filter(is_same_clock) {
        Some(group) => group.members.push(member),
        None => groups.push(Group {
            place,
            members: vec![member],
        }),
    }
}

fn has_device_times(members: &[Member]) -> bool {
    let first = members.first();
    first.is_some_and(|(_, _, record)| record.has_device_time())
}

/// Appends all groups before one is waited for.
fn start_all(
    shard: &Rc<Shard>,
    groups: &[Group],
    retained: &mut BTreeMap<usize, Retaining>,
) -> Vec<impl Future<Output = Result<AppendResult, String>> + use<>> {
    let count = groups.iter().map(|group| group.members.len()).sum();
    let urgency = crate::state::forwarding(shard).cadence.next(shard, count);
    let sequence = Sequence::default();
    Vec::from_iter(groups.iter().map(|group| {
        for (number, ..) in &group.members {
            daemon_mqtt_storage::state::retained::write_ahead(
                shard,
                group.place,
                urgency,
                retained.get_mut(number).into_iter(),
            );
        }
        let retaining = group
            .members
            .iter()
            .filter_map(|(number, ..)| retained.get(number));
        let tickets = retaining.map(Retaining::ticket).collect();
        start(
            shard,
            group.place,
            &sequence,
            &group.members,
            tickets,
            urgency,
        )
    }))
}

/// Appends records as one batch, behind what was appended before.
fn start(
    shard: &Rc<Shard>,
    place: PartitionRef,
    sequence: &Sequence,
    members: &[Member],
    retained: Vec<mqtt::retained::Ticket>,
    urgency: Urgency,
) -> impl Future<Output = Result<AppendResult, String>> + use<> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let now_ms = shard.wall_clock_ms();
    if !has_device_times(members) {
        builder.set_clock_tag(shard.clock_tag());
    }
    let mut built = Ok(());
    for (_, _, record) in members {
        built = built.and_then(|()| record.append_to(&mut builder, now_ms));
    }
    let appended = built.and_then(|()| builder.finish()).map(|bytes| {
        let batch = DirectBatch {
            place,
            author: Author::MqttClient,
            sequence: sequence.clone(),
            bytes: Bytes::from(bytes),
            urgency,
            retained,
        };
        batch.append(shard)
    });
    async move { Ok(appended.map_err(|error| error.to_string())?.await) }
}

/// Notes what became of a group. One that is too large for its topic is tried again message by
/// message, and a message that is too large alone in the catch-all.
async fn finish(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    messages: &[Message],
    group: &Group,
    result: Result<AppendResult, String>,
    outcomes: &mut [Stored],
) {
    let is_too_large = matches!(&result, Ok(Err(fault)) if is_too_large(fault.error));
    for (index, member) in (0..).zip(&group.members) {
        let (number, target, _) = member;
        let outcome = if is_too_large {
            append_one(shard, client_id, messages, group.place, member).await
        } else {
            told(
                shard,
                client_id,
                &target.topic,
                (group.place, index),
                &result,
            )
        };
        let is_stored = outcome.is_ok();
        if let (true, Some(message)) = (is_stored, messages.get(*number)) {
            shard
                .service::<MqttService>()
                .count_bridged(message.qos, &message.topic, target);
        }
        if let Some(known) = outcomes.get_mut(*number) {
            *known = outcome;
        }
        if is_too_large && !is_stored {
            // What comes behind it in this partition keeps waiting.
            return;
        }
    }
}

async fn append_one(
    shard: &Rc<Shard>,
    client_id: &Arc<str>,
    messages: &[Message],
    place: PartitionRef,
    member: &Member,
) -> Stored {
    let (number, target, _) = member;
    let sequence = Sequence::default();
    let result = start(
        shard,
        place,
        &sequence,
        slice::from_ref(member),
        Vec::new(),
        Urgency::Prompt,
    )
    .await;
    let is_too_large = matches!(&result, Ok(Err(fault)) if is_too_large(fault.error));
    let Some(message) = messages.get(*number).filter(|_| is_too_large) else {
        return told(shard, client_id, &target.topic, (place, 0), &result);
    };
    if !rules::may_fall_back(shard, &target.topic) {
        // In the catch-all it would be stored untransformed. The partition has counted it.
        count_dropped(shard, client_id, Cause::TooLarge);
        return Ok(None);
    }
    let other = target.clone().fall_back();
    let find = || daemon_mqtt_storage::log::topics::find(shard, &other);
    if find() == Found::Missing {
        let made = daemon_mqtt_storage::log::topics::make(shard, other.topic.clone()).await;
        made.map_err(|code| reason(shard, &other.topic, code))?;
    }
    let Found::Place(place) = find() else {
        return told(shard, client_id, &target.topic, (place, 0), &result);
    };
    if daemon_mqtt_storage::log::topics::is_limit_too_low(shard, place, &message.payload) {
        daemon_mqtt_storage::log::topics::raise_limit(shard, place).await;
    }
    let record = OwnRecord::new(shard, place, message, &other, client_id);
    let member = (*number, other, record);
    let result = start(
        shard,
        place,
        &sequence,
        slice::from_ref(&member),
        Vec::new(),
        Urgency::Prompt,
    )
    .await;
    if matches!(&result, Ok(Err(fault)) if self::is_too_large(fault.error))
        && !daemon_mqtt_storage::log::topics::is_limit_too_low(shard, place, &message.payload)
    {
        // The remote broker would send it for ever, ahead of all others.
        let reason = format!("it exceeds max.message.bytes of topic {}", member.1.topic);
        count_dropped(shard, client_id, Cause::TooLarge);
        crate::letters::report_too_large(shard, client_id, &message.topic, &reason).await;
        return Ok(None);
    }
    told(shard, client_id, &member.1.topic, (place, 0), &result)
}

fn is_too_large(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge
    )
}

fn told(
    shard: &Rc<Shard>,
    client_id: &str,
    topic: &str,
    (place, index): (PartitionRef, i64),
    result: &Result<AppendResult, String>,
) -> Stored {
    match result {
        Ok(Ok(appended)) => Ok(Some((place, appended.base_offset + index))),
        // The remote broker would send it for ever.
        Ok(Err(fault)) if is_rejected(shard, topic, fault) => {
            refusals::REJECTED.reached(format_args!("a bridge, topic {topic}"));
            let cause = match is_too_large(fault.error) {
                true => Cause::TooLarge,
                false => Cause::Rejected,
            };
            count_dropped(shard, client_id, cause);
            Ok(None)
        }
        Ok(Err(fault)) => Err(reason(shard, topic, fault.error)),
        Err(line) => Err(format!("topic {topic}: {line}")),
    }
}

/// A sentence for the operator.
fn reason(shard: &Rc<Shard>, topic: &str, code: ErrorCode) -> String {
    let trouble = health::trouble(shard);
    trouble.unwrap_or_else(|| format!("topic {topic}: {}", code.name()))
}
