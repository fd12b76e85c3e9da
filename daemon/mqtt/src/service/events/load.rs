//! Creates the topic of the events, and reads which clients it lists as connected.

use std::rc::Rc;

use daemon_mqtt_storage::base::partitions::{PartitionRef, locate};
use daemon_mqtt_storage::log::fetch::{Unreadable, scan};
use daemon_mqtt_storage::log::{leader_reads, topics};
use daemon_mqtt_storage::state::sessions;
use daemon_node::append::Location;
use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_lite::catalog::MQTT_SESSIONS_TOPIC;
use kafka_lite::record_batch::Record;
use mqtt_activity::events::Roster;

/// The partitions of the events and of their checkpoint.
#[derive(Clone, Copy)]
pub(super) struct Places {
    pub(super) events: PartitionRef,
    pub(super) checkpoint: PartitionRef,
    /// The replica of that partition on this node, which leads it as the home.
    pub(super) checkpoint_replica: Location,
}

/// Finds both partitions. The error is the cause, for the operator.
pub(super) async fn create_topics(shard: &Rc<Shard>, topic: &str) -> Result<Places, String> {
    let failed = |name: &str, cause: &str| format!("failed to create topic {name}: {cause}");
    let created = controller::ensure_internal_topic(shard, MQTT_SESSIONS_TOPIC).await;
    created.map_err(|code| failed(MQTT_SESSIONS_TOPIC, code.name()))?;
    // If the topic exists, this waits until its partitions take records.
    let created = topics::make_with_one_partition(shard, topic.to_owned()).await;
    let first_partition = |name: &str| {
        let catalog = shard.catalog();
        let place = catalog.topic(name).and_then(|it| locate(shard, it, 0));
        let cause = created.err().map_or("not found", |code| code.name());
        place.ok_or_else(|| failed(name, cause))
    };
    Ok(Places {
        events: first_partition(topic)?,
        checkpoint: first_partition(MQTT_SESSIONS_TOPIC)?,
        checkpoint_replica: sessions::place(shard)
            .ok_or_else(|| failed(MQTT_SESSIONS_TOPIC, "not found"))?,
    })
}

/// Reads the checkpoint, and the events after it.
pub(super) async fn read_roster(
    shard: &Rc<Shard>,
    topic: &str,
    places: Places,
) -> Result<Roster, String> {
    let failed = |name: &str| format!("failed to read topic {name}");
    let mut roster = Roster::new(topic, places.events.topic_id().0);
    let load_checkpoint = |record: &Record<'_>| {
        roster.load_checkpoint(record.key.unwrap_or_default(), record.value);
        false
    };
    let scanned = scan(shard, places.checkpoint, 0, load_checkpoint).await;
    scanned.map_err(|Unreadable| failed(MQTT_SESSIONS_TOPIC))?;
    // An event of the previous home could otherwise arrive after this read.
    let fenced = leader_reads::fence_if_clustered(shard, places.events).await;
    fenced.map_err(|Unreadable| failed(topic))?;
    let first_offset = roster.offset();
    let load_event = |record: &Record<'_>| {
        roster.load_event(record.key.unwrap_or_default(), record.value);
        false
    };
    let scanned = scan(shard, places.events, first_offset, load_event).await;
    roster.set_offset(scanned.map_err(|Unreadable| failed(topic))?);
    Ok(roster)
}
