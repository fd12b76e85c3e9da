//! Topics at the centre that may lose records which the gateway has delivered.

use std::collections::{BTreeMap, BTreeSet};

use crate::text::count;
use crate::{Facts, Finding};

/// What is wrong with a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// It is compacted, and its source is not.
    Compacts,
    /// It is compacted, and merges several topics.
    MergedCompacts,
    /// Retention deletes its records, and its source keeps the last one of each key.
    Expires,
    /// It has one replica, and the centre has several brokers.
    SingleReplica,
}

/// A forwarded topic whose target has a problem.
#[derive(Debug)]
pub struct HarmfulTarget {
    /// The name of the mirror.
    pub mirror: String,
    /// The local topic.
    pub topic: String,
    /// The topic at the centre.
    pub target: String,
    /// What is wrong.
    pub problem: Problem,
}

/// One warning for each mirror and problem, because a default of the centre affects all targets.
pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut groups = BTreeMap::new();
    let shards = facts.shards.iter();
    for harmful in shards.flat_map(|shard| &shard.forwarding.harmful_targets) {
        let group = groups.entry((&harmful.mirror, harmful.problem));
        let (_, targets) = group.or_insert_with(|| (harmful, BTreeSet::new()));
        targets.insert(&harmful.target);
    }
    let groups = groups.into_values();
    groups
        .map(|(first, targets)| finding(first, targets.len() - 1))
        .collect()
}

fn finding(harmful: &HarmfulTarget, other_count: usize) -> Finding {
    let HarmfulTarget {
        mirror,
        topic,
        target,
        problem,
    } = harmful;
    let set_policy = |policy: &str| {
        format!("at the centre, run `sluice topic alter {target} --set cleanup.policy={policy}`")
    };
    let (harm, remedy) = match problem {
        Problem::Compacts => (
            format!(
                "is compacted, and its source {topic} is not, so the centre keeps only the \
                     last record of each key"
            ),
            set_policy("delete"),
        ),
        Problem::MergedCompacts => (
            "is compacted, although it merges topics, so the centre keeps only the last record \
             of each key"
                .to_owned(),
            set_policy("delete"),
        ),
        Problem::Expires => (
            format!(
                "deletes old records, and its source {topic} is compacted, so the centre loses \
                     the keys that do not change"
            ),
            set_policy("compact"),
        ),
        Problem::SingleReplica => (
            "has one replica, so one failed disk there loses its records".to_owned(),
            "reassign it to more brokers, and raise default.replication.factor at the centre"
                .to_owned(),
        ),
    };
    let others = match other_count {
        0 => String::new(),
        _ => format!(
            "; the same holds for {}",
            count(other_count as u64, "other topic")
        ),
    };
    let detail = format!("topic {target} at the centre {harm}{others}");
    Finding::warning(&format!("targets {mirror}"), detail).advise(format!(
        "{remedy}; if it is intended, add \"{topic}\" to unchecked.topics of mirror {mirror}"
    ))
}
