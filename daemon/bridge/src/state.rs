//! The bridges that forward, as readers of partitions.
//!
//! The home stores their cursors in `__mqtt_sessions`, and announces each move to the partition on
//! every node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bridge::{Hold, RETRY_PARTITION, StateRecord, StoredCursor};
use bytes::Bytes;
use daemon_config::mqtt_bridge::BridgeConfig;
use daemon_mqtt::bridging::CursorStore;
use daemon_mqtt_storage::base::limits::MQTT_STATUS_TIMEOUT;
use daemon_mqtt_storage::state::owner::owner_of;
use daemon_node::cadence::PumpCadence;
use daemon_node::controller;
use daemon_node::partition::Partition;
use daemon_node::peers::{self, Call};
use daemon_node::readers::{PositionStore, StoreTask};
use daemon_node::shard::Shard;
use daemon_node::shard::service::Service;
use daemon_runtime::task;
use kafka_lite::catalog::{MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC};
use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;
use mqtt::session::{Cursor, SessionKey};
use mqtt_mapping::partition::PartitionName;
use serde::{Deserialize, Serialize};
use storage_journal::flush::Urgency;
use storage_policy::readers::{LocalHold, Position, Reader, ReaderKind, Selection, StoredPosition};
use storage_policy::room::Unmirrored;
use storage_segments::log_key::LogKey;

use super::BridgeTask;
use super::history::{RULES_VERSION, current_rules};
use super::rename::{names, stored_name};
use crate::limits::MQTT_FORWARD_STATE_BYTES;

/// The stored values of one bridge.
pub(super) type Stored = BTreeMap<SourceKey, Vec<u8>>;

/// What the bridges keep on one shard.
#[derive(Default)]
pub struct BridgeService {
    /// Of the messages that bridges bring.
    pub(super) cadence: PumpCadence,
    /// By stored name, on the shard that owns that name.
    pub(super) stored: RefCell<BTreeMap<String, Stored>>,
    /// By dead-letter topic and bridge: the offsets that a retry has yet to send.
    retries: RefCell<BTreeMap<Uuid, BTreeMap<String, std::ops::Range<i64>>>>,
    /// Those of this node's settings.
    pub(super) bridges: RefCell<Vec<Arc<BridgeTask>>>,
}

/// Holds of one bridge. Others that a shard has stay. An empty list reloads the stored positions.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Holds {
    pub(super) bridge: String,
    pub(super) holds: Vec<(LogKey, Hold)>,
}

impl Call for Holds {
    const ID: u16 = 70;
    type Response = ();
}

pub(super) fn forwarding(shard: &Shard) -> &BridgeService {
    shard.service::<BridgeService>()
}

pub(super) fn log_key(key: SourceKey) -> LogKey {
    LogKey {
        topic_id: key.topic_id.0,
        partition: key.partition,
    }
}

/// Whether a topic may hold messages that a bridge forwards.
fn is_source(shard: &Shard, bridge: &BridgeConfig, topic: &str) -> bool {
    let filters = &bridge.forward.selection.filters;
    super::sources::is_selected(shard, filters, topic)
        || super::sources::is_draining(shard, (&bridge.name, filters), topic)
}

/// A bridge's records rank with the first pattern of a mirror.
fn when_full(bridge: &BridgeConfig) -> Unmirrored {
    match bridge.forward.rejects_when_full {
        true => Unmirrored::Stays,
        false => Unmirrored::Goes { priority: 0 },
    }
}

impl Service for BridgeService {
    fn start(&self, shard: &Rc<Shard>) {
        if shard.is_clustered() {
            super::register(shard);
        }
    }

    fn position_store(&self) -> Option<&dyn PositionStore> {
        Some(self)
    }

    fn retried_end(&self, partition: &Partition) -> Option<i64> {
        let retries = self.retries.borrow();
        retries
            .get(&partition.topic_id())?
            .values()
            .map(|offsets| offsets.start)
            .max()
    }
}

impl CursorStore for BridgeService {
    fn receive(&self, bridge: &str, name: PartitionName, value: Option<&[u8]>) {
        let key = super::sources::key_of(name);
        let mut all = self.stored.borrow_mut();
        let stored = all.entry(bridge.to_owned()).or_default();
        match value {
            Some(value) => stored.insert(key, value.to_vec()),
            None => stored.remove(&key),
        };
    }

    fn unload(&self) {
        self.stored.take();
    }

    fn cursors(&self) -> Vec<Cursor> {
        let cursor = |(key, value): (&SourceKey, &Vec<u8>)| {
            let (name, offset) = (
                super::sources::name_of(*key),
                StoredCursor::decode(value).ok()?.offset(),
            );
            Some(Cursor { name, offset })
        };
        self.stored
            .borrow()
            .values()
            .flatten()
            .filter(|(key, _)| key.partition >= 0)
            .filter_map(cursor)
            .collect()
    }
}

impl PositionStore for BridgeService {
    fn kind(&self) -> ReaderKind {
        ReaderKind::Bridge
    }

    fn state_topic(&self) -> &'static str {
        MQTT_SESSIONS_TOPIC
    }

    fn selected(&self, shard: &Shard, topic: &str) -> Vec<Selection> {
        let select = |bridge: &BridgeConfig| Selection {
            reader: Reader::new(ReaderKind::Bridge, &bridge.name),
            when_full: Some(when_full(bridge)),
        };
        let settings = shard.settings();
        let bridges = settings.mqtt_bridges.iter();
        bridges
            .filter(|one| is_source(shard, one, topic))
            .map(select)
            .collect()
    }

    fn local_holds(&self, shard: &Shard, partition: &Partition) -> Vec<LocalHold> {
        // A resend needs only the current values, which compaction keeps.
        if &**partition.topic() == MQTT_RETAINED_TOPIC {
            return Vec::new();
        }
        let retries = self.retries.borrow();
        let hold = |bridge: &BridgeConfig| {
            let first_offset = retries
                .get(&partition.topic_id())?
                .get(&bridge.name)?
                .clone()
                .next()?;
            bridge.forward.is_enabled().then(|| LocalHold {
                first_offset,
                when_full: when_full(bridge),
            })
        };
        shard
            .settings()
            .mqtt_bridges
            .iter()
            .filter_map(hold)
            .collect()
    }

    fn retry_position(&self, name: &str, letters: &Partition) -> Option<i64> {
        let retries = self.retries.borrow();
        Some(retries.get(&letters.topic_id())?.get(name)?.start)
    }

    fn load(&self, shard: Rc<Shard>, keys: Vec<LogKey>) -> StoreTask<Vec<StoredPosition>> {
        Box::pin(async move {
            let mut positions = Vec::new();
            for owner in 0..shard.shard_count() {
                let keys = keys.clone();
                positions.extend(
                    shard
                        .call_async(owner, |there| positions_in(there, keys))
                        .await?,
                );
            }
            Ok(positions)
        })
    }

    fn forget(&self, shard: Rc<Shard>, bridge: String, topic_id: [u8; 16]) -> StoreTask<()> {
        Box::pin(async move {
            let stored = load(Rc::clone(&shard), bridge.clone()).await?;
            // Otherwise the bridge would take the topic for one that it has yet to open.
            let version = stored
                .contains_key(&RULES_VERSION)
                .then(|| current_rules(&shard));
            let deletions = stored
                .into_keys()
                .filter(|key| key.topic_id.0 == topic_id)
                .map(|key| (key, None));
            write(
                &shard,
                bridge,
                version.into_iter().chain(deletions),
                Urgency::Prompt,
            )
            .await
        })
    }
}

/// The positions of the bridges whose names this shard owns.
async fn positions_in(shard: Rc<Shard>, keys: Vec<LogKey>) -> Result<Vec<StoredPosition>, String> {
    if !daemon_mqtt_storage::base::role::is_loaded(&shard) {
        return Err("it is not loaded".to_owned());
    }
    daemon_mqtt_storage::state::sessions::wait_until_loaded(&shard).await;
    let (mut positions, names) = (Vec::new(), names(&shard));
    for (stored_name, stored) in forwarding(&shard).stored.borrow().iter() {
        let bridge = names.current(stored_name);
        let cursors = stored.iter().filter(|(key, _)| key.partition >= 0);
        let all = cursors.map(|(key, value)| {
            let offset = StoredCursor::decode(value).map_or(0, |cursor| cursor.offset());
            (
                log_key(*key),
                bridge.to_owned(),
                Position::keeping_all(offset),
            )
        });
        positions.extend(storage_policy::readers::positions_in(&keys, all));
    }
    Ok(positions)
}

/// The cursors of a bridge as this home has loaded them.
pub(super) async fn load(shard: Rc<Shard>, bridge: String) -> Result<Stored, String> {
    let created = controller::ensure_internal_topic(&shard, MQTT_SESSIONS_TOPIC).await;
    created.map_err(|code| format!("failed to create {MQTT_SESSIONS_TOPIC}: {}", code.name()))?;
    let bridge = stored_name(&shard, &bridge);
    let loaded = shard.call_async(owner_of(&shard, &bridge), |owner| async move {
        daemon_mqtt_storage::state::sessions::wait_until_loaded(&owner).await;
        if daemon_mqtt_storage::state::sessions::is_corrupt(&owner) {
            return Err(format!("its cursors in {MQTT_SESSIONS_TOPIC} are corrupt"));
        }
        let stored = forwarding(&owner).stored.borrow();
        Ok(stored.get(&bridge).cloned().unwrap_or_default())
    });
    loaded.await
}

/// Stores records in their order, in the term of this home.
pub(super) async fn save(
    shard: Rc<Shard>,
    bridge: String,
    records: Vec<StateRecord>,
) -> Result<(), String> {
    save_with(shard, bridge, records, Urgency::Prompt).await
}

/// As [`save`]. The last part of the records may wait for other appends on flash.
pub(super) async fn save_with(
    shard: Rc<Shard>,
    bridge: String,
    records: Vec<StateRecord>,
    urgency: Urgency,
) -> Result<(), String> {
    let (mut records, mut part, mut bytes) = (records.into_iter(), Vec::new(), 0);
    while let Some(record) = records.next() {
        bytes += size_of::<StateRecord>() + bridge.len() + record.1.as_ref().map_or(0, Vec::len);
        part.push(record);
        if bytes >= MQTT_FORWARD_STATE_BYTES || records.len() == 0 {
            let urgency = if records.len() == 0 {
                urgency
            } else {
                Urgency::Prompt
            };
            write(&shard, bridge.clone(), part.drain(..), urgency).await?;
            bytes = 0;
        }
    }
    Ok(())
}

/// The urgency of the cursors of an idle bridge, if the next record is sure to flush them. Their
/// partitions show no lag meanwhile, but keep their holds.
pub(super) fn defer(
    shard: &Shard,
    bridge: &str,
    cursors: &[(SourceKey, Hold, i64)],
) -> Option<Urgency> {
    if !shard.process().is_on_flash || shard.is_clustered() || shard.shard_count() > 1 {
        return None;
    }
    let reader = Reader::new(ReaderKind::Bridge, bridge);
    for (key, hold, next_offset) in cursors {
        let partition = shard
            .state()
            .partitions()
            .get(key.topic_id, key.partition)?;
        let position = Position {
            next_offset: *next_offset,
            keep_from: hold.keep_from,
            ..Position::at(hold.hold_from)
        };
        partition.set_position(&reader, position);
        if partition.high_watermark() > *next_offset {
            return None;
        }
    }
    Some(Urgency::POSITION)
}

async fn write(
    shard: &Rc<Shard>,
    bridge: String,
    values: impl Iterator<Item = (SourceKey, Option<Vec<u8>>)>,
    urgency: Urgency,
) -> Result<(), String> {
    let bridge = stored_name(shard, &bridge);
    let pairs = Vec::from_iter(values.map(|(key, value)| {
        let (topic_id, partition) = (key.topic_id.0, key.partition);
        (
            SessionKey::Forward(
                bridge.clone(),
                PartitionName {
                    topic_id,
                    partition,
                },
            ),
            value,
        )
    }));
    let written = daemon_mqtt_storage::state::sessions::write_with(shard, &pairs, urgency).await;
    written.map_err(|code| format!("failed to store its cursors: {}", code.name()))?;
    shard
        .call(owner_of(shard, &bridge), move |owner| {
            daemon_mqtt_storage::state::sessions::receive(owner, &pairs)
        })
        .await;
    Ok(())
}

/// Takes the announcements of other nodes.
pub(super) fn register(shard: &Shard) {
    peers::serve(shard, |shard, _from, holds: Holds, _| async move {
        (apply(&shard, &holds), Bytes::new())
    });
}

/// Gives holds to all shards of all nodes, without waiting for any.
pub(super) fn announce(shard: &Rc<Shard>, holds: Holds) {
    apply(shard, &holds);
    let shard = Rc::clone(shard);
    task::spawn(async move {
        peers::call_others(&shard, holds, MQTT_STATUS_TIMEOUT).await;
    });
}

fn apply(shard: &Rc<Shard>, holds: &Holds) {
    for id in 0..shard.shard_count() {
        let Holds { bridge, holds } = holds.clone();
        shard.send(id, move |there| {
            if holds.is_empty() {
                daemon_node::readers::reload(there);
            }
            let partitions = there.state().partitions();
            let reader = Reader::new(ReaderKind::Bridge, &bridge);
            for (
                key,
                Hold {
                    hold_from,
                    keep_from,
                },
            ) in holds
            {
                if key.partition == RETRY_PARTITION {
                    let mut retries = forwarding(there).retries.borrow_mut();
                    retries
                        .entry(Uuid(key.topic_id))
                        .or_default()
                        .insert(bridge.clone(), hold_from..keep_from);
                } else if let Some(partition) = partitions.get(Uuid(key.topic_id), key.partition) {
                    partition.set_position(
                        &reader,
                        Position {
                            keep_from,
                            ..Position::at(hold_from)
                        },
                    );
                }
            }
        });
    }
}
