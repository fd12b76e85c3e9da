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

fn finding(topic: &str, problem: Problem) -> Finding {
    let name = format!("table {topic}");
    let copy_again = format!(
        "run `sluice topic delete {topic}` at this site; with downlink.start = \"earliest\", the \
         downlink then copies the topic again, with its cleanup.policy and all its entries"
    );
    match problem {
        Problem::CopyExpires => {
            let detail = format!(
                "topic {topic} is compacted at the centre, but retention deletes the entries of \
                 the local copy"
            );
            Finding::warning(&name, detail).advise(copy_again)
        }
        Problem::NotCompacted => {
            let detail = format!(
                "topic {topic} has a publish rule with retain=true but is not compacted, so \
                 retention deletes its desired values"
            );
            let advice = format!(
                "run `sluice topic alter {topic} -c cleanup.policy=compact`; if the topic comes \
                 from the centre, set that policy there too"
            );
            Finding::warning(&name, detail).advise(advice)
        }
        Problem::StartsAtLatest => {
            let detail = format!(
                "topic {topic} has a publish rule with retain=true, but downlink.start = \
                 \"latest\" leaves out the values from before the first start"
            );
            Finding::warning(&name, detail).advise(format!("remove that key, and {copy_again}"))
        }
        Problem::Withheld => {
            let detail = format!(
                "devices get the desired values of topic {topic} when the downlink has caught \
                 up: this copy is new or restored, and may be outdated"
            );
            Finding::warning(&name, detail).advise("check the link to the centre")
        }
        Problem::CentreExpires => {
            let detail = format!(
                "topic {topic} is compacted here but not at the centre, so a new gateway would \
                 lack its older entries; set cleanup.policy=compact there"
            );
            Finding::skipped(&name, detail)
        }
        Problem::UnknownPolicy => {
            let detail = format!(
                "the mirror may not read the centre's cleanup.policy for topic {topic}. If that \
                 topic is compacted, grant the mirror's user describe-configs on it, and \
                 {copy_again}"
            );
            Finding::skipped(&name, detail)
        }
    }
}
