//! Compacted topics from the centre, and topics with desired state.

use std::collections::BTreeMap;

use crate::{Facts, Finding};

/// Why a local topic may lack the last value of a key. The first that applies is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    /// The centre keeps the last record of each key, and the local copy does not.
    CopyExpires,
    /// It has desired state, and is not compacted.
    NotCompacted,
    /// It has desired state, and the downlink does not copy existing records.
    StartsAtLatest,
    /// It has desired state that may be outdated.
    Withheld,
    /// The centre has lost or deleted records.
    Diverged,
    /// It has records of an earlier topic or centre, which is normal after a move.
    Recreated,
    /// Only the local copy is compacted.
    CentreExpires,
    /// The centre does not disclose its policy, and the local copy is not compacted.
    UnknownPolicy,
}

/// What one shard knows of them.
#[derive(Debug, Default)]
pub struct Tables {
    problems: BTreeMap<String, Problem>,
}

impl Tables {
    /// Notes a problem of a local topic.
    pub fn add(&mut self, topic: &str, problem: Problem) {
        let first = self.problems.entry(topic.to_owned()).or_insert(problem);
        *first = problem.min(*first);
    }
}

pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut all = Tables::default();
    for (topic, problem) in facts.shards.iter().flat_map(|shard| &shard.tables.problems) {
        all.add(topic, *problem);
    }
    all.problems
        .iter()
        .map(|(topic, problem)| finding(topic, *problem))
        .collect()
}

impl Problem {
    /// What follows the name of the topic.
    const fn description(self) -> &'static str {
        match self {
            Self::CopyExpires => {
                "is compacted at the centre, but retention deletes the entries of the local copy"
            }
            Self::NotCompacted => {
                "has a publish rule with retain=true but is not compacted, so retention deletes \
                 its desired values"
            }
            Self::StartsAtLatest => {
                "has a publish rule with retain=true, but downlink.start = \"latest\" leaves out \
                 the values from before the first start"
            }
            Self::Withheld => {
                "is a new or restored copy and may be outdated, so devices get its desired values \
                 when the downlink has caught up"
            }
            Self::Diverged => "may differ from the centre's, which has lost or deleted records",
            Self::Recreated => "may still have keys of the centre's earlier topic",
            Self::CentreExpires => {
                "is compacted here but not at the centre, so a new gateway would lack its older \
                 entries"
            }
            Self::UnknownPolicy => {
                "is not compacted here, and the mirror may not read its cleanup.policy at the \
                 centre"
            }
        }
    }
}

fn finding(topic: &str, problem: Problem) -> Finding {
    let copy_again = format!(
        "run `sluice topic delete {topic}` at this site; with downlink.start = \"earliest\", the \
         downlink then copies the topic again, with its cleanup.policy and all its entries"
    );
    let advice = match problem {
        Problem::CopyExpires | Problem::Diverged | Problem::Recreated => copy_again,
        Problem::NotCompacted => format!(
            "if it comes from the centre, set cleanup.policy=compact there and {copy_again}. For a \
             local topic, run `sluice topic alter {topic} -c cleanup.policy=compact`"
        ),
        Problem::StartsAtLatest => format!("remove that key, and {copy_again}"),
        Problem::Withheld => format!("check the uplink; if it works and this lasts, {copy_again}"),
        Problem::CentreExpires => "set cleanup.policy=compact there".to_owned(),
        Problem::UnknownPolicy => format!(
            "if it is compacted there, grant the mirror's user describe-configs on it, and \
             {copy_again}"
        ),
    };
    let name = format!("table {topic}");
    let detail = format!("topic {topic} {}", problem.description());
    // A healthy site can have these.
    if matches!(
        problem,
        Problem::Recreated | Problem::CentreExpires | Problem::UnknownPolicy
    ) {
        return Finding::skipped(&name, format!("{detail}; {advice}"));
    }
    Finding::warning(&name, detail).advise(advice)
}
