//! Appends the messages that no connection waits for: wills, bridged messages and deletions.

use std::rc::Rc;

use bytes::Bytes;
use cluster::forward::Sequence;
use daemon_mqtt_storage::base::partitions::PartitionRef;
use daemon_mqtt_storage::log::forward;
use daemon_mqtt_storage::log::rules::Appending;
use daemon_node::append::{append_request, own_request, verdict};
use daemon_node::peers::Order;
use daemon_node::shard::Shard;
use daemon_node_base::append::{AppendRequest, AppendResult, Author};
use daemon_runtime::promise::{Promise, promise};
use daemon_runtime::task;
use storage_journal::flush::Urgency;

use crate::routing::live::{checked, publisher};

/// A finished batch of messages.
pub struct DirectBatch {
    /// Its partition, on whichever node that is led.
    pub place: PartitionRef,
    /// A transform on ingest does not see the batches of [`Author::Broker`].
    pub author: Author,
    /// Keeps it from overtaking a batch that has failed.
    pub sequence: Sequence,
    /// The records.
    pub bytes: Bytes,
    /// How long it may wait for others on flash.
    pub urgency: Urgency,
    /// Those of its messages that are to be retained.
    pub retained: Vec<mqtt::retained::Ticket>,
}

impl DirectBatch {
    /// Announces and appends the batch at the call.
    pub fn append(self, shard: &Rc<Shard>) -> Promise<AppendResult> {
        let Self {
            place,
            author,
            sequence,
            bytes,
            urgency,
            retained,
        } = self;
        let appending = Appending::new(shard);
        let live_id = publisher::announce_batch(shard, place, author, &bytes, &retained);
        let (fulfil, appended) = promise();
        let own = Rc::clone(shard);
        let finish = move |result: AppendResult| {
            drop(appending);
            if let Some(live_id) = live_id {
                publisher::close(&own, live_id, &result, Vec::new());
            }
            fulfil.fulfil(result);
        };
        let PartitionRef::Local(place) = place else {
            let on_accepted = live_id.and_then(|id| checked::on_accepted(shard, id));
            let writer = (author, Order::Sequence(sequence), on_accepted);
            forward::append(shard, place, writer, bytes, urgency, finish);
            return appended;
        };
        let request = AppendRequest {
            urgency,
            sequence: Some(sequence.clone()),
            ..own_request(shard, author, bytes)
        };
        if let Some(id) = live_id.filter(|id| publisher::of(shard).is_awaited(*id)) {
            let result = checked::append(shard, place, id, request);
            task::spawn(async move { finish(result.await) });
        } else {
            append_request(shard, place, request, move |result| {
                sequence.handle_verdict(verdict(&result));
                finish(result);
            });
        }
        appended
    }
}
