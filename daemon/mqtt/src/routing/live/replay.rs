//! Announces messages in flight again, to subscribers that arrive while the disk stalls.
//!
//! They would otherwise wait for the commit, and find these messages in the log.

use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::{now_ms, refusals, stall};
use daemon_mqtt_storage::log::messages::Deliverable;
use daemon_node::shard::Shard;
use mqtt::live::{Replay, ReplayRequest};
use mqtt_wire::filter_set::FilterSet;

use super::joining::filter_set;
use super::{Announcement, LiveSubscriber, payload_bytes_max, publisher, receive, subscriber};
use crate::routing::flush_batches;

/// Offers a subscriber that catches up its messages in flight. False if it has to wait for them.
pub(super) async fn offer_missed(
    shard: &Rc<Shard>,
    live: &LiveSubscriber,
    filters: &[Arc<str>],
) -> bool {
    let since_ms = live.connected_at_ms.get();
    let replay = collect(shard, &filter_set(filters), since_ms).await;
    let Some((replay, receiver)) = replay.zip(live.receiver()) else {
        return false;
    };
    // Once commits resume, a read can be faster than the outcome of its batch.
    if !stall::is_stalled(shard) {
        return false;
    }
    receive(shard);
    let mut messages = Vec::new();
    for (timestamp_ms, message) in replay.messages {
        let is_due = timestamp_ms >= since_ms || receiver.queues_while_offline(&message.topic);
        if is_due && super::checked::is_in_reach(shard, &*receiver, &message) {
            messages.push(message);
        }
    }
    let interest = |message: &Announcement| receiver.interest(message);
    live.queue
        .borrow_mut()
        .handle_missed(now_ms(shard), &replay.tickets, &messages, interest);
    subscriber::serve(shard, &receiver);
    true
}

/// The messages in flight for these filters, but QoS 0 only from this time on.
async fn collect(
    shard: &Rc<Shard>,
    filters: &Arc<FilterSet>,
    since_ms: i64,
) -> Option<Replay<Deliverable>> {
    let mut all = Replay::default();
    for target in 0..shard.shard_count() {
        let request = ReplayRequest {
            listener: shard.id(),
            filters: Arc::clone(filters),
            since_ms,
        };
        let found = shard.call(target, move |there| {
            flush_batches(there);
            publisher::of(there).replay(&request, stall::bytes_max(there), payload_bytes_max(there))
        });
        all.merge(found.await);
        if all.size_bytes > stall::bytes_max(shard) {
            refusals::DISK_STALL
                .reached("a subscriber waits: too many of its messages are not stored");
            return None;
        }
    }
    Some(all)
}
