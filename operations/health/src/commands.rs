//! Commands that are not published because an earlier gateway of the site may have had them.

use std::collections::BTreeMap;

use crate::text::count;
use crate::{Facts, Finding};

/// What one shard knows of this.
#[derive(Debug, Default)]
pub struct Commands {
    /// Mirrors, each with a number of commands that await the owner's decision; only on shard 0.
    pub held: Vec<(String, u64)>,
    /// Mirrors, each with the commands since the start that the site certainly had before.
    pub repeats: Vec<(String, u64)>,
    /// The mirrors whose centre does not keep the downlink's position.
    pub refused_groups: Vec<RefusedGroup>,
}

/// A consumer group that a mirror cannot use.
#[derive(Debug)]
pub struct RefusedGroup {
    /// The name of the mirror.
    pub mirror: String,
    /// The name of the group.
    pub group: String,
    /// The name of the centre's error code.
    pub error: &'static str,
}

fn sums<'a>(counts: impl Iterator<Item = &'a (String, u64)>) -> BTreeMap<&'a str, u64> {
    let mut sums = BTreeMap::new();
    for (mirror, number) in counts {
        *sums.entry(mirror.as_str()).or_default() += number;
    }
    sums
}

pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let shards = || facts.shards.iter().map(|shard| &shard.forwarding.commands);
    let mut findings = Vec::new();
    for (mirror, number) in sums(shards().flat_map(|shard| &shard.held)) {
        let detail = format!(
            "mirror {mirror} holds {}: this gateway is new or restored, and has not seen a \
             device receive them",
            count(number, "command")
        );
        let advice = format!(
            "run `sluice mirror commands {mirror} --discard`, or `sluice mirror commands {mirror} \
             --deliver` if the devices still need them"
        );
        findings.push(Finding::warning(&format!("commands {mirror}"), detail).advise(advice));
    }
    for (mirror, number) in sums(shards().flat_map(|shard| &shard.repeats)) {
        let detail = format!(
            "mirror {mirror} has not published {} that the site had before",
            count(number, "command")
        );
        findings.push(Finding::ok(&format!("repeats {mirror}"), detail));
    }
    let mut refused = BTreeMap::new();
    for group in shards().flat_map(|shard| &shard.refused_groups) {
        refused.insert(&group.mirror, group);
    }
    // No warning, because commands arrive without that right.
    for RefusedGroup {
        mirror,
        group,
        error,
    } in refused.into_values()
    {
        let detail = format!(
            "the centre does not keep the downlink's position ({error}), so a restored disk image \
             may repeat commands; allow the site to read the group {group}"
        );
        findings.push(Finding::skipped(&format!("position {mirror}"), detail));
    }
    findings
}
