//! The partitions of a shard follow the catalog: they are opened, configured anew and closed.
//!
//! Invariants        1. a partition is open here before any shard's catalog places it here, and
//!                   until none does any more. 2. a change of topics waits for the shards that
//!                   still open.
//! Reading order     [`ShardState::open_created`], [`ShardState::handle_catalog`],
//!                   [`ShardState::close_deleted`].

use std::rc::{Rc, Weak};
use std::sync::Arc;

use cluster::control::roles;
use cluster::{GroupOptions, Members};
use kafka_lite::catalog::{Applied, Catalog, CatalogSnapshot, Topic};
use kafka_lite::primitive::Uuid;
use kafka_lite::topic_config::{ConfigMap, TopicConfig};
use replication::NodeId;
use storage_journal::options::LogConfig;
use storage_segments::log_key::LogKey;
use tracing::{error, info, warn};

use super::ShardState;
use crate::controller::{self, CONTROLLER_SHARD};
use crate::partition::{Log, Partition, log_config};
use crate::shard::Shard;

impl ShardState {
    /// Opens every partition that the catalog places on this shard.
    pub(super) async fn open_placed(&self, shard: &Rc<Shard>) {
        let catalog = self.catalog();
        self.groups().set_roles(roles(&catalog));
        let mut opened = Vec::new();
        for topic in catalog.topics() {
            opened.extend(self.open_partitions(shard, &catalog, topic, 0));
        }
        if !opened.is_empty() {
            info!(
                shard = shard.id(),
                partitions = opened.len(),
                "partitions opened"
            );
        }
        self.groups().set_catalog_version(catalog.version());
        for partition in opened {
            wait_if_alone(&partition).await;
            partition.attach(shard).await;
        }
    }

    /// Opens the partitions of a topic from number `first` on, those that live here and are not
    /// open yet.
    fn open_partitions(
        &self,
        shard: &Rc<Shard>,
        catalog: &CatalogSnapshot,
        topic: &Arc<Topic>,
        first: u32,
    ) -> Vec<Rc<Partition>> {
        let config = Arc::new(self.topic_config(shard, catalog, topic));
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        let indexes = (first..count).filter_map(|index| i32::try_from(index).ok());
        let here = |index: &i32| controller::place(shard, topic, *index) == Some(shard.id());
        indexes
            .filter(here)
            .filter(|index| self.partitions.get(Uuid(topic.topic_id), *index).is_none())
            .filter_map(|index| {
                let home = controller::home(shard, topic, index)?;
                let key = LogKey {
                    topic_id: topic.topic_id,
                    partition: index,
                };
                let log_config = log_config(&topic.name, &config);
                let log =
                    self.engine()
                        .create_log_of(home.into(), key, &topic.name, log_config.clone());
                let options = GroupOptions {
                    founders: topic.founders(index).into_iter().map(node).collect(),
                    wanted: Members::of_partition(topic, index, shard.node_id()),
                    log_config,
                    announces_commit: false,
                    is_kept_whole: false,
                };
                let opened = self.open_partition(shard, log, options, Arc::clone(&config));
                opened.inspect_err(|reason| error!("{reason}")).ok()
            })
            .collect()
    }

    fn open_partition(
        &self,
        shard: &Rc<Shard>,
        log: Log,
        options: GroupOptions,
        config: Arc<TopicConfig>,
    ) -> Result<Rc<Partition>, String> {
        let unobserved = Weak::<Partition>::new();
        let opened = self
            .groups()
            .open(self.engine(), log.clone(), options, unobserved);
        let replica = opened.map_err(|error| {
            let (topic, index) = (log.name(), log.key().partition);
            format!("failed to open partition {topic}-{index}: {error}")
        })?;
        let partition = Partition::new(shard, replica, config);
        self.partitions.insert(Rc::clone(&partition));
        Ok(partition)
    }

    /// The controller's partition: its topic is in no catalog, and no setting reaches it. `founder`
    /// is the node that created the cluster.
    pub(crate) fn open_metadata(
        &self,
        shard: &Rc<Shard>,
        log: Log,
        founder: i32,
    ) -> Result<Rc<Partition>, String> {
        let (catalog, none) = (Catalog::new(), ConfigMap::new());
        let layers = catalog.view().layers(shard.node_id(), &none);
        let config = Arc::new(TopicConfig::resolve_internal(&none, &layers));
        let options = GroupOptions {
            founders: vec![node(founder)],
            // Until the controller has read its log; no voter set is changed to an empty one.
            wanted: Members::default(),
            log_config: LogConfig {
                uses_reserve: true,
                ..LogConfig::default()
            },
            announces_commit: true,
            is_kept_whole: true,
        };
        self.open_partition(shard, log, options, config)
    }

    fn topic_config(&self, shard: &Shard, catalog: &CatalogSnapshot, topic: &Topic) -> TopicConfig {
        catalog.topic_config(topic, shard.node_id(), &self.static_configs)
    }

    /// Logs that no topic owns: what a deletion or a move has left goes, anything else is reported.
    pub(super) async fn settle_orphans(&self, shard: &Rc<Shard>) {
        let mut left_over = Vec::new();
        for key in self.engine().keys() {
            if self
                .partitions
                .get(Uuid(key.topic_id), key.partition)
                .is_some()
            {
                continue;
            }
            let was_deleted = shard
                .call(CONTROLLER_SHARD, move |zero| {
                    let controller = zero.controller();
                    controller.is_some_and(|one| one.was_deleted(&key.topic_id))
                })
                .await;
            if was_deleted {
                crate::losses::record_interrupted_deletion(shard, key).await;
            }
            if was_deleted || self.has_departed(shard, key) {
                left_over.push(key);
            } else {
                warn!(log = ?key, "ignoring a log that belongs to no topic");
            }
        }
        for keys in left_over.chunks(super::deletions::LOGS_PER_DELETION) {
            self.delete_logs(keys).await;
        }
    }

    /// Opens what a change creates, before any client hears of it; returns when the partitions
    /// without another replica serve.
    pub(crate) async fn open_created(
        &self,
        shard: &Rc<Shard>,
        catalog: &CatalogSnapshot,
        applied: &[Applied],
    ) {
        // No client is there yet, but the mirrors of shards that were faster make topics.
        self.opening.taken().await;
        self.wait_for_deletions(shard, applied).await;
        let opened: Vec<_> = placed(applied)
            .flat_map(|(topic, first)| self.open_partitions(shard, catalog, topic, first))
            .collect();
        for partition in opened {
            wait_if_alone(&partition).await;
        }
    }

    /// Follows a change of the catalog, whose new partitions are open.
    pub(crate) async fn handle_catalog(
        &self,
        shard: &Rc<Shard>,
        snapshot: Arc<CatalogSnapshot>,
        applied: &[Applied],
    ) {
        let version = snapshot.version();
        self.groups().set_roles(roles(&snapshot));
        self.receive_catalog(snapshot);
        crate::memory::handle_catalog_changed(shard, applied);
        for change in applied {
            match change {
                Applied::TopicConfigsAltered(topic) => self.reconfigure(shard, topic),
                Applied::BrokerConfigsAltered => {
                    for topic in self.catalog().topics() {
                        self.reconfigure(shard, topic);
                    }
                }
                Applied::TopicCreated(_)
                | Applied::PartitionsCreated { .. }
                | Applied::TopicDeleted(_)
                | Applied::NodeRegistered { .. }
                | Applied::ProducerIds { .. }
                | Applied::EntryChanged
                | Applied::ReplicasChanged(_)
                | Applied::NodeRemoved { .. }
                | Applied::Rejected(_) => {}
            }
        }
        let mut changed = Vec::new();
        for (topic, first) in placed(applied) {
            let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            for index in (first..count).filter_map(|index| i32::try_from(index).ok()) {
                if let Some(partition) = self.partitions.get(Uuid(topic.topic_id), index) {
                    let wanted = Members::of_partition(topic, index, shard.node_id());
                    partition.replica().set_members(wanted);
                    changed.push(partition);
                }
            }
        }
        self.groups().set_catalog_version(version);
        self.follow_moves(shard);
        for partition in changed {
            partition.attach(shard).await;
        }
        for service in shard.services() {
            for (topic, _) in created(applied) {
                service.handle_topic_created(shard, topic);
            }
            service.handle_catalog_changed();
        }
        crate::bottleneck::handle_catalog_changed(shard);
        crate::site::handle_catalog_changed(shard);
        shard.readers.changed.notify();
    }

    /// Closes what a change deletes or moves away, when no shard's catalog has it any more.
    pub(crate) fn close_deleted(&self, shard: &Rc<Shard>, applied: &[Applied]) {
        for change in applied {
            if let Applied::TopicDeleted(topic) = change {
                self.close_topic(shard, topic);
            } else if let Applied::ReplicasChanged(topic) = change {
                self.close_departed(shard, topic);
            }
        }
    }

    fn close_topic(&self, shard: &Rc<Shard>, topic: &Arc<Topic>) {
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        for index in 0..count {
            if let Some(partition) = self.partitions.get(Uuid(topic.topic_id), index) {
                crate::losses::record_topic_deletion(shard, &partition);
            }
            let Some(partition) = self.partitions.remove(Uuid(topic.topic_id), index) else {
                continue;
            };
            drop(partition.update_services(shard));
            self.queue_deletion(shard, partition.log().key());
        }
        shard.traffic.handle_topic_deleted(topic.topic_id);
        for service in shard.services() {
            service.handle_topic_deleted(shard, topic);
        }
    }

    fn reconfigure(&self, shard: &Shard, topic: &Topic) {
        let config = Arc::new(self.topic_config(shard, &self.catalog(), topic));
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        for index in 0..count {
            if let Some(partition) = self.partitions.get(Uuid(topic.topic_id), index) {
                partition.set_config(Arc::clone(&config));
            }
        }
    }
}

/// A partition with other replicas gets its leader when the nodes reach each other, which must not
/// hold up this one.
async fn wait_if_alone(partition: &Partition) {
    if !partition.replica().has_peers() {
        partition.wait_until_ready().await;
    }
}

fn node(node_id: i32) -> NodeId {
    NodeId(node_id.unsigned_abs())
}

/// Topics whose partitions are new or have other replicas, and the first of these partitions.
fn placed(applied: &[Applied]) -> impl Iterator<Item = (&Arc<Topic>, u32)> {
    applied.iter().flat_map(|change| {
        let moved = if let Applied::ReplicasChanged(topic) = change {
            Some((topic, 0))
        } else {
            None
        };
        created(std::slice::from_ref(change)).chain(moved)
    })
}

/// Topics with new partitions, and the first of these.
fn created(applied: &[Applied]) -> impl Iterator<Item = (&Arc<Topic>, u32)> {
    applied.iter().filter_map(|change| match change {
        Applied::TopicCreated(topic) => Some((topic, 0)),
        Applied::PartitionsCreated {
            topic,
            first_partition,
        } => Some((topic, *first_partition)),
        Applied::NodeRegistered { .. }
        | Applied::TopicDeleted(_)
        | Applied::TopicConfigsAltered(_)
        | Applied::BrokerConfigsAltered
        | Applied::ProducerIds { .. }
        | Applied::EntryChanged
        | Applied::ReplicasChanged(_)
        | Applied::NodeRemoved { .. }
        | Applied::Rejected(_) => None,
    })
}
