//! Compares the downlink's local topics with the `cleanup.policy` of the centre's.

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use health::tables::{Problem, Tables};
use mirror_client::creation::TopicSettings;
use mirror_downlink::Start;
use mirror_policy::cleanup::{CleanupPolicy, Difference, compare};

use crate::downlink::Downlinks;
use crate::link::connection::Host;

pub(crate) fn report(shard: &Shard, facts: &mut Tables) {
    for downlink in Downlinks::of(shard).runners.borrow().iter() {
        for lane in downlink.status().lanes {
            let policy = downlink.cleanup_policy(&lane.local_topic);
            let Some(CleanupPolicy::Compact(times)) = policy else {
                continue;
            };
            let is_table = times.retention_ms.is_none();
            if is_table && lane.gaps > 0 {
                facts.add(&lane.local_topic, Problem::Diverged);
            } else if is_table && lane.recreations > 0 {
                facts.add(&lane.local_topic, Problem::Recreated);
            }
        }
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
    let local = TopicSettings::from(&*copy.config()).cleanup_policy();
    if centre == CleanupPolicy::Unknown && !local.is_compact() {
        return Some(Problem::UnknownPolicy);
    }
    Some(match compare(centre, local)? {
        Difference::CopyExpires => Problem::CopyExpires,
        // A new gateway builds the same table from the whole history.
        Difference::CopyCompacts if centre == CleanupPolicy::Keep => return None,
        Difference::CopyCompacts => Problem::CentreExpires,
    })
}
