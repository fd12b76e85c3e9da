//! Forwards the last connection events before a stop, so that the centre lists nobody as online.

use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use storage_segments::disk::Clock as _;

use crate::base::limits::{MIRROR_HOME_EVENTS_WAIT, MIRROR_LAST_EVENTS_PAUSE};
use crate::base::source_key;
use crate::forward::Forwarders;
use crate::forward::runner::Runner;

/// Returns when each mirror of this shard that reaches its centre has sent the committed events, or
/// has been stopped.
pub async fn forward_last_events(shard: &Rc<Shard>) {
    let Some(topic) = shard.settings().mqtt_events_topic.clone() else {
        return;
    };
    let runners = Forwarders::of(shard).runners.borrow().clone();
    // If the whole cluster stops, the MQTT home needs the other nodes for its last events.
    let is_home = shard
        .call(0, |first| first.events_run.get().is_some())
        .await;
    let awaits_home = shard.is_clustered() && !is_home && !runners.is_empty();
    let earliest_end = awaits_home.then(|| shard.clock().now() + MIRROR_HOME_EVENTS_WAIT);
    loop {
        let busy_count = runners
            .iter()
            .filter(|runner| hasten(runner, &topic))
            .count();
        if busy_count == 0 && earliest_end.is_none_or(|end| shard.clock().now() >= end) {
            return;
        }
        task::sleep(MIRROR_LAST_EVENTS_PAUSE).await;
    }
}

/// See [`mirror::Mirror::hasten`].
fn hasten(runner: &Rc<Runner>, topic: &str) -> bool {
    let mut is_busy = false;
    for partition in runner.sources.partitions() {
        if **partition.topic() == *topic {
            let (source, end_offset) = (source_key(&partition), partition.high_watermark());
            runner.input(|mirror, now| is_busy |= mirror.hasten(now, source, end_offset));
        }
    }
    is_busy
}
