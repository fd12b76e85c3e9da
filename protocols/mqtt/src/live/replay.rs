//! Selects the messages in flight for a subscriber that arrives while the disk stalls.

use std::sync::Arc;

use mqtt_mapping::record::StoredMessage;
use mqtt_wire::filter_set::FilterSet;
use mqtt_wire::message::Qos;

use super::content::{announce_again, decode};
use super::{Publisher, ShardId, SharedAnnouncement, Ticket};

/// What a subscriber asks each publisher for.
pub struct ReplayRequest {
    /// Its shard.
    pub listener: ShardId,
    /// Its filters.
    pub filters: Arc<FilterSet>,
    /// It gets no QoS 0 message from before this time.
    pub since_ms: i64,
}

/// Messages in flight that are announced again.
pub struct Replay<M> {
    /// The batches that were examined.
    pub tickets: Vec<Arc<Ticket>>,
    /// With their times, the oldest first.
    pub messages: Vec<(i64, SharedAnnouncement<M>)>,
    /// The memory of these messages.
    pub size_bytes: usize,
}

impl<M> Default for Replay<M> {
    fn default() -> Self {
        Self {
            tickets: Vec::new(),
            messages: Vec::new(),
            size_bytes: 0,
        }
    }
}

impl<M> Replay<M> {
    /// Adds the part of another shard.
    pub fn merge(&mut self, other: Self) {
        self.size_bytes += other.size_bytes;
        self.tickets.extend(other.tickets);
        self.messages = merge(std::mem::take(&mut self.messages), other.messages);
    }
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

impl<M: From<StoredMessage>> Publisher<M> {
    /// Examines the batches whose records are kept, the newest first, and stops above `bytes_max`.
    pub fn replay(
        &mut self,
        request: &ReplayRequest,
        bytes_max: usize,
        payload_bytes_max: usize,
    ) -> Replay<M> {
        let mut replay = Replay::default();
        for (id, batch) in self.batches.iter_mut().rev() {
            if replay.size_bytes > bytes_max {
                break;
            }
            if !batch.matches(&request.filters) {
                continue;
            }
            let Some(records) = batch.records() else {
                continue;
            };
            let ticket = Arc::clone(&batch.announce(*id, &[request.listener]).ticket);
            for (index, stored) in decode(&records).into_iter().rev() {
                let message = &stored.message;
                let is_due =
                    message.qos != Qos::AtMostOnce || stored.timestamp_ms >= request.since_ms;
                if is_due && request.filters.matches(&message.topic) {
                    let timestamp_ms = stored.timestamp_ms;
                    let again = announce_again((&ticket, index), stored, payload_bytes_max);
                    replay.size_bytes += again.size_bytes;
                    replay.messages.push((timestamp_ms, Arc::new(again)));
                }
            }
            replay.tickets.push(ticket);
        }
        replay.messages.reverse();
        replay
    }
}
