//! Stores which topics a mirror reads, so that retention keeps their records for it.

use std::rc::Rc;

use daemon_runtime::task;
use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;
use mirror_state::progress::{Registration, StateKeeper};
use storage_policy::readers::{Position, Reader, ReaderKind};

use super::runner::Runner;
use super::selection::TopicSelection;
use crate::base::limits::MIRROR_STATE_RETRY;
use crate::base::state;
use crate::link::connection::Host;

impl Runner {
    pub(crate) fn position(&self, key: SourceKey) -> Option<Position> {
        self.inspect(|mirror, now| {
            Some(Position {
                next_offset: mirror.next_offset(key)?,
                hold_from: mirror.hold_from(key)?,
                keep_from: mirror.keep_from(now, key)?,
            })
        })
    }

    /// Covers the topics that other nodes lead, since their settings may lack this mirror.
    pub(crate) fn register_topics(&self) {
        let (shard, catalog) = (self.shard(), self.shard().catalog());
        if shard.is_clustered() && shard.id() == 0 && !shard.config().is_witness {
            for topic in catalog.topics() {
                self.register_topic(Uuid(topic.topic_id), self.select(&topic.name));
            }
        }
    }

    /// Stores that this mirror reads a topic, for the partitions that have no cursor yet.
    pub(crate) fn register_topic(&self, topic_id: Uuid, selection: TopicSelection) {
        let registration = match selection {
            TopicSelection::Matched(_) | TopicSelection::Continued(..) => Registration::Matched,
            TopicSelection::Named(_) => Registration::Named,
            TopicSelection::Unmatched | TopicSelection::LeftOut(_) => return,
        };
        if !self.registered.borrow_mut().insert(topic_id) {
            return;
        }
        let reader = Reader::new(ReaderKind::Mirror, &self.config().name);
        let record = StateKeeper::registration(&self.config().name, topic_id, registration);
        let shard = Rc::clone(self.shard());
        self.spawn(async move {
            while shard.catalog().topic_by_id(&topic_id.0).is_some()
                && !state::write_registration(&shard, record.clone()).await
            {
                task::sleep(MIRROR_STATE_RETRY).await;
            }
            if shard.id() == 0 {
                daemon_node::readers::announce(&shard, reader, topic_id.0).await;
            }
        });
    }
}
