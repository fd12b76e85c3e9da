//! Whether one topic keeps a shard busy while the others have little to do.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Finding;
use crate::text::count;

/// The topics that a shard tracks. One with a third of the load is always among them.
const TRACKED_TOPICS: usize = 16;

/// The heaviest topics of a shard in fixed memory, by the Space-Saving algorithm.
#[derive(Debug, Default)]
pub struct TopicWeights([([u8; 16], u64); TRACKED_TOPICS]);

impl TopicWeights {
    /// Counts work for the topic with this id.
    pub fn add(&mut self, topic_id: [u8; 16], weight: u64) {
        if let Some(known) = self.0.iter_mut().find(|one| one.0 == topic_id) {
            known.1 += weight;
        } else if let Some(lightest) = self.0.iter_mut().min_by_key(|one| one.1) {
            *lightest = (topic_id, lightest.1 + weight);
        }
    }

    /// The heaviest topic, if it has more than a third of the work.
    pub fn dominant(&self) -> Option<[u8; 16]> {
        let total: u64 = self.0.iter().map(|one| one.1).sum();
        let (topic_id, weight) = self.0.iter().max_by_key(|one| one.1)?;
        (3 * weight > total).then_some(*topic_id)
    }
}

/// CPU time in one interval.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// The length of the interval.
    pub elapsed: Duration,
    /// Of one shard's thread and its compute thread.
    pub own: Duration,
    /// Of the whole process.
    pub process: Duration,
    /// The shards of the process.
    pub shards: u32,
    /// The CPUs that they may use.
    pub processors: u32,
}

impl Usage {
    /// Whether the shard used half of a CPU, or of its part of fewer CPUs than shards.
    pub fn is_busy(&self) -> bool {
        self.own * 2 * self.shards >= self.elapsed * self.processors.min(self.shards)
    }

    /// The shard's percentage of the process, if it used twice the mean of the other shards.
    pub fn excessive_percent(&self) -> Option<u32> {
        let others = self.process.saturating_sub(self.own);
        let percent = (self.own.as_micros() * 100).checked_div((self.own + others).as_micros())?;
        let is_excessive = self.own * self.shards.saturating_sub(1) > others * 2;
        u32::try_from(percent).ok().filter(|_| is_excessive)
    }
}

/// A busy shard and its topic, as in the body of `GET /config`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Bottleneck {
    /// The topic's name.
    pub topic: String,
    /// The topic belongs to the broker.
    pub is_internal: bool,
    /// Its partitions.
    pub partitions: u64,
    /// Those that take MQTT messages, if a rule sends it any.
    pub mqtt_partitions: Option<u64>,
    /// The partitions that would give each shard of each node a leader.
    pub partitions_needed: u64,
    /// The shards of this node that have one of its partitions.
    pub used_shards: u64,
    /// The shards of this node.
    pub shards: u64,
    /// The busy one.
    pub shard: u16,
    /// Its part of the process's CPU time.
    pub cpu_percent: u32,
}

impl Bottleneck {
    /// The warning of `sluice doctor`.
    pub fn finding(&self) -> Finding {
        let detail = format!(
            "topic {} limits the broker: it has {} on {} of {} shards, and under load shard {} did \
             {}% of all work",
            self.topic,
            count(self.partitions, "partition"),
            self.used_shards,
            self.shards,
            self.shard,
            self.cpu_percent
        );
        Finding::warning("partitions", detail).advise(self.advice())
    }

    fn advice(&self) -> String {
        const USE_ADDED: &str =
            "restart with mqtt.use.added.partitions = true while no MQTT subscriber lags";
        // Existing partitions do not move, so the unused shards need as many each.
        let even = (self.partitions * self.shards).div_ceil(self.used_shards.max(1));
        let needed = self.partitions_needed.max(even);
        let add = format!(
            "run `sluice topic alter {} --partitions {needed}`",
            self.topic
        );
        match self.mqtt_partitions {
            _ if self.is_internal => "its partitions are fixed; send fewer retained or QoS 2 \
                                      messages, offset commits or transactions, whichever it stores"
                .to_owned(),
            Some(_) if needed > self.partitions => format!("{add}; for MQTT, then {USE_ADDED}"),
            None if needed > self.partitions => {
                format!("{add}; keys then move to other partitions")
            }
            Some(used) if used < self.partitions => format!("MQTT uses only {used}; {USE_ADDED}"),
            Some(_) | None => "spread its records over more keys, and its clients over more \
                               connections"
                .to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Bottleneck, Duration, TopicWeights, Usage};

    #[test]
    fn a_heavy_topic_is_found_among_many_light_ones() {
        for (heavy, expected) in [(0, None), (1, Some([255; 16]))] {
            let mut weights = TopicWeights::default();
            for light in 1..200 {
                weights.add([light; 16], 1);
                weights.add([255; 16], heavy);
            }
            assert_eq!(weights.dominant(), expected);
        }
    }

    #[test]
    fn only_a_busy_shard_far_above_the_others_is_a_limit() {
        let judge = |own_ms, process_ms, shards, processors| {
            let usage = Usage {
                elapsed: Duration::from_secs(1),
                own: Duration::from_millis(own_ms),
                process: Duration::from_millis(process_ms),
                shards,
                processors,
            };
            usage.excessive_percent().filter(|_| usage.is_busy())
        };
        assert_eq!(judge(900, 3000, 16, 16), Some(30));
        assert_eq!(judge(900, 12_000, 16, 16), None);
        assert_eq!(judge(300, 1000, 16, 16), None);
        assert_eq!(judge(300, 1000, 16, 2), Some(30));
        assert_eq!(judge(1000, 1000, 1, 4), None);
    }

    #[test]
    fn the_advice_depends_on_the_cause() {
        for (partitions, used_shards, mqtt_partitions, expected) in [
            (1, 1, None, "--partitions 8`; keys"),
            (8, 2, Some(8), "--partitions 32`; for MQTT"),
            (8, 8, Some(1), "MQTT uses only 1"),
            (8, 8, Some(8), "more keys"),
        ] {
            let found = Bottleneck {
                partitions,
                used_shards,
                mqtt_partitions,
                partitions_needed: 8,
                shards: 8,
                ..Bottleneck::default()
            };
            assert!(found.advice().contains(expected), "{}", found.advice());
        }
    }
}
