//! The missing records of topics that were deleted before there was a loss list.
//!
//! Releases up to 0.2.0 stored each shard's count as the progress of a lane of the topic id zero.

use kafka_lite::primitive::Uuid;
use mirror_state::SourceKey;
use mirror_state::progress::{Claimed, LaneKey, StateRequest};

use super::Mirror;

impl Mirror {
    /// The request whose response goes to [`Mirror::handle_deleted_loaded`].
    #[must_use]
    pub fn deleted_request(&self) -> StateRequest {
        let source = self.deleted_key().source;
        StateRequest::Claim {
            mirror: self.options.name.clone(),
            source: (source.topic_id.0, source.partition),
            epoch: 0,
            centre_topic: None,
        }
    }

    /// Takes the count that earlier processes have stored.
    pub fn handle_deleted_loaded(&mut self, claimed: &Claimed) {
        let stored = claimed.progress.get(&self.deleted_key().lane);
        let records = stored.map_or(0, |stored| stored.missing_records);
        self.statistics.count_deleted(records);
    }

    fn deleted_key(&self) -> LaneKey {
        let writer = self.options.writer;
        LaneKey {
            source: SourceKey {
                topic_id: Uuid::ZERO,
                partition: writer.shard.into(),
            },
            lane: writer.node.unwrap_or(0),
        }
    }
}
