//! Finds the topics whose partitions at the centre break a join by key, or stay unused.
//!
//! Kafka Streams joins partition N of one topic only with partition N of another. A forwarded
//! partition never moves, so the numbers no longer fit once the source or the target has grown.
//! Releases up to 0.3.0 also rotated the numbers of each topic differently.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::mirror_status::{Lane, Mirror};
use daemon_config::mirror::MirrorConfig;
use daemon_outbound::sample::Sampler;
use health::Finding;
use health::keys::PartitionerSample;
use kafka_lite::partitioner::partition_of;
use mirror::PartitionMapping;
use mirror::options::sticky_partition;
use mirror_policy::limits::KEY_LANES_MAX;
use mirror_state::origin::origins;

use super::rights::Subject;
use super::shared_keys::Leaders;

/// Topics that a warning names; it counts the others.
const NAMED_TOPICS_MAX: usize = 10;

/// Ends the advice to change `target`.
const RENAMED: &str = "; every target gets a new name, to which its consumers must move";

/// Where the partitions of one topic go.
#[derive(Default)]
struct Placement<'a> {
    target_topic: &'a str,
    source_count: i32,
    target_count: i32,
    /// The target partition of each source partition that has one.
    targets: BTreeMap<i32, i32>,
    /// Over how many target partitions the keys of each source partition are spread.
    lane_counts: BTreeMap<i32, i32>,
}

/// By source topic.
type Placements<'a> = BTreeMap<&'a str, Placement<'a>>;

impl Placement<'_> {
    /// Whether a partition has lost its number although the target is no larger than the source.
    fn is_rotated(&self) -> bool {
        let is_moved =
            |(source, target): (&i32, &i32)| source.checked_rem(self.target_count) != Some(*target);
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

    /// Whether it has begun with `partitions = "key"` and a target of several partitions.
    fn is_by_key(&self) -> bool {
        self.lane_counts.values().any(|count| *count > 1)
    }

    /// Whether its keys are spread over fewer partitions than a new mirror would use.
    fn has_too_few_lanes(&self) -> bool {
        let wanted = self.target_count.min(KEY_LANES_MAX);
        self.lane_counts.values().any(|count| *count < wanted)
    }

    /// Whether a partition is where a smaller target would have it, and the present one would not.
    fn is_outgrown(&self, site: &str) -> bool {
        let is_placed_for = |count: i32| {
            self.targets.iter().all(|(source, target)| {
                *target == sticky_partition(site, *source, self.source_count, count)
            })
        };
        self.source_count < self.target_count
            && !is_placed_for(self.target_count)
            && (1..self.target_count).any(is_placed_for)
    }
}

/// `status` is the mirror's object in `GET /mirrors`, and `target_counts` has the partition counts
/// of its targets.
pub(super) fn examine(
    mirror: &MirrorConfig,
    status: Option<&Mirror>,
    target_counts: &BTreeMap<String, i32>,
) -> Vec<Finding> {
    let Some(status) = status else {
        return Vec::new();
    };
    let placements = placements(&status.lanes, target_counts);
    let findings = [
        broken_joins(mirror, &placements),
        grown_targets(mirror, &placements),
    ];
    findings.into_iter().flatten().collect()
}

/// The targets whose keys are not where Kafka's producers put them. A fleet's own topics are like
/// that on purpose, so it is a warning only if a sample has the keys of such a producer.
pub(super) fn misplaced_keys(
    subject: &Subject<'_>,
    target_counts: &BTreeMap<String, i32>,
    leaders: &Leaders,
    sampler: &mut Sampler<'_>,
) -> Option<Finding> {
    let mirror = subject.mirror;
    if mirror.mapping == PartitionMapping::Key {
        return other_partitioner(mirror, leaders, sampler);
    }
    let status = subject.status?;
    let mut suspects = BTreeMap::new();
    for placement in placements(&status.lanes, target_counts).into_values() {
        let keeps_hashes = placement.source_count.checked_rem(placement.target_count) == Some(0);
        if !keeps_hashes && !placement.is_by_key() {
            suspects.extend(leaders.get_key_value(placement.target_topic));
        }
    }
    sampler.plan(suspects.values().map(|leaders| leaders.len()).sum());
    let mut shared = Vec::new();
    for (&topic, leaders) in &suspects {
        let mut has_producer = false;
        let sampled = sampler.read(topic, leaders, &mut |record| {
            has_producer |= record.key.is_some() && origins(record.headers).next().is_none();
            !has_producer
        });
        shared.extend(has_producer.then(|| topic.clone()));
        if sampled.is_err() {
            break;
        }
    }
    let name = format!("key placement {}", mirror.name);
    let cause = "the mirror does not put keys in the partitions that Kafka's producers choose";
    let finding = if let Some(topics) = list(shared) {
        let harm = "joins and the order by key fail";
        Finding::warning(
            &name,
            format!("{cause}, and another producer writes to {topics}: {harm}"),
        )
    } else {
        let topics = list(suspects.into_keys().cloned().collect())?;
        Finding::ok(
            &name,
            format!("{cause}, which matters if they share or join {topics}"),
        )
    };
    Some(finding.advise(health::keys::REKEY_ADVICE))
}

/// The mirror places keys like Kafka's Java producer, but librdkafka's default does not.
fn other_partitioner(
    mirror: &MirrorConfig,
    leaders: &Leaders,
    sampler: &mut Sampler<'_>,
) -> Option<Finding> {
    let targets = leaders.iter().filter(|(_, leaders)| leaders.len() > 1);
    sampler.plan(targets.clone().map(|(_, leaders)| leaders.len()).sum());
    let mut topics = Vec::new();
    for (topic, leaders) in targets {
        let partition_count = leaders.keys().last()?.saturating_add(1);
        let mut sample = PartitionerSample::default();
        for (&partition, leader) in leaders {
            let only_this = BTreeMap::from([(partition, leader.clone())]);
            let sampled = sampler.read(topic, &only_this, &mut |record| {
                if let (Some(key), None) = (record.key, origins(record.headers).next()) {
                    sample.add(partition, partition_count, |count| partition_of(key, count));
                }
                true
            });
            // The check of the rights reports that.
            if sampled.is_err() {
                break;
            }
        }
        topics.extend(sample.has_other_partitioner().then(|| topic.clone()));
    }
    let detail = format!(
        "another producer puts keys into other partitions of {} than the mirror and Kafka's Java \
         producer do: joins and the order by key fail",
        list(topics)?
    );
    let advice = "give that producer Kafka's partitioner; for librdkafka, set \
                  partitioner=murmur2_random. The warning ends when its newer records prevail";
    Some(Finding::warning(&format!("key placement {}", mirror.name), detail).advise(advice))
}

fn broken_joins(mirror: &MirrorConfig, placements: &Placements<'_>) -> Option<Finding> {
    // A target without {topic} merges the topics, so there is nothing to join.
    if !mirror.target.is_reversible() {
        return None;
    }
    let mut topics = BTreeMap::new();
    for topic in unjoinable(placements) {
        topics.insert(topic, topic.to_owned());
    }
    for (topic, placement) in placements {
        let here = placement.source_count;
        let there = placement.target_count;
        // With `preserve` the added partitions wait, and with `key` the counts may differ.
        if here > there && mirror.mapping == PartitionMapping::Sticky && !placement.is_by_key() {
            topics.insert(
                *topic,
                format!("{topic} ({here} partitions here, {there} there)"),
            );
        }
    }
    let detail = format!(
        "a join by key at the centre misses records of {}: their partitions have other numbers \
         there",
        list(topics.into_values().collect())?
    );
    let target = mirror.target.pattern();
    let mut advice = format!(
        "if you join them, set the mirror's target = \"{target}.v2\"; it then sends all stored \
         records to new topics with matching partitions"
    );
    if !mirror.create_topics {
        advice.push_str(", which you must create with the partition counts that they have here");
    }
    advice.push_str(RENAMED);
    Some(Finding::warning(&format!("joins {}", mirror.name), detail).advise(advice))
}

fn grown_targets(mirror: &MirrorConfig, placements: &Placements<'_>) -> Option<Finding> {
    let site = mirror.site_name();
    let has_grown = |placement: &&Placement<'_>| match mirror.mapping {
        PartitionMapping::Key => placement.has_too_few_lanes(),
        PartitionMapping::Sticky => {
            !mirror.target.has_site() && !placement.is_by_key() && placement.is_outgrown(&site)
        }
        PartitionMapping::Preserve => false,
    };
    let mut targets = BTreeSet::new();
    for placement in placements.values().filter(has_grown) {
        let topic = placement.target_topic;
        targets.insert(format!("{topic} ({} partitions)", placement.target_count));
    }
    let detail = format!(
        "the records stay in the first partitions of {}: sites do not move to partitions that are \
         added to a target",
        list(targets.into_iter().collect())?
    );
    let name = &mirror.name;
    let finding = Finding::warning(&format!("partitions {name}"), detail);
    let has_single_lanes = !placements
        .values()
        .filter(has_grown)
        .any(Placement::is_by_key);
    if mirror.mapping == PartitionMapping::Key && has_single_lanes {
        return Some(finding.advise(health::keys::REKEY_ADVICE));
    }
    let target = mirror.target.pattern();
    let mut advice = format!(
        "create each such topic again, with .v2 after its name and with the same partitions and \
         rights; then, at each site, set the mirror's target = \"{target}.v2\""
    );
    // The number of lanes is stored under the mirror's name.
    if mirror.mapping == PartitionMapping::Key {
        advice += &format!(" and name = \"{name}.v2\", and run `sluice mirror forget {name}`");
    }
    advice.push_str("; all stored records are sent again");
    advice.push_str(RENAMED);
    Some(finding.advise(advice))
}

/// `None` without names.
fn list(mut names: Vec<String>) -> Option<String> {
    let others = names.len().saturating_sub(NAMED_TOPICS_MAX);
    names.truncate(NAMED_TOPICS_MAX);
    let text = names.join(", ");
    if others > 0 {
        return Some(format!("{text} and {others} more"));
    }
    (!names.is_empty()).then_some(text)
}

fn placements<'a>(lanes: &'a [Lane], target_counts: &BTreeMap<String, i32>) -> Placements<'a> {
    let mut placements = Placements::new();
    // The lanes that retry dead letters have the partition -1.
    for lane in lanes.iter().filter(|lane| lane.partition >= 0) {
        let Some(target_count) = target_counts.get(&lane.target_topic) else {
            continue;
        };
        let placement = placements.entry(&lane.topic).or_default();
        placement.target_topic = &lane.target_topic;
        placement.source_count = placement.source_count.max(lane.partition.saturating_add(1));
        placement.target_count = *target_count;
        let lane_count = placement.lane_counts.entry(lane.partition).or_default();
        *lane_count = lane.lane.saturating_add(1).max(*lane_count);
        if let Some(target) = lane.target_partition {
            placement.targets.insert(lane.partition, target);
        }
    }
    placements
}

fn unjoinable<'a>(placements: &Placements<'a>) -> BTreeSet<&'a str> {
    let (rotated, others): (Vec<_>, Vec<_>) = placements
        .iter()
        .filter(|(_, placement)| !placement.is_by_key())
        .partition(|(_, placement)| placement.is_rotated());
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

    use super::{placements, unjoinable};

    #[test]
    fn rotated_topics_are_named_and_those_that_agree_are_not() {
        let topics: [(&str, i32, &[i32]); 8] = [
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
        let found = Vec::from_iter(unjoinable(&placements(&lanes, &counts)));
        assert_eq!(found, ["apart-a", "apart-b", "rotated"]);
    }
}
