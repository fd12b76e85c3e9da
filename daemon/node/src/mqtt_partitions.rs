//! How many partitions of a topic take MQTT messages.
//!
//! Subscribers read partitions independently, so a key that moved to an added partition would
//! overtake its older messages. The catalog therefore keeps the count from before the first
//! addition.
//!
//! Layout            docs/formats/mqtt-sessions.md

use kafka_lite::catalog::{CatalogSnapshot, Command, Planner, Topic};
use tracing::{info, warn};

use crate::shard::Shard;

/// The catalog's entries: the key is a topic's name, the value its id and a big-endian count.
const SPACE: &str = "mqtt.partitions";

/// The number of partitions, from the first on, over which MQTT messages are spread.
pub fn count(shard: &Shard, catalog: &CatalogSnapshot, topic: &Topic) -> i32 {
    let all = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    if all == 1 || shard.config().mqtt_uses_added_partitions {
        return all;
    }
    stored(catalog, topic).map_or(all, |count| count.min(all))
}

fn stored(catalog: &CatalogSnapshot, topic: &Topic) -> Option<i32> {
    let value = catalog.entry(SPACE, &topic.name)?;
    let count = value.strip_prefix(&topic.topic_id)?.try_into().ok()?;
    Some(i32::from_be_bytes(count))
}

/// Whether [`keep_count`] has to precede an addition of partitions to this topic.
pub fn is_affected(shard: &Shard, topic: &str) -> bool {
    let settings = shard.settings();
    settings.mqtt_rules.may_make(topic) && !settings.mqtt_uses_added_partitions
}

/// The command that stores a topic's present count, unless an earlier one is stored.
pub fn keep_count(
    planner: &mut Planner<'_>,
    catalog: &CatalogSnapshot,
    name: &str,
) -> Option<Command> {
    let topic = catalog.topic(name)?;
    if stored(catalog, topic).is_some() {
        return None;
    }
    let count = i32::try_from(topic.partitions.len()).ok()?;
    let value = [&topic.topic_id[..], &count.to_be_bytes()].concat();
    match planner.set_entry(SPACE, name, Some(value)) {
        Ok(command) => {
            info!(
                topic = name,
                partitions = count,
                "MQTT messages stay in the topic's original partitions, which keeps their order; \
                 see mqtt.use.added.partitions"
            );
            Some(command)
        }
        Err(fault) => {
            let cause = fault.message;
            warn!(
                topic = name,
                cause, "added partitions may reorder MQTT messages"
            );
            None
        }
    }
}
