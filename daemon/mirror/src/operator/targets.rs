//! The problems of a mirror's targets, for the health checks.

use health::targets::{HarmfulTarget, Problem};
use mirror::TargetProblem;
use mirror_policy::cleanup::Difference;
use mirror_policy::topic_names::matches;

use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// Those that the owner has not accepted with `unchecked.topics`.
pub(super) fn harmful_targets(runner: &Runner) -> Vec<HarmfulTarget> {
    let config = runner.config();
    let events_topic = runner.shard().settings().mqtt_events_topic.clone();
    let mut harmful = Vec::new();
    for (topic, problem) in runner.inspect(|mirror, _| mirror.target_problems()) {
        let mut patterns = config.unchecked_topics.iter();
        if patterns.any(|pattern| matches(pattern, &topic)) {
            continue;
        }
        let is_events = events_topic.as_ref() == Some(&topic);
        let problem = match problem {
            TargetProblem::Policy(_) if !config.target.is_reversible() => Problem::MergedCompacts,
            // Compacted connection events list who is online.
            TargetProblem::Policy(Difference::CopyCompacts) if is_events => continue,
            TargetProblem::Policy(Difference::CopyCompacts) => Problem::Compacts,
            TargetProblem::Policy(Difference::CopyExpires) => Problem::Expires,
            TargetProblem::SingleReplica => Problem::SingleReplica,
        };
        harmful.push(HarmfulTarget {
            mirror: config.name.clone(),
            target: runner.inspect(|mirror, _| mirror.target_of(&topic)),
            topic,
            problem,
        });
    }
    harmful
}
