//! The check of damaged files: which records they have cost.

use crate::text::count;
use crate::{Facts, Finding};

/// Partitions that the check names.
const NAMED_MAX: usize = 5;

/// What corrupt or unreadable files have cost one shard.
#[derive(Debug, Default)]
pub struct Damage {
    /// Offsets of existing partitions that were lost.
    pub lost_offsets: u64,
    /// The number of those partitions.
    pub partitions: u64,
    /// The losses of the last 7 days, such as `readings/0 at offset 5-9`.
    pub recent: Vec<String>,
    /// Files that were recovered without loss.
    pub repairs: u64,
}

/// Only a node that has met damage has this check. A loss is a warning while it is recent.
pub(crate) fn examine(facts: &Facts) -> Option<Finding> {
    let lost = facts.total(|one| one.damage.lost_offsets);
    if lost == 0 {
        let repairs = facts.total(|one| one.damage.repairs);
        let detail = format!(
            "recovered from {} without loss",
            count(repairs, "damaged file")
        );
        return (repairs > 0).then(|| Finding::ok("damage", detail));
    }
    let detail = format!(
        "up to {} of {} lost to corrupt or unreadable files",
        count(lost, "record"),
        count(facts.total(|one| one.damage.partitions), "partition"),
    );
    let mut recent = Vec::from_iter(
        facts
            .shards
            .iter()
            .flat_map(|one| one.damage.recent.clone()),
    );
    if recent.is_empty() {
        return Some(Finding::ok(
            "damage",
            format!("{detail}, more than 7 days ago"),
        ));
    }
    // Users' topics before the internal ones.
    recent.sort_by_key(|one| one.starts_with('_'));
    if recent.len() > NAMED_MAX {
        recent.truncate(NAMED_MAX);
        recent.push("and more".to_owned());
    }
    let check = Finding::warning("damage", format!("{detail}: {}", recent.join("; ")));
    Some(
        check.advise(
            "the broker continues; its log names the files. If this repeats, replace the disk",
        ),
    )
}
