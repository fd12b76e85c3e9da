//! Both ends of writing outputs and dead letters: the sender, and the partition's leader.
//!
//! The rules are in [`transform::delivery`].

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_node::append::append_in;
use daemon_node::controller;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{NewTopic, Topic};
use kafka_lite::primitive::Uuid;
use storage_journal::flush::Urgency;
use storage_policy::losses::Cause;
use transform::Output;
use transform::delivery::{Admission, Delivery, admit, is_about_records};

use super::calls::{self, Request, Response};
use super::running::Running;

const SIZE_LIMIT: &str = "max.message.bytes";

/// The writers whose offer is being appended on this shard, with topic id and partition. Such a
/// batch may be waiting for disk space, and its watermark is not in the log yet.
#[derive(Default)]
pub(super) struct Offers(RefCell<BTreeSet<(i64, Uuid, i32)>>);

impl Offers {
    /// Handles an offer on the leader of its partition.
    pub(super) async fn handle(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        (producer_id, first_offset, batch): (i64, i64, Bytes),
    ) -> Result<Response, String> {
        let pending = || "an earlier batch is not committed yet".to_owned();
        let leadership = partition.leadership().ok_or("its leader is changing")?;
        let key = (producer_id, partition.topic_id(), partition.index());
        let stored = partition.producer_watermark(producer_id);
        match admit(first_offset, stored, partition.high_watermark()) {
            Admission::Covered(watermark) => return Ok(Response::Offset(watermark)),
            Admission::Append if self.0.borrow_mut().insert(key) => {}
            Admission::Append | Admission::Pending => return Err(pending()),
        }
        let mut urgency = partition.copy_cadence.next(shard, batch.len());
        if (shard.settings().mqtt_publish_rules.rule(partition.topic())).is_some() {
            // A device waits for it, and its input has waited for a flush already.
            urgency = urgency.max(Urgency::Lone);
        }
        let result = append_in(shard, partition, leadership, urgency, batch).await;
        self.0.borrow_mut().remove(&key);
        let Err(fault) = result else {
            return Ok(Response::Done);
        };
        let reason = fault
            .message
            .unwrap_or_else(|| fault.error.name().to_owned());
        match is_about_records(fault.error) {
            true => Ok(Response::Refused(reason)),
            false => Err(reason),
        }
    }
}

/// Offers batches until all are delivered, or returns why the topic refused the last one.
///
/// Errors: call it again later, with the same delivery.
pub(super) async fn send(
    shard: &Rc<Shard>,
    target: (&Topic, i32),
    delivery: &mut Delivery<'_>,
) -> Result<Option<String>, String> {
    while let Some(offer) = delivery.poll_offer().map_err(|error| error.to_string())? {
        let request = Request::Offer {
            producer_id: offer.producer_id,
            first_offset: offer.first_offset,
        };
        match calls::ask(shard, target, request, offer.batch.into()).await? {
            (Response::Done, _) => delivery.handle_committed(),
            (Response::Offset(watermark), _) => delivery.handle_covered(watermark),
            (Response::Checkpoints(_), _) => return Err(calls::UNEXPECTED.to_owned()),
            (Response::Refused(reason), _) => {
                return Ok(Some(format!(
                    "topic {} refused it: {reason}",
                    target.0.name
                )));
            }
        }
    }
    Ok(None)
}

/// Commits dead letters. It can be repeated.
pub(super) async fn send_letters(
    shard: &Rc<Shard>,
    running: &Running,
    input: &Partition,
    producer_id: i64,
    letters: &Output,
) -> Result<(), String> {
    if letters.is_empty() {
        return Ok(());
    }
    let name = running.definition().dead_letter_topic();
    if shard.catalog().topic(&name).is_none() {
        // It takes what other topics refuse for its size.
        let message_bytes = usize::try_from(i32::MAX).unwrap_or(usize::MAX);
        let created =
            controller::ensure_partitions(shard, name.clone(), 1, message_bytes, Vec::new()).await;
        created.map_err(|code| format!("failed to create topic {name}: {}", code.name()))?;
    }
    let (topic, mut delivery) = (find(shard, &name)?, Delivery::new(letters, 0, producer_id));
    while send(shard, (&topic, 0), &mut delivery).await?.is_some() {
        // An operator has created the topic, with a size limit or with compaction.
        let Some(stub) = delivery.handle_refused_letter() else {
            continue;
        };
        for letter in stub.iter().map(|one| one.record) {
            input.record_loss(
                running.recipient(),
                letter.offset..letter.offset + 1,
                Cause::Refused,
            );
        }
        let mut instead = Delivery::new(&stub, 0, producer_id);
        if let Some(reason) = send(shard, (&topic, 0), &mut instead).await? {
            return Err(format!("failed to write a dead letter: {reason}"));
        }
    }
    let count = u64::try_from(letters.len()).unwrap_or(0);
    running.dead_letters.update(|before| before + count);
    Ok(())
}

/// An output topic. A missing one is created with the input's partition count and size limit.
pub(super) async fn output_topic(
    shard: &Rc<Shard>,
    input_topic: &str,
    name: &str,
) -> Result<Arc<Topic>, String> {
    output_topic_with(shard, input_topic, name, &[]).await
}

/// As [`output_topic`], with further configs for a new topic.
pub(super) async fn output_topic_with(
    shard: &Rc<Shard>,
    input_topic: &str,
    name: &str,
    configs: &'static [(&'static str, Option<&'static str>)],
) -> Result<Arc<Topic>, String> {
    if let Ok(topic) = find(shard, name) {
        return Ok(topic);
    }
    let input = find(shard, input_topic).ok();
    let count = input.as_ref().map(|input| input.partitions.len());
    let count = count.and_then(|count| i32::try_from(count).ok());
    let size_limit = input.and_then(|input| input.configs.get(SIZE_LIMIT).cloned());
    let (wanted, topic_id) = (name.to_owned(), uuid::Uuid::new_v4().into_bytes());
    let created = controller::change(shard, move |catalog, context| {
        let view = catalog.view();
        if view.topic(&wanted).is_some() {
            return (Vec::new(), Ok(()));
        }
        let config = size_limit.as_deref().map(|bytes| (SIZE_LIMIT, Some(bytes)));
        let topic = NewTopic {
            name: &wanted,
            partitions_count: count.unwrap_or(-1),
            replication_factor: -1,
            assignments: &[],
            configs: &[config.as_slice(), configs].concat(),
        };
        let layers = view.layers(context.node_id, &context.static_configs);
        match context
            .planner(catalog, layers)
            .create_topic(&topic, topic_id)
        {
            Ok(command) => (vec![command], Ok(())),
            Err(fault) => (Vec::new(), Err(fault.message)),
        }
    });
    let created = created
        .await
        .unwrap_or_else(|code| Err(code.name().to_owned()));
    created.map_err(|reason| format!("failed to create topic {name}: {reason}"))?;
    find(shard, name)
}

fn find(shard: &Shard, name: &str) -> Result<Arc<Topic>, String> {
    let topic = shard.catalog().topic(name).cloned();
    topic.ok_or_else(|| format!("topic {name} does not exist"))
}
