//! Finds the topics whose partitions have numbers at the centre that break a join by key.
//!
//! Kafka Streams joins partition N of one topic only with partition N of another. Releases up to
//! 0.3.0 rotated the numbers of each topic differently, and a forwarded partition never moves.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::mirror_status::{Lane, Mirror};
use config::mirror::MirrorConfig;
use health::Finding;

/// Topics that the warning names; it counts the others.
const NAMED_TOPICS_MAX: usize = 10;

/// Where the partitions of one topic go.
#[derive(Default)]
struct Placement {
    source_count: u64,
    target_count: u64,
    /// The target partition of each source partition that has one.
    targets: BTreeMap<u64, u64>,
    /// With `partitions = "key"`, the key decides.
    is_by_key: bool,
}

impl Placement {
    /// Whether a partition has lost its number although the target is no larger than the source.
    fn is_rotated(&self) -> bool {
        let is_moved =
            |(source, target): (&u64, &u64)| source.checked_rem(self.target_count) != Some(*target);
        self.source_count >= self.target_count && self.targets.iter().any(is_moved)
    }

    /// Whether both could be joined by their counts, but send the same partition to different ones.
    fn disagrees_with(&self, other: &Self) -> bool {
        let differs = |(source, target)| {
            other
                .targets
                .get(source)
                .is_some_and(|other| other != target)
        };
        (self.source_count, self.target_count) == (other.source_count, other.target_count)
            && self.targets.iter().any(differs)
    }
}

/// `status` is the mirror's object in `GET /mirrors`, and `target_counts` has the partition counts
/// of its targets.
pub(super) fn examine(
    mirror: &MirrorConfig,
    status: Option<&Mirror>,
    target_counts: &BTreeMap<String, u64>,
) -> Option<Finding> {
    let topics = unjoinable(&status?.lanes, target_counts);
    // A target without {topic} merges the topics, so there is nothing to join.
    if topics.is_empty() || !mirror.target.is_reversible() {
        return None;
    }
    let mut names = Vec::from_iter(topics.iter().copied().take(NAMED_TOPICS_MAX)).join(", ");
    if let others @ 1.. = topics.len().saturating_sub(NAMED_TOPICS_MAX) {
        names = format!("{names} and {others} more");
    }
    let detail = format!(
        "a join by key at the centre misses records of {names}: their partitions have other \
         numbers there"
    );
    let target = mirror.target.pattern();
    let advice = format!(
        "if you join them, set the mirror's target = \"{target}.v2\"; it then sends all stored \
         records to new topics with matching partitions"
    );
    Some(Finding::warning(&format!("joins {}", mirror.name), detail).advise(advice))
}

fn unjoinable<'a>(lanes: &'a [Lane], target_counts: &BTreeMap<String, u64>) -> BTreeSet<&'a str> {
    let mut placements: BTreeMap<&str, Placement> = BTreeMap::new();
    for lane in lanes {
        let Some(target_count) = target_counts.get(&lane.target_topic) else {
            continue;
        };
        // The lanes that retry dead letters have the partition -1.
        let Ok(source) = u64::try_from(lane.partition) else {
            continue;
        };
        let placement = placements.entry(&lane.topic).or_default();
        placement.source_count = placement.source_count.max(source.saturating_add(1));
        placement.target_count = *target_count;
        placement.is_by_key |= lane.lane > 0;
        let target = lane
            .target_partition
            .and_then(|index| u64::try_from(index).ok());
        placement
            .targets
            .extend(target.map(|target| (source, target)));
    }
    placements.retain(|_, placement| !placement.is_by_key);
    let (rotated, others): (Vec<_>, Vec<_>) =
        (placements.iter()).partition(|(_, placement)| placement.is_rotated());
    let disagreeing = others
        .iter()
        .filter(|(_, placement)| (others.iter()).any(|(_, other)| placement.disagrees_with(other)));
    let mut topics = BTreeSet::new();
    topics.extend(rotated.iter().chain(disagreeing).map(|(topic, _)| **topic));
    topics
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::unjoinable;

    #[test]
    fn rotated_topics_are_named_and_those_that_agree_are_not() {
        let topics: [(&str, u64, &[u64]); 8] = [
            ("kept", 3, &[0, 1, 2]),
            ("rotated", 3, &[1, 2, 0]),
            ("folded", 2, &[0, 1, 0, 1]),
            ("spread-a", 12, &[7]),
            ("spread-b", 12, &[7]),
            ("apart-a", 12, &[3, 4]),
            ("apart-b", 12, &[9, 10]),
            ("single", 1, &[0]),
        ];
        let (mut lanes, mut counts) = (Vec::new(), BTreeMap::new());
        for (topic, count, targets) in topics {
            counts.insert(topic.to_owned(), count);
            lanes.extend(targets.iter().enumerate().map(|(partition, target)| {
                let lane = json!({
                    "topic": topic, "partition": partition, "lane": 0,
                    "target_topic": topic, "target_partition": target,
                    "cursor": 0, "high_watermark": 0,
                    "lag_records": 0, "mirrored_records": 0, "missing_records": 0,
                });
                serde_json::from_value::<super::Lane>(lane).unwrap()
            }));
        }
        let found = Vec::from_iter(unjoinable(&lanes, &counts));
        assert_eq!(found, ["apart-a", "apart-b", "rotated"]);
    }
}
