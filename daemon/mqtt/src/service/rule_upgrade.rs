//! Rules that change together with the upgrade from a release that did not record them.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use daemon_mqtt_storage::base::partitions::locate;
use daemon_mqtt_storage::log::fetch::{fetch, for_each_record};
use daemon_mqtt_storage::state::{StoredState, sessions};
use daemon_node::shard::Shard;
use kafka_lite::catalog::Topic;
use mqtt::session::Cursor;
use mqtt_mapping::history::TopicEnds;
use mqtt_mapping::partition::PartitionName;
use mqtt_mapping::record::CLIENT;

use crate::routing::RoutingState;
use crate::service::MqttService;

/// The topics beside `known` in which a client's message waits for a session or a bridge.
pub(crate) async fn abandoned_topics(shard: &Rc<Shard>, known: &[TopicEnds]) -> Vec<Arc<Topic>> {
    let (catalog, mut found) = (shard.catalog(), BTreeMap::new());
    for id in 0..shard.shard_count() {
        for (name, offset) in shard.call_async(id, lowest_cursors).await {
            if known.iter().all(|one| one.topic_id != name.topic_id)
                && let Some(topic) = catalog.topic_by_id(&name.topic_id)
                && let Some(place) = locate(shard, topic, name.partition)
                && let Ok(fetched) = fetch(shard, place, offset, 1).await
            {
                for_each_record(fetched.pieces, offset, |record| {
                    let mut headers = record.headers;
                    if headers.any(|header| header.key == CLIENT) {
                        found.insert(name.topic_id, Arc::clone(topic));
                    }
                });
            }
        }
    }
    found.into_values().collect()
}

async fn lowest_cursors(shard: Rc<Shard>) -> BTreeMap<PartitionName, i64> {
    sessions::wait_until_loaded(&shard).await;
    let service = shard.service::<MqttService>();
    let (store, mut lowest) = (
        StoredState::of(&shard).sessions.store.borrow(),
        BTreeMap::new(),
    );
    let of_sessions = store.sessions().flat_map(|(_, one)| &one.cursors).copied();
    let others = [
        RoutingState::of(&shard).shares.cursors(),
        service.bridge_cursors.cursors(),
    ]
    .concat();
    for Cursor { name, offset } in of_sessions.chain(others) {
        let known = lowest.entry(name).or_insert(offset);
        *known = offset.min(*known);
    }
    lowest
}
