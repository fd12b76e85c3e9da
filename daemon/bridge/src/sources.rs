//! Which records a bridge reads across changes of the MQTT rules, and in which order.
//!
//! A topic that has lost its publish rule is *retired*: the bridge sends what was stored under the
//! rule, and then leaves its cursor as an orphan, so that a mistyped rule loses nothing.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bridge::{DesiredRules, Forwarder, StoredCursor};
use daemon_mqtt_storage::log::rules;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;
use mqtt_mapping::history::{History, Order};
use mqtt_mapping::partition::PartitionName;
use storage_policy::readers::{Reader, ReaderKind};

use super::history::{self, RULES_VERSION};
use super::state::Stored;

/// The end of what is read of a partition that is not retired.
pub(super) const NO_END: i64 = i64::MAX;

pub(super) fn name_of(key: SourceKey) -> PartitionName {
    PartitionName {
        topic_id: key.topic_id.0,
        partition: key.partition,
    }
}

pub(super) fn key_of(name: PartitionName) -> SourceKey {
    SourceKey {
        topic_id: Uuid(name.topic_id),
        partition: name.partition,
    }
}

/// The topics and rules at one moment.
pub(super) struct Sources {
    pub(super) catalog: Arc<CatalogSnapshot>,
    pub(super) history: Arc<History>,
}

impl Sources {
    pub(super) fn new(shard: &Shard) -> Self {
        Self {
            catalog: shard.catalog(),
            history: rules::history(shard),
        }
    }

    /// Waits until the catalog's version is not `known`.
    pub(super) async fn after(shard: &Rc<Shard>, known: Option<u64>) -> Self {
        rules::catalog_changed(shard, known).await;
        Self::new(shard)
    }

    /// The end of the records that a bridge with these filters reads in a partition.
    pub(super) fn end(&self, filters: &[String], topic: &Topic, partition: i32) -> i64 {
        let filters = Vec::from_iter(filters.iter().map(String::as_str));
        let (history, topic_id) = (&self.history, topic.topic_id);
        let may_forward = |filter: &&str| history.rules().may_forward(&topic.name, filter);
        if topic.is_internal() {
            0
        } else if filters.iter().any(may_forward) || history.had_publishers(&topic_id, &filters) {
            NO_END
        } else {
            history.backlog_end(
                PartitionName {
                    topic_id,
                    partition,
                },
                &filters,
            )
        }
    }

    /// Where a bridge continues in a partition. `None` if it has no cursor there, and no rule of
    /// that topic has ended while the bridge existed.
    pub(super) fn start(&self, filters: &[String], stored: &Stored, key: SourceKey) -> Option<i64> {
        if let Some(Ok(cursor)) = stored.get(&key).map(|value| StoredCursor::decode(value)) {
            return Some(cursor.offset());
        }
        let filters = Vec::from_iter(filters.iter().map(String::as_str));
        let version = history::read(stored, RULES_VERSION);
        let is_owed = self
            .history
            .was_fed_after(&key.topic_id.0, &filters, version);
        is_owed.then_some(0)
    }

    /// The rules of the topics with desired state.
    pub(super) fn desired_rules(&self) -> DesiredRules {
        let outgoing = &self.history.rules().outgoing;
        let mut rules = DesiredRules::new();
        for topic in self.catalog.topics() {
            if let Some(rule) = outgoing.rule(&topic.name).filter(|rule| rule.retains()) {
                rules.insert(topic.topic_id, String::from(rule.clone()));
            }
        }
        rules
    }

    /// Every partition, with its topic's name and its [`Sources::end`].
    pub(super) fn all(&self, filters: &[String]) -> BTreeMap<SourceKey, (Arc<str>, i64)> {
        let mut all = BTreeMap::new();
        for topic in self.catalog.topics() {
            for partition in (0..).take(topic.partitions.len()) {
                let (topic_id, end) = (Uuid(topic.topic_id), self.end(filters, topic, partition));
                all.insert(
                    SourceKey {
                        topic_id,
                        partition,
                    },
                    (Arc::clone(&topic.name), end),
                );
            }
        }
        all
    }
}

/// Whether a bridge with these filters holds a topic's new records. This node's settings count too,
/// since they come into force when it becomes the home.
pub(super) fn is_selected(shard: &Shard, filters: &[String], name: &str) -> bool {
    let (sources, settings) = (Sources::new(shard), shard.settings());
    let is_wanted = |filter: &String| {
        settings.mqtt_rules.may_feed(name, filter)
            || settings.mqtt_publish_rules.may_feed(name, filter)
    };
    let topic = sources.catalog.topic(name).filter(|one| !one.is_internal());
    topic.is_some_and(|one| filters.iter().any(is_wanted) || sources.end(filters, one, 0) == NO_END)
}

/// Whether a bridge has not yet finished a retired topic's partitions that this shard leads.
pub(super) fn is_draining(shard: &Shard, (bridge, filters): (&str, &[String]), name: &str) -> bool {
    let sources = Sources::new(shard);
    let Some(topic) = sources
        .catalog
        .topic(name)
        .filter(|one| sources.history.has_spans(&one.topic_id))
    else {
        return false;
    };
    let reader = Reader::new(ReaderKind::Bridge, bridge);
    (0..).take(topic.partitions.len()).any(|index| {
        let partition = shard.state().partitions().get(Uuid(topic.topic_id), index);
        let position = partition
            .filter(|one| one.is_ready())
            .and_then(|one| one.position(&reader));
        position.is_some_and(|at| at.next_offset < sources.end(filters, topic, index))
    })
}

/// The partitions that a bridge has decided to read.
#[derive(Default)]
pub(super) struct Followed {
    /// Of the history that the decision was based on.
    pub(super) version: u64,
    /// The stored offset of each, which counts until the partition is open.
    pub(super) starts: BTreeMap<SourceKey, i64>,
}

impl Followed {
    /// The end of the records from `offset` on that may be queued now.
    pub(super) fn sendable_end(
        &self,
        shard: &Rc<Shard>,
        (core, filters): (&Forwarder, &[String]),
        (key, offset): (SourceKey, i64),
    ) -> i64 {
        let sources = Sources::new(shard);
        let topic = sources.catalog.topic_by_id(&key.topic_id.0);
        let Some(topic) = topic.filter(|_| sources.history.version() == self.version) else {
            return offset;
        };
        let cursor = |name| {
            let start = *self.starts.get(&key_of(name))?;
            Some(core.read_offset(key_of(name)).unwrap_or(start))
        };
        let position = (&*topic.name, name_of(key), offset);
        match Order::default().sendable_end(&sources.history, position, cursor) {
            Ok(end) => end.min(sources.end(filters, topic, key.partition)),
            Err(first) => {
                rules::check_cut(shard, first);
                offset
            }
        }
    }
}
