//! Which topics a mirror forwards: those that its patterns match, except the private topics of
//! Kafka Connect and Kafka Streams.
//!
//! Invariants        1. a private topic is forwarded only if `topics` has its full name, or if a
//!                      wildcard had selected it earlier, as under release 0.3.0.
//!                   2. a topic that a wildcard has selected does not stop being forwarded until
//!                      the operator changes `topics`.

use std::rc::Rc;

use admin_api::mirror_status::LeftOut;
use daemon_config::mirror::MirrorConfig;
use daemon_node::shard::Shard;
use kafka_lite::primitive::Uuid;
use mirror_policy::private_topics::{PrivateTopic, TopicFacts};
use mirror_state::SourceKey;
use mirror_state::progress::{LaneKey, Registration, StateKeeper, StateKey};
use storage_policy::readers::{Reader, ReaderKind};

use crate::base::{BaseState, state};
use crate::forward::Forwarders;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// What a mirror does with a topic. A priority is the place of the first matching pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicSelection {
    /// No pattern matches it.
    Unmatched,
    /// It is an ordinary topic, and is forwarded with this priority.
    Matched(u8),
    /// It is private, and is forwarded because `topics` has its full name.
    Named(u8),
    /// It is private, and is forwarded because a wildcard had selected it earlier.
    Continued(u8, PrivateTopic),
    /// It is private, and only a wildcard matches it.
    LeftOut(PrivateTopic),
}

impl TopicSelection {
    /// The priority of a topic that is forwarded; `None` for any other.
    pub const fn priority(self) -> Option<u8> {
        match self {
            Self::Matched(priority) | Self::Named(priority) | Self::Continued(priority, _) => {
                Some(priority)
            }
            Self::Unmatched | Self::LeftOut(_) => None,
        }
    }
}

/// Decides whether a mirror forwards a topic. Only the patterns apply to a topic that does not
/// exist.
pub fn select(shard: &Shard, config: &MirrorConfig, topic: &str) -> TopicSelection {
    let Some(priority) = config.priority_of(topic) else {
        return TopicSelection::Unmatched;
    };
    let catalog = shard.catalog();
    let facts = |name: &str| {
        catalog.topic(name).map(|found| TopicFacts {
            partitions: found.partitions.len(),
            configs: &found.configs,
        })
    };
    let Some(kind) = PrivateTopic::of(topic, facts) else {
        return TopicSelection::Matched(priority);
    };
    if config.topics.iter().any(|pattern| pattern == topic) {
        TopicSelection::Named(priority)
    } else if was_selected(shard, config, topic) {
        TopicSelection::Continued(priority, kind)
    } else {
        TopicSelection::LeftOut(kind)
    }
}

fn was_selected(shard: &Shard, config: &MirrorConfig, name: &str) -> bool {
    let catalog = shard.catalog();
    let Some(topic) = catalog.topic(name) else {
        return false;
    };
    let topic_id = Uuid(topic.topic_id);
    if let Some(runner) = Forwarders::of(shard).runner(&config.name) {
        return runner.registered.borrow().contains(&topic_id);
    }
    // Until the mirror has started, a stored position keeps its hold and is no orphan.
    let reader = Reader::new(ReaderKind::Mirror, &config.name);
    let indexes = (0..).take(topic.partitions.len());
    indexes
        .filter_map(|index| shard.state().partitions().get(topic_id, index))
        .any(|partition| partition.position(&reader).is_some())
}

/// The waiting records on this shard that `local.topics` in the `next` settings would give up: the
/// mirror, the topic and their number, for each partition.
pub fn given_up(shard: &Shard, next: &[MirrorConfig]) -> Vec<(String, String, u64)> {
    let mut rows = Vec::new();
    for config in next.iter().filter(|it| !it.local_topics.is_empty()) {
        let reader = Reader::new(ReaderKind::Mirror, &config.name);
        for partition in shard.state().partitions().all() {
            if !partition.is_ready() || !config.keeps_local(partition.topic()) {
                continue;
            }
            let state = partition
                .readers()
                .into_iter()
                .find(|it| it.reader == reader);
            let records = state.map_or(0, |state| partition.lag_records(&state));
            if records > 0 {
                rows.push((config.name.clone(), partition.topic().to_string(), records));
            }
        }
    }
    rows
}

/// The topics that a mirror leaves out, as `GET /mirrors` lists them.
pub(crate) fn left_out(shard: &Shard, mirror: &str) -> Vec<LeftOut> {
    let (settings, catalog) = (shard.settings(), shard.catalog());
    let mut rows = Vec::new();
    if let Some(config) = settings.mirrors.iter().find(|config| config.name == mirror) {
        for topic in catalog.topics_by_name() {
            if let TopicSelection::LeftOut(kind) = select(shard, config, &topic.name) {
                rows.push(LeftOut {
                    topic: topic.name.to_string(),
                    reason: kind.description().to_owned(),
                });
            }
        }
    }
    rows
}

impl Runner {
    /// Calls [`select`] for this mirror.
    pub(crate) fn select(&self, topic: &str) -> TopicSelection {
        select(self.shard(), self.config(), topic)
    }

    /// Repeats [`Self::load_continued_topics`] after each change of the catalog or a leadership.
    pub(crate) async fn follow_continued_topics(self: Rc<Self>) {
        loop {
            self.selection_changed.wait().await;
            if self.load_continued_topics().await {
                BaseState::of(self.shard()).changed.notify();
            }
        }
    }

    /// Finds the private topics that a wildcard had selected according to the stored state. Returns
    /// whether there are new ones.
    pub(crate) async fn load_continued_topics(&self) -> bool {
        let is_candidate = |name: &str| {
            matches!(
                self.select(name),
                TopicSelection::LeftOut(_) | TopicSelection::Continued(..)
            )
        };
        let candidates: Vec<Uuid> = (self.shard().catalog().topics())
            .filter(|topic| is_candidate(&topic.name))
            .map(|topic| Uuid(topic.topic_id))
            .filter(|topic_id| !self.registered.borrow().contains(topic_id))
            .collect();
        let mut has_found = false;
        for topic_id in candidates {
            if self.is_stored_as_matched(topic_id).await {
                has_found |= self.registered.borrow_mut().insert(topic_id);
            }
        }
        has_found
    }

    async fn is_stored_as_matched(&self, topic_id: Uuid) -> bool {
        let name = &self.config().name;
        let (key, matched) = StateKeeper::registration(name, topic_id, Registration::Matched);
        let registration = state::read(self.shard(), key).await;
        if !registration.is_empty() {
            return registration == matched;
        }
        // Releases before 0.3.0 stored only the progress.
        let source = SourceKey {
            topic_id,
            partition: 0,
        };
        let progress = StateKey::Lane(name.clone(), LaneKey { source, lane: 0 });
        !state::read(self.shard(), progress.encode())
            .await
            .is_empty()
    }
}
