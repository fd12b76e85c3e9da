//! The subscribers whose next command in a partition waits until the time is known.
//!
//! Invariant: their other partitions, live messages and retained messages do not wait for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use daemon_mqtt_storage::base::limits::MQTT_TIME_POLL_INTERVAL;
use daemon_mqtt_storage::log::commands;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::routing::SubscriberId;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::StoredMessage;

use super::{Registration, router};

/// The MQTT topic of each such command.
pub(super) type Untimed = RefCell<BTreeMap<(SubscriberId, PartitionName), Arc<str>>>;

impl Registration {
    /// Waits until a command can be judged, or the subscriber has ended.
    pub(crate) async fn wait_for_time(
        &self,
        shard: &Shard,
        position: (PartitionName, i64),
        stored: &StoredMessage,
    ) {
        let (name, _) = position;
        let untimed = &self.router.untimed;
        untimed
            .borrow_mut()
            .insert((self.id, name), Arc::clone(&stored.message.topic));
        loop {
            task::sleep(MQTT_TIME_POLL_INTERVAL).await;
            if self.cursor(name).is_none() || !commands::awaits_time(shard, position, stored) {
                break;
            }
        }
        untimed.borrow_mut().remove(&(self.id, name));
    }

    /// Whether it is in [`Self::wait_for_time`] for this partition, or waits for its desired
    /// values. Either can last as long as an outage of the uplink.
    pub(crate) fn awaits_centre(&self, name: PartitionName) -> bool {
        self.router.untimed.borrow().contains_key(&(self.id, name))
            || self.router.withheld.borrow().contains(&name)
    }
}

/// The MQTT topic of one waiting command, for the verdict.
pub(crate) fn example(shard: &Shard) -> Option<String> {
    router(shard)
        .untimed
        .borrow()
        .values()
        .next()
        .map(Arc::to_string)
}
