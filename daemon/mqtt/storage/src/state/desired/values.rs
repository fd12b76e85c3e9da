//! Reads the messages of desired values: from the cache, or else in one pass over the log.
//!
//! Retained messages that are not in their index take the same way.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_node::shard::Shard;
use kafka_lite::order::StableSort as _;
use mqtt::retained::{DesiredPage, DesiredValue, PassRead};

use super::index::{DesiredIndex, INDEX_SHARD};
use crate::base::limits::MQTT_RETAINED_PER_STEP;
use crate::base::partitions::locate;
use crate::base::refusals;
use crate::log::fetch::Unreadable;
use crate::log::messages::{self, Deliverable};
use crate::state::{StoredState, retained};

/// An MQTT topic and its last record.
pub(crate) type TopicValue = (Arc<str>, DesiredValue);

/// The values that a subscriber will want next.
pub(crate) struct Following {
    pub(crate) source: Source,
    pub(crate) filter: Arc<str>,
    pub(crate) from: Arc<str>,
}

/// The index that has them.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Desired,
    Retained,
}

/// The messages of values that are in the order of their topics. If compaction has just removed a
/// record, the subscriber gets its successor from the log.
pub(crate) async fn read(
    shard: &Rc<Shard>,
    wanted: Vec<TopicValue>,
    following: Option<Following>,
) -> Vec<Arc<Deliverable>> {
    if wanted.is_empty() {
        return Vec::new();
    }
    let found = shard.call_async(INDEX_SHARD, move |there| async move {
        let index = &StoredState::of(&there).desired;
        Box::pin(index.read_values(&there, wanted, following)).await
    });
    found.await.into_values().collect()
}

impl DesiredIndex {
    async fn read_values(
        &self,
        shard: &Rc<Shard>,
        wanted: Vec<TopicValue>,
        following: Option<Following>,
    ) -> BTreeMap<Arc<str>, Arc<Deliverable>> {
        let is_cached = |(topic, value): &TopicValue| self.cache.borrow().contains(topic, *value);
        // A device that wants a few values does not wait for a pass over the whole table.
        let _turn = match following.is_none() || wanted.iter().all(is_cached) {
            true => None,
            false => Some(self.pass_turn.reserve(1).await),
        };
        let mut found = BTreeMap::new();
        let mut missing = Vec::new();
        for (topic, value) in wanted {
            match self.cache.borrow_mut().get(&topic, value) {
                Some(message) => drop(found.insert(topic, message)),
                None => missing.push((topic, value)),
            }
        }
        let Some(((first, _), (last, _))) = missing.first().cloned().zip(missing.last().cloned())
        else {
            return found;
        };
        // The pool says how far the cache may grow.
        self.settle(shard);
        if let Some(following) = following {
            missing.extend(self.values_ahead(shard, following).await);
        }
        missing.stable_sort_by_key(|(_, value)| (value.partition, value.offset));
        let mut take = |(topic, value): &TopicValue, message: &Arc<Deliverable>| {
            let mut cache = self.cache.borrow_mut();
            // The message's copy of the name, so that the cache holds only one.
            cache.insert(&first, &message.stored.message.topic, *value, message);
            if *topic <= last {
                found.insert(Arc::clone(topic), Arc::clone(message));
            }
        };
        for values in missing.chunk_by(|(_, left), (_, right)| left.partition == right.partition) {
            if read_in_partition(shard, values, &mut take).await.is_err()
                && let Some((topic, _)) = values.iter().find(|(topic, _)| *topic <= last)
            {
                refusals::RETAINED_UNSERVED
                    .reached(format_args!("topic {topic:?}: failed to read it"));
            }
        }
        self.settle(shard);
        found
    }

    /// The following values that a pass reads too.
    async fn values_ahead(&self, shard: &Rc<Shard>, following: Following) -> Vec<TopicValue> {
        let mut left_bytes = self.cache.borrow_mut().begin_pass();
        let mut ahead = Vec::new();
        let mut next = Some(Arc::clone(&following.from));
        while let Some(from) = next {
            shard.yield_if_due().await;
            let page = self.step_ahead(shard, &following, from).await;
            let values = page.values.into_iter();
            for (topic, value) in values.filter(|(_, value)| !value.is_cleared()) {
                if value.cached_bytes() > left_bytes {
                    return ahead;
                }
                left_bytes -= value.cached_bytes();
                if !self.cache.borrow().contains(&topic, value) {
                    ahead.push((topic, value));
                }
            }
            next = page.next;
        }
        ahead
    }

    async fn step_ahead(
        &self,
        shard: &Rc<Shard>,
        following: &Following,
        from: Arc<str>,
    ) -> DesiredPage {
        let filter = &following.filter;
        match following.source {
            Source::Desired => {
                let core = self.core.borrow();
                core.page(filter, &from, MQTT_RETAINED_PER_STEP, usize::MAX)
            }
            Source::Retained => retained::uncached(shard, Arc::clone(filter), from).await,
        }
    }
}

/// Passes the messages of values to `take`. They are of one partition, with rising offsets.
async fn read_in_partition(
    shard: &Rc<Shard>,
    mut values: &[TopicValue],
    take: &mut dyn FnMut(&TopicValue, &Arc<Deliverable>),
) -> Result<(), Unreadable> {
    let offsets: Arc<[i64]> = values.iter().map(|(_, value)| value.offset).collect();
    let mut next_read = offsets.first().copied().map(PassRead::Single);
    while let Some(((_, first), next)) = values.first().zip(next_read) {
        shard.yield_if_due().await;
        let name = first.partition;
        let topic = shard.catalog().topic_by_id(&name.topic_id).cloned();
        let Some(place) = topic.and_then(|topic| locate(shard, &topic, name.partition)) else {
            // The topic was deleted, and its values with it.
            return Ok(());
        };
        let read = messages::read_selected(shard, place, &offsets, next).await?;
        // A read that begins at a value settles it, even if its record is gone.
        let end = read.end.max(read.start + 1);
        let count = values.partition_point(|(_, value)| value.offset < end);
        let (covered, later) = values.split_at(count);
        for wanted @ (topic, value) in covered {
            if let [(_, message)] = read.range(value.offset..value.offset + 1)
                && message.stored.message.topic == *topic
            {
                take(wanted, message);
            }
        }
        values = later;
        let wanted = offsets.get(offsets.len() - values.len()..);
        let wanted = wanted.unwrap_or_default();
        next_read = PassRead::after(read.start..read.end, read.log_bytes, wanted);
    }
    Ok(())
}
