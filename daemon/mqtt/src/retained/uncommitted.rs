//! The retained messages that a stalled disk keeps from the index, for a new subscription.
//!
//! They take the place of the stored ones, so the subscriber starts with the present state.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use mqtt::filter::matches;
use mqtt::filter_set::FilterSet;
use mqtt::record::{Provenance, StoredMessage};
use mqtt::retained::Snapshot;
use node::shard::Shard;
use runtime::memory_budget::Reservation;

use super::{LoadedPage, index, place, snapshot};
use crate::live::joining::filter_set;
use crate::live::stall::{self, Purpose};
use crate::live::{LiveSubscriber, replay};
use crate::messages::Deliverable;

/// Those of one subscriber, by topic. An empty payload clears its topic.
#[derive(Default)]
pub(crate) struct Uncommitted(RefCell<BTreeMap<Arc<str>, Held>>);

type Held = (Arc<Deliverable>, Reservation);

impl Uncommitted {
    /// As [`snapshot`]. If the disk stalls, it collects the publishes in progress instead of
    /// waiting for them.
    pub(crate) async fn snapshot(
        &self,
        shard: &Rc<Shard>,
        live: &LiveSubscriber,
        filters: Vec<Arc<str>>,
    ) -> Option<(Snapshot, Vec<bool>)> {
        let owner = place(shard)?.shard;
        if !stall::is_stalled(shard)
            && let Some(taken) =
                stall::unless_stalled(shard, snapshot(shard, filters.clone())).await
        {
            return taken;
        }
        // In the order in which a message passes them, so that none is missed.
        let wanted = filter_set(&filters);
        if let Some(in_flight) = Box::pin(replay::retained(shard, &wanted)).await {
            let (taken, mut messages) = shard
                .call(owner, move |there| unindexed(there, &wanted))
                .await;
            for message in in_flight {
                match message.content.get() {
                    Some(content) => messages.push(content.stored.clone()),
                    // It follows the stored value, after its commit.
                    None => live.handle_returned(shard, &[message]),
                }
            }
            if self.insert_all(shard, messages).is_some() {
                return Some((taken, vec![true; filters.len()]));
            }
        }
        Box::pin(snapshot(shard, filters)).await
    }

    /// `None`, and no change, if there is no memory for them.
    fn insert_all(&self, shard: &Shard, messages: Vec<StoredMessage>) -> Option<()> {
        let mut reserved = Vec::new();
        for stored in messages {
            let memory = stall::try_reserve(shard, Purpose::Transit, stored.size_bytes())?;
            let topic = Arc::clone(&stored.message.topic);
            reserved.push((
                topic,
                (Arc::new(Deliverable { stored, tail: None }), memory),
            ));
        }
        self.0.borrow_mut().extend(reserved);
        Some(())
    }

    /// Corrects a page of the index that begins at the topic `from`.
    pub(crate) fn apply(&self, filter: &str, from: &str, page: &mut LoadedPage) {
        let all = self.0.borrow();
        for (topic, (message, _)) in all.range::<str, _>((Bound::Included(from), Bound::Unbounded))
        {
            if page.next.as_ref().is_some_and(|next| topic >= next) {
                break;
            }
            let position = page
                .messages
                .partition_point(|it| it.stored.message.topic < *topic);
            if page
                .messages
                .get(position)
                .is_some_and(|it| it.stored.message.topic == *topic)
            {
                page.messages.remove(position);
            }
            if !message.stored.message.payload.is_empty() && matches(filter, topic) {
                page.messages.insert(position, Arc::clone(message));
            }
        }
    }

    pub(crate) fn clear(&self) {
        self.0.take();
    }
}

/// On the shard of the index: its snapshot, and the messages that only wait for their second write.
fn unindexed(shard: &Shard, filters: &FilterSet) -> (Snapshot, Vec<StoredMessage>) {
    let mut core = index(shard).core();
    let mut messages = Vec::new();
    for packed in core
        .unindexed()
        .filter(|it| filters.matches(it.view().topic))
    {
        messages.push(StoredMessage {
            message: packed.view().to_message(),
            client_id: packed.client_id().map(Arc::from),
            timestamp_ms: packed.retained_record().timestamp_ms,
            provenance: Provenance::Local,
        });
    }
    (core.snapshot(), messages)
}
