//! Finds the partitions for [`mqtt::routing::Spread`].
//!
//! Its choices affect only the speed. So connections and feeds stay where they are when topics or
//! rules change, and the shards need not agree.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use daemon_node::shard::{Protocol, Shard};
use daemon_node::{controller, mqtt_partitions};
use daemon_node_base::ShardId;
use kafka_lite::catalog::CatalogSnapshot;
use mqtt::routing::Spread;

use super::router;

/// The spread at a version of the catalog.
#[derive(Default)]
pub(super) struct CachedSpread(RefCell<Option<(u64, Rc<Spread>)>>);

/// The shard that should serve a new MQTT connection.
pub fn shard_for_connection(shard: &Shard) -> ShardId {
    let process = shard.process();
    let counters = process.mqtt_connections.iter();
    let counts = Vec::from_iter(counters.map(|count| u64::from(count.load(Ordering::Relaxed))));
    current(shard).shard_for_connection(counts, process.connection_scale(Protocol::Mqtt))
}

pub(crate) fn current(shard: &Shard) -> Rc<Spread> {
    let catalog = shard.catalog();
    let mut cached = router(shard).spread.0.borrow_mut();
    if let Some((version, spread)) = &*cached
        && (*version == catalog.version() || shard.shard_count() == 1)
    {
        return Rc::clone(spread);
    }
    let spread = Rc::new(derive(shard, &catalog));
    *cached = Some((catalog.version(), Rc::clone(&spread)));
    spread
}

fn derive(shard: &Shard, catalog: &CatalogSnapshot) -> Spread {
    let settings = shard.settings();
    let mut topics = catalog
        .topics()
        .filter(|topic| !topic.is_internal() && settings.mqtt_rules.may_make(&topic.name))
        .peekable();
    if topics.peek().is_none() {
        // Clients connect before their first message creates a topic.
        return Spread::new(shard.shard_count(), next_owner(shard, catalog).into_iter());
    }
    let owners = topics.flat_map(|topic| {
        let indexes = 0..mqtt_partitions::count(shard, catalog, topic);
        indexes.filter_map(move |index| controller::place(shard, topic, index))
    });
    Spread::new(shard.shard_count(), owners)
}

/// The shard with the fewest partitions, which gets the next one.
fn next_owner(shard: &Shard, catalog: &CatalogSnapshot) -> Option<ShardId> {
    let mut counts = vec![0_usize; shard.shard_count().into()];
    for topic in catalog.topics() {
        for index in (0..).take(topic.partitions.len()) {
            let owner = controller::home(shard, topic, index);
            if let Some(count) = owner.and_then(|owner| counts.get_mut(usize::from(owner))) {
                *count += 1;
            }
        }
    }
    (0..shard.shard_count()).min_by_key(|owner| counts.get(usize::from(*owner)))
}
