//! Connects a bridge to the node's loss list.

use std::rc::Rc;

use daemon_node::losses;
use daemon_node::shard::Shard;
use mirror::{Outcome, Outcomes};
use storage_policy::losses::{Cause, Loss, LostFrom, Recipient, RecipientKind};

use super::state::{forwarding, log_key};

/// Counts a message of the remote broker that the bridge with this client id acknowledges and
/// cannot store.
pub(super) fn count_dropped(shard: &Shard, client_id: &str, cause: Cause) {
    let bridges = forwarding(shard).bridges.borrow();
    let bridge = bridges
        .iter()
        .find(|bridge| *bridge.client_id() == *client_id);
    let name = bridge.map_or(client_id, |bridge| &bridge.config.name);
    losses::count_refusal(
        shard,
        Recipient::new(RecipientKind::IncomingBridge, name),
        cause,
    );
}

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
