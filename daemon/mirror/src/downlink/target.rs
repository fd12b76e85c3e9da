//! The cursor of a downlink whose local topic has changed, with `downlink.target` or `site`.
//!
//! A partition of the centre has one cursor. Before another local topic takes it over, a copy is
//! stored for the earlier one, so that it can continue without a hole.

use std::rc::Rc;

use daemon_runtime::task;
use mirror_downlink::Start;
use mirror_state::SourceKey;
use mirror_state::progress::{Claimed, Cursor, StateKey, StateRequest, StateResponse};

use crate::base::limits::MIRROR_CLAIM_RETRY;
use crate::base::sources::Source;
use crate::base::state;
use crate::downlink::runner::DownlinkRunner;
use crate::link::connection::Host;

impl DownlinkRunner {
    /// Claims a partition for the downlink from this topic of the centre.
    pub(crate) async fn claim_filled(
        self: &Rc<Self>,
        source: &Source,
        topic: String,
    ) -> Option<Claimed> {
        let (shard, config) = (self.shard(), self.config());
        let mut claimed = source
            .claim(shard, &config.name, Some(topic.clone()))
            .await?;
        let Some(left) = claimed
            .cursor
            .take_if(|one| one.local_topic_id != source.key.topic_id)
        else {
            return Some(claimed);
        };
        let key = |topic_id| {
            StateKey::EarlierCursor(
                config.name.clone(),
                SourceKey {
                    topic_id,
                    ..source.key
                },
            )
            .encode()
        };
        let exists = shard
            .catalog()
            .topic_by_id(&left.local_topic_id.0)
            .is_some();
        if exists {
            let copy = (key(left.local_topic_id), left.encode());
            self.insist(source, StateRequest::Write(copy)).await?;
        }
        let stored = self
            .insist(source, StateRequest::Get(key(source.key.topic_id)))
            .await?;
        // A table is of no use without its older entries.
        let is_table = source.partition.config().cleanup_policy.is_compact;
        let effect = if let StateResponse::Found(value) = stored
            && let Ok(earlier) = Cursor::decode(&value)
        {
            claimed.cursor = Some(earlier);
            self.commands.expect_repeats(source.key);
            "it continues where it stopped, so the records since then are copied again"
        } else if (exists || is_table) && config.downlink.start == Start::Earliest {
            self.commands.expect_repeats(source.key);
            "all records that the centre has are copied again"
        } else {
            claimed.cursor = Some(left);
            "it gets only the records that were not copied before"
        };
        let local = source.partition.topic();
        let text =
            format!("downlink: topic {topic} now goes to another local topic, {local}: {effect}");
        self.uplink.input(|mirror, now| mirror.warn(now, &text));
        Some(claimed)
    }

    /// Repeats a request until it succeeds; `None` if the leadership ends first.
    async fn insist(&self, source: &Source, request: StateRequest) -> Option<StateResponse> {
        loop {
            let response = state::request(self.shard(), request.clone()).await;
            if response.is_some() || source.is_deposed() {
                return response.filter(|_| !source.is_deposed());
            }
            task::sleep(MIRROR_CLAIM_RETRY).await;
        }
    }
}
