//! Connects a forwarding bridge to the node's loss list.

use std::rc::Rc;

use mirror::{Outcome, Outcomes};
use node::losses::{self, Cause, Loss, LostFrom, Recipient, RecipientKind};
use node::shard::Shard;

use super::state::log_key;

/// Records what a bridge has skipped or delivered; returns its total of lost records.
pub(super) fn record_outcomes(shard: &Rc<Shard>, name: &str, outcomes: Outcomes) -> u64 {
    let (bridge, catalog) = (Recipient::new(RecipientKind::Bridge, name), shard.catalog());
    for (key, outcome, offsets) in outcomes.into_ranges() {
        if key.partition == bridge::RETRY_PARTITION {
            // The deletion of dead letters has recorded them.
            continue;
        }
        let key = log_key(key);
        match (outcome, catalog.topic_by_id(&key.topic_id)) {
            (Outcome::Delivered, _) => losses::record_delivery(shard, key, &bridge, &offsets),
            (Outcome::Skipped, Some(topic)) => {
                let source = LostFrom {
                    key,
                    topic: topic.name.to_string(),
                };
                losses::record_skip(
                    shard,
                    Loss::new(source, bridge.clone(), offsets, Cause::Unknown),
                );
            }
            // The deletion of the topic has recorded the backlog.
            (Outcome::Skipped, None) => {}
        }
    }
    shard.process().losses.count(RecipientKind::Bridge, name)
}
