//! The content of a message that a transform or a schema has to accept.
//!
//! The partition's leader reports each such batch in the form in which it appends it.

use std::sync::Arc;

use mqtt_mapping::record::StoredMessage;

use super::content::{announce_again, fingerprint, is_deliverable};
use super::{Batch, BatchId, Check, Outcome, Publisher, Shards};
use crate::limits::{LIVE_ORDER_WAIT_MS, WAITING_PUBLISHES_MAX};

impl<M: From<StoredMessage>> Publisher<M> {
    /// Whether the leader is to report a batch.
    pub fn is_awaited(&self, id: BatchId) -> bool {
        let batch = self.batches.get(&id);
        batch.is_some_and(|batch| batch.check == Check::Awaited)
    }

    /// The leader has reported a batch. Returns it if that was awaited.
    pub fn handle_passed(&mut self, id: BatchId) -> Option<&Batch<M>> {
        let batch = self.batches.get_mut(&id);
        let batch = batch.filter(|batch| batch.check == Check::Awaited)?;
        batch.check = Check::Passed;
        Some(batch)
    }

    /// A batch has passed with its topic, or with no message. Returns the shards that know of it.
    pub fn handle_accepted(
        &mut self,
        id: BatchId,
        stored: Option<StoredMessage>,
        payload_bytes_max: usize,
    ) -> Option<Shards> {
        let announced = self.batches.get_mut(&id)?.announced.as_mut()?;
        match (stored, announced.unaccepted.take()) {
            // Only a publish rule can make a message of this record, from the log.
            (None, _) => announced.ticket.resolve(Outcome::Absent),
            (Some(stored), Some(message)) if is_deliverable(&stored, payload_bytes_max) => {
                announced.set_content(&message, stored, self.options.is_clustered);
            }
            (Some(_), _) => {}
        }
        Some(announced.shards.clone())
    }

    /// A batch has passed with another topic, whose targets the caller has found. Announces its
    /// message again, to the subscribers of the old and the new topic.
    pub fn handle_renamed(
        &mut self,
        now_ms: u64,
        id: BatchId,
        stored: StoredMessage,
        payload_bytes_max: usize,
    ) {
        let is_in_order = !self.may_overtake(now_ms, id);
        let Some(batch) = self.batches.get_mut(&id) else {
            return;
        };
        let original_topic = batch.topics().next().map(Arc::from);
        batch.add_topic(&stored.message.topic);
        let announced = batch.announce(id, &self.targets);
        if self.options.is_clustered && is_in_order && is_deliverable(&stored, payload_bytes_max) {
            announced.fingerprints.push(fingerprint(&stored));
        }
        let mut message = announce_again((&announced.ticket, 0), stored, payload_bytes_max);
        message.original_topic = original_topic;
        if let Some(first) = announced.unaccepted.take() {
            message.publisher = Arc::clone(&first.publisher);
            message.is_retried = first.is_retried;
        }
        if !is_in_order {
            message.content.take();
        }
        announced.shards.as_slice().clone_into(&mut self.targets);
        self.queue(&Arc::new(message));
    }

    /// Whether the report of an earlier batch is missing, which happens only between nodes. If that
    /// batch was renamed too, nothing keeps its place.
    fn may_overtake(&self, now_ms: u64, id: BatchId) -> bool {
        if !self.options.is_clustered {
            return false;
        }
        let name = self.batches.get(&id).map(|batch| batch.name);
        let mut earlier = self.batches.range(..id).rev().take(WAITING_PUBLISHES_MAX);
        earlier.any(|(_, batch)| Some(batch.name) == name && batch.check == Check::Awaited)
            || self
                .unreported_ms
                .is_some_and(|at_ms| now_ms < at_ms + LIVE_ORDER_WAIT_MS)
    }
}
