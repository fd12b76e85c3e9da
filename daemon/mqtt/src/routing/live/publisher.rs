//! Gives the batches of a shard to [`mqtt::live::Publisher`], which has the rules and invariants.
//!
//! This file supplies the settings and the subscribers' filters, and wakes the other shards.

use std::cell::RefMut;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use daemon_mqtt_storage::base::partitions::{PartitionRef, name_of};
use daemon_mqtt_storage::base::{live_setting, notices, now_ms, stall};
use daemon_mqtt_storage::log::fetch::for_each_record;
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_mqtt_storage::log::topics;
use daemon_mqtt_storage::state::retained;
use daemon_mqtt_storage::state::retained::Retaining;
use daemon_node::ingest::{DISCARDED_OFFSET, judges_records};
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_node_base::append::{AppendResult, Author};
use kafka_lite::record_batch::BatchHeader;
use mqtt::live::{Appended, Batch, BatchId, Candidate, Check, Conditions, Shards, Ticket};
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::{RecordParts, StoredMessage};
use mqtt_wire::filter_set::FilterSet;
use mqtt_wire::message::Qos;

use super::{Inbox, Publisher, checked, is_wanted, payload_bytes_max, receive, state};
use crate::routing::{RoutingState, flush_batches, request_flush};

/// Stands for the partition of a message whose topic is missing.
pub(crate) const NO_PARTITION: PartitionRef = PartitionRef::Named(PartitionName {
    topic_id: [0; 16],
    partition: 0,
});

/// The batches of this shard.
pub(crate) fn of(shard: &Shard) -> RefMut<'_, Publisher> {
    state(shard).publisher.borrow_mut()
}

/// Begins a batch. `is_checked` if a transform or a schema has to accept it.
pub(crate) fn open(shard: &Rc<Shard>, place: PartitionRef, is_checked: bool) -> BatchId {
    notices::follow(shard);
    let mut publisher = of(shard);
    if publisher.batches().is_empty() {
        stall::handle_writing(shard);
    }
    publisher.open(name_of(place), is_checked, notices::followed())
}

/// A batch is complete. Keeps its records for a stalled or full disk.
pub(crate) fn handle_encoded(shard: &Shard, id: BatchId, bytes: &Bytes) {
    let mut publisher = of(shard);
    if publisher.needs_records(id, stall::is_stalled(shard)) && stall::is_watched(shard) {
        publisher.keep_records(id, bytes);
    }
}

/// Adds a client's message, with which the batch has `batch_bytes`.
pub(crate) fn add(shard: &Shard, id: BatchId, record: &RecordParts<'_>, batch_bytes: usize) {
    let candidate = Candidate {
        record,
        batch_bytes,
        is_retried: record.message.qos != Qos::AtMostOnce,
    };
    add_candidate(shard, id, &candidate);
}

fn add_candidate(shard: &Shard, id: BatchId, candidate: &Candidate<'_>) {
    let mut publisher = of(shard);
    if publisher.needs_targets(candidate.record) {
        find_targets(shard, &mut publisher, candidate.record.message.topic);
    }
    let Some(batch) = publisher.add(id, candidate) else {
        return;
    };
    let conditions = Conditions {
        is_enabled: batch.check == Check::Unobserved && live_setting::is_enabled(shard),
        is_disk_full: stall::is_disk_full(shard),
        payload_bytes_max: payload_bytes_max(shard),
        batch_bytes_max: bytes_max(shard, batch),
    };
    publisher.announce(id, candidate, conditions);
}

/// Finds the shards that want the messages of a topic.
pub(super) fn find_targets(shard: &Shard, publisher: &mut Publisher, topic: &str) {
    publisher.reset_targets(state(shard).inbox.shared.has_listeners() && is_wanted(shard, topic));
    let router = &RoutingState::of(shard).router;
    router.visit_other_shards(topic, &mut |other| publisher.add_target(other));
}

/// The size above which the topic of a batch refuses it.
fn bytes_max(shard: &Shard, batch: &Batch<Deliverable>) -> usize {
    let look_up = || topics::accepted_bytes_max(shard, batch.name.topic_id);
    *batch.bytes_max.get_or_init(look_up)
}

/// The message that was added last is to be retained. With live delivery that takes effect now, or
/// when the message has passed its transform and schema.
pub(crate) fn add_retained(
    shard: &Rc<Shard>,
    id: BatchId,
    ticket: mqtt::retained::Ticket,
    batch_bytes: usize,
) {
    let mut publisher = of(shard);
    let Some(batch) = publisher.batch_mut(id) else {
        return;
    };
    let is_live = live_setting::is_enabled(shard) && batch_bytes <= bytes_max(shard, batch);
    retained::accept(shard, ticket, batch.add_retained(ticket, is_live));
}

/// Lets a QoS 0 message take effect that will not be appended.
pub(crate) fn add_unstored(
    shard: &Rc<Shard>,
    place: PartitionRef,
    record: &RecordParts<'_>,
    retaining: Option<Retaining>,
) {
    notices::follow(shard);
    if !of(shard).has_listeners() && retaining.is_none() {
        return;
    }
    if judges_records(shard, place.topic_id()) {
        return checked::dry_run(shard, place, record, retaining);
    }
    let id = open(shard, place, false);
    add(shard, id, record, record.message.payload.len());
    if let Some(retaining) = retaining {
        add_retained(shard, id, retaining.ticket(), record.message.payload.len());
    }
    close_unstored(shard, id);
    request_flush(shard);
}

/// Ends a batch that was not meant for the log.
pub(super) fn close_unstored(shard: &Rc<Shard>, id: BatchId) {
    let mut publisher = of(shard);
    if let Some(shards) = publisher.close_unstored(id) {
        wake(shard, &publisher, shards);
    }
}

/// Announces a finished batch of a bridge or a will. `None` if subscribers only find it in the log.
pub(crate) fn announce_batch(
    shard: &Rc<Shard>,
    place: PartitionRef,
    author: Author,
    bytes: &Bytes,
    retained: &[mqtt::retained::Ticket],
) -> Option<BatchId> {
    let count = BatchHeader::decode(bytes).ok()?.records_count;
    let is_checked = author != Author::Broker && judges_records(shard, place.topic_id());
    if is_checked && count > 1 {
        return None;
    }
    // Closes the open batches, whose announcements are released with these.
    flush_batches(shard);
    let id = open(shard, place, is_checked);
    for_each_record(vec![bytes.clone()], 0, |record| {
        let Some(stored) = StoredMessage::read(record) else {
            debug_assert_eq!(count, 1, "only a transformed will can lack its topic");
            return;
        };
        let candidate = Candidate {
            record: &RecordParts {
                message: stored.message.view(),
                client_id: stored.client_id.as_deref().unwrap_or_default(),
                target: None,
                is_tombstone: false,
                delivery: None,
                timestamp_ms: stored.timestamp_ms,
            },
            batch_bytes: bytes.len(),
            is_retried: true,
        };
        add_candidate(shard, id, &candidate);
    });
    for ticket in retained {
        add_retained(shard, id, *ticket, bytes.len());
    }
    handle_encoded(shard, id, bytes);
    release(shard);
    Some(id)
}

/// Passes the announcements of all batches to their shards. Returns whether this one is among them.
pub(crate) fn release(shard: &Rc<Shard>) -> bool {
    let (has_own, sleeping) = of(shard).release(&state(shard).inbox.shared);
    for target in sleeping {
        shard.send(target, receive);
    }
    if has_own {
        receive(shard);
    }
    has_own
}

/// A batch has its result. The messages with the ascending indexes `withdrawn` were not in it.
pub(crate) fn close(shard: &Rc<Shard>, id: BatchId, result: &AppendResult, withdrawn: Vec<u32>) {
    notices::follow(shard);
    let result = match result {
        Ok(appended) if appended.base_offset == DISCARDED_OFFSET => Appended::Discarded,
        Ok(appended) => Appended::At(appended.base_offset),
        Err(fault) => Appended::Failed {
            is_temporary: fault.is_temporary(),
            is_unknown: fault.is_unknown,
        },
    };
    let mut publisher = of(shard);
    // Other batches do not need the time, and so do not read the clock.
    let is_awaited = publisher.is_awaited(id);
    let now_ms = if is_awaited { now_ms(shard) } else { 0 };
    if let Some(shards) = publisher.close(now_ms, id, result, withdrawn) {
        wake(shard, &publisher, shards);
    }
}

/// Wakes the subscribers that wait for a batch, on the shards that know of it.
pub(super) fn wake(shard: &Rc<Shard>, publisher: &Publisher, shards: Shards) {
    for target in publisher.waiting_shards(shards) {
        shard.send(target, |there| state(there).resolved.notify());
    }
}

/// A shard takes announcements. Releases the present ones, and returns the batches in flight that
/// have a message for these filters.
pub(super) fn handle_listener(
    shard: &Rc<Shard>,
    (listener, inbox): (ShardId, Arc<Inbox>),
    filters: &FilterSet,
) -> Vec<Arc<Ticket>> {
    of(shard).add_inbox(listener, &inbox, true);
    flush_batches(shard);
    of(shard).announce_matching(listener, filters)
}
