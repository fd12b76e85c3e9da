//! Compares the downlink's local topics with the `cleanup.policy` of the centre's.

use health::tables::{Problem, Tables};
use mirror::downlink::{CleanupPolicy, Start};
use node::partition::Partition;
use node::shard::Shard;

use super::MirrorService;
use super::connection::Host;

pub(super) fn report(service: &MirrorService, shard: &Shard, facts: &mut Tables) {
    for downlink in service.downlinks.borrow().iter() {
        for partition in shard.state().partitions().all() {
            let topic = partition.topic();
            let Some(policy) = downlink.cleanup_policy(topic) else {
                continue;
            };
            if let Some(problem) = difference(policy, &partition) {
                facts.add(topic, problem);
            }
            if downlink.config().downlink.start == Start::Latest
                && shard.settings().mqtt_publish_rules.retains(topic)
            {
                facts.add(topic, Problem::StartsAtLatest);
            }
        }
    }
}

fn difference(centre: CleanupPolicy, copy: &Partition) -> Option<Problem> {
    let config = copy.config();
    let local = &config.cleanup_policy;
    match centre {
        CleanupPolicy::Compact => local.is_delete.then_some(Problem::CopyExpires),
        CleanupPolicy::CompactAndDelete { .. } => {
            (!local.is_compact).then_some(Problem::CopyExpires)
        }
        CleanupPolicy::Delete => local.is_compact.then_some(Problem::CentreExpires),
        CleanupPolicy::Unknown => (!local.is_compact).then_some(Problem::UnknownPolicy),
    }
}
