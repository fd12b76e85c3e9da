//! Gives the rule for the times of devices what it needs to know of the clock and of the topic.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use daemon_node::shard::Shard;
use kafka_lite::catalog::TopicId;
use kafka_lite::wall_clock::UNCONFIRMED_LAG_MAX_MS;
use mqtt_mapping::mapping::{Target, TimeBounds};

use crate::log::LogState;

/// What a shard has looked up, so that a message takes no mutex and resolves no topic config.
#[derive(Default)]
pub struct KnownBounds {
    /// A generation of the node's clock, and the clock's error then if that is confirmed.
    shift_ms: Cell<Option<(u64, Option<i64>)>>,
    /// How far before and after the clock each topic takes timestamps.
    topics: RefCell<BTreeMap<TopicId, (i64, i64)>>,
}

impl KnownBounds {
    /// The configs of a topic may have changed.
    pub fn handle_catalog_changed(&self) {
        self.topics.take();
    }

    fn confirmed_shift_ms(&self, shard: &Shard) -> Option<i64> {
        let generation = shard.clock_generation();
        if let Some((known, shift_ms)) = self.shift_ms.get()
            && known == generation
        {
            return shift_ms;
        }
        let status = shard.clock_status();
        let shift_ms = status.is_confirmed.then_some(status.shift_ms);
        self.shift_ms.set(Some((generation, shift_ms)));
        shift_ms
    }

    fn of_topic(&self, shard: &Shard, topic_id: TopicId) -> (i64, i64) {
        *self.topics.borrow_mut().entry(topic_id).or_insert_with(|| {
            let catalog = shard.catalog();
            let Some(topic) = catalog.topic_by_id(&topic_id) else {
                return (i64::MAX, i64::MAX);
            };
            let config = catalog.topic_config(topic, shard.node_id(), shard.static_configs());
            let after_max_ms = match config.is_timestamp_after_max_set {
                true => config.message_timestamp_after_max_ms,
                false => UNCONFIRMED_LAG_MAX_MS,
            };
            (config.message_timestamp_before_max_ms, after_max_ms)
        })
    }
}

/// Applies [`TimeBounds::check`] to a device's time. `now_ms` gives the shard's wall clock.
#[inline]
pub fn check(shard: &Shard, topic_id: TopicId, target: &mut Target, now_ms: impl FnOnce() -> i64) {
    if target.time.found_ms().is_some() {
        target.time = bounds(shard, topic_id, now_ms()).check(target.time);
    }
}

fn bounds(shard: &Shard, topic_id: TopicId, now_ms: i64) -> TimeBounds {
    let known = &LogState::of(shard).time_bounds;
    let (before_max_ms, after_max_ms) = known.of_topic(shard, topic_id);
    let shift_ms = known.confirmed_shift_ms(shard);
    TimeBounds {
        now_ms,
        confirmed_now_ms: shift_ms.map(|shift_ms| now_ms.saturating_add(shift_ms)),
        before_max_ms,
        after_max_ms,
    }
}
