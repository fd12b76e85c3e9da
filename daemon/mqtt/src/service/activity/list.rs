//! What the admin listener needs to list topics and offline clients.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use daemon_mqtt_storage::base::partitions::{locate, name_of};
use daemon_mqtt_storage::log::{fetch, rules};
use daemon_node::route;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::record_batch::Record;
use mqtt_activity::{Activity, Listed};
use storage::join_parts;
use storage_segments::disk::Clock as _;

use super::{SHARD, end_earlier_connections, exchange, scan, state, sweep, wait_until_loaded};

/// Time for which a node reads new records before it answers.
pub(super) const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// Time for reading the last messages of one list.
const VALUES_TIME: Duration = Duration::from_secs(4);

/// Why the tables may be out of date.
#[derive(Debug)]
pub struct Freshness {
    /// Live nodes that did not respond.
    pub silent_nodes: Vec<i32>,
    /// Partitions with messages that have no leader.
    pub leaderless_partitions: usize,
}

pub(super) async fn catch_up(shard: &Rc<Shard>) {
    sweep(shard);
    scan::run(shard, shard.clock().now() + CATCH_UP_TIME, scan::Pace::Full).await;
}

/// Brings the tables up to date, as far as a few seconds allow.
pub async fn refresh(shard: &Rc<Shard>) -> Freshness {
    wait_until_loaded(shard).await;
    let silent_nodes = exchange::pull_all(shard, true).await;
    catch_up(shard).await;
    let (catalog, history) = (shard.catalog(), rules::history(shard));
    let mut leaderless_partitions = 0;
    for topic in catalog.topics().filter(|_| shard.is_clustered()) {
        let places = (0..).map_while(|index| locate(shard, topic, index));
        leaderless_partitions += places
            .filter(|place| route::leader(shard, topic, place.index()).is_none())
            .filter(|place| rules::decoder(&history, &topic.name, name_of(*place)).has_messages())
            .count();
    }
    Freshness {
        silent_nodes,
        leaderless_partitions,
    }
}

/// Reads the tables as they are. It first visits every client.
pub async fn inspect<T>(shard: &Rc<Shard>, read: impl FnOnce(&Activity) -> T) -> T {
    inspect_topics(shard, |_| ()).await;
    end_earlier_connections(shard);
    read(&state(shard).tables.borrow())
}

/// Reads the tables for their topics. Clients of an earlier home may still seem connected.
pub async fn inspect_topics<T>(shard: &Rc<Shard>, read: impl FnOnce(&Activity) -> T) -> T {
    if state(shard).is_started.get() {
        wait_until_loaded(shard).await;
    }
    read(&state(shard).tables.borrow())
}

/// Visits the last record of each topic, with its index in `topics`; `None` if it is deleted.
/// Leaves out those that are only in the bucket, or cannot be read in time.
pub async fn read_last_messages(
    shard: &Rc<Shard>,
    topics: &[Listed],
    visit: &mut dyn FnMut(usize, Option<&Record<'_>>),
) {
    let mut wanted = BTreeMap::new();
    for (index, Listed { topic, extent, .. }) in topics.iter().enumerate() {
        if topic.offset < extent.start {
            visit(index, None);
        } else if topic.offset >= extent.local_start {
            wanted.insert((topic.partition, topic.offset), index);
        }
    }
    let (catalog, history) = (shard.catalog(), rules::history(shard));
    let deadline = shard.clock().now() + VALUES_TIME;
    while let Some((&(name, offset), &first)) = wanted.first_key_value()
        && let Some(left) = deadline.checked_sub(shard.clock().now())
    {
        let _memory = shard.budgets().reserve_first_batch(0, 1).await;
        let read = async {
            let topic = catalog.topic_by_id(&name.topic_id)?;
            route::leader(shard, topic, name.partition)?;
            let place = locate(shard, topic, name.partition)?;
            // In a task of its own, so that the timeout cancels no disk read.
            let fetched = shard.call_async(SHARD, move |shard| async move {
                fetch::fetch(&shard, place, offset, scan::READ_BYTES)
                    .await
                    .ok()
            });
            Some((topic, task::timeout(left, fetched).await.ok()??))
        };
        let Some((topic, fetched)) = read.await.filter(|(_, one)| offset < one.high_watermark)
        else {
            wanted.remove(&(name, offset));
            continue;
        };
        let decoder = rules::decoder(&history, &topic.name, name);
        scan::visit_records(shard, &join_parts(fetched.pieces), &mut |batch, record| {
            if let Some(index) = wanted.remove(&(name, record.offset)) {
                // The reader's rights were checked for the name, and a restore reuses offsets.
                let expected = topics.get(index).map(|one| one.name.as_str());
                let is_stored = record.offset >= fetched.log_start_offset
                    && decoder.topic(batch, record).as_deref() == expected;
                visit(index, is_stored.then_some(record));
            }
        });
        if wanted.remove(&(name, offset)).is_some() {
            visit(first, None);
        }
        shard.yield_now().await;
    }
}
