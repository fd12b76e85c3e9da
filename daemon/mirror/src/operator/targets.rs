//! The problems of a mirror's targets, for the health checks.

use health::targets::{HarmfulTarget, Problem};
use mirror::TargetProblem;
use mirror::cleanup::Difference;
use mirror::topic_names::matches;

use crate::forward::runner::Runner;

/// Those that the owner has not accepted with `unchecked.topics`.
pub(super) fn harmful_targets(runner: &Runner) -> Vec<HarmfulTarget> {
    let config = runner.config();
    let mut harmful = Vec::new();
    for (topic, problem) in runner.inspect(|mirror, _| mirror.target_problems()) {
        let mut patterns = config.unchecked_topics.iter();
        if patterns.any(|pattern| matches(pattern, &topic)) {
            continue;
        }
        let problem = match problem {
            TargetProblem::Policy(_) if !config.target.is_reversible() => Problem::MergedCompacts,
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
