//! Announces messages in flight again, to subscribers that arrive while the disk stalls.
//!
//! They would otherwise wait for the commit, and find these messages in the log.

use std::rc::Rc;
use std::sync::Arc;

use mqtt::filter_set::FilterSet;
use mqtt::live::Ticket;
use mqtt::message::Qos;
use mqtt::record::StoredMessage;
use node::shard::{Shard, ShardId};

use super::joining::filter_set;
use super::publisher::{self, Batch};
use super::{Announcement, LiveSubscriber, receive, state, subscriber};
use crate::base::{now_ms, refusals, stall};
use crate::log::fetch::for_each_record;
use crate::routing::flush_batches;

#[derive(Default)]
struct Replay {
    /// The batches that were examined.
    tickets: Vec<Arc<Ticket>>,
    /// With their times, the oldest first.
    messages: Vec<(i64, Arc<Announcement>)>,
    size_bytes: usize,
}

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
async fn collect(shard: &Rc<Shard>, filters: &Arc<FilterSet>, since_ms: i64) -> Option<Replay> {
    let mut all = Replay::default();
    let listener = shard.id();
    for target in 0..shard.shard_count() {
        let filters = Arc::clone(filters);
        let found = shard.call(target, move |there| {
            select(there, listener, &filters, since_ms)
        });
        let found = found.await;
        all.size_bytes += found.size_bytes;
        if all.size_bytes > stall::bytes_max(shard) {
            refusals::DISK_STALL
                .reached("a subscriber waits: too many of its messages are not stored");
            return None;
        }
        all.tickets.extend(found.tickets);
        all.messages = merge(all.messages, found.messages);
    }
    Some(all)
}

/// Merges by time, and keeps the order within each list even if the clock was set back.
fn merge<T>(first: Vec<(i64, T)>, second: Vec<(i64, T)>) -> Vec<(i64, T)> {
    let mut merged = Vec::with_capacity(first.len() + second.len());
    let mut second = second.into_iter().peekable();
    for entry in first {
        while let Some(earlier) = second.next_if(|(time_ms, _)| *time_ms < entry.0) {
            merged.push(earlier);
        }
        merged.push(entry);
    }
    merged.extend(second);
    merged
}

/// Examines the batches of this shard, the newest first, and stops at the limit of memory.
fn select(shard: &Rc<Shard>, listener: ShardId, filters: &FilterSet, since_ms: i64) -> Replay {
    flush_batches(shard);
    let mut replay = Replay::default();
    let mut publisher = state(shard).publisher.borrow_mut();
    for (id, batch) in publisher.batches.iter_mut().rev() {
        if replay.size_bytes > stall::bytes_max(shard) {
            break;
        }
        if !batch.matches(filters) {
            continue;
        }
        let Some(messages) = decode(batch) else {
            continue;
        };
        let ticket = Arc::clone(&batch.announce(*id, &[listener]).ticket);
        for (index, stored) in messages.into_iter().rev() {
            let message = &stored.message;
            let is_due = message.qos != Qos::AtMostOnce || stored.timestamp_ms >= since_ms;
            if is_due && filters.matches(&message.topic) {
                let timestamp_ms = stored.timestamp_ms;
                let again = publisher::announce_again(shard, (&ticket, index), stored);
                replay.size_bytes += again.size_bytes;
                replay.messages.push((timestamp_ms, Arc::new(again)));
            }
        }
        replay.tickets.push(ticket);
    }
    replay.messages.reverse();
    replay
}

/// The messages of a batch with their indexes; `None` if its records are not kept.
fn decode(batch: &Batch) -> Option<Vec<(u32, StoredMessage)>> {
    let mut messages = Vec::new();
    let mut indexes = 0..;
    for_each_record(vec![batch.records()?], 0, |record| {
        messages.extend(indexes.next().zip(StoredMessage::read(record)));
    });
    Some(messages)
}
