//! Targets whose keys are not where Kafka's producers put them, in spite of `partitions = "key"`.

use std::collections::BTreeMap;

use crate::limits::{FOREIGN_KEYS_MIN, FOREIGN_KEYS_ONE_IN};
use crate::text::count;
use crate::{Facts, Finding};

/// How a mirror changes to `partitions = "key"`.
pub const REKEY_ADVICE: &str = "set the mirror's partitions = \"key\" and rekey = true; new \
    records then go by key, and nothing is sent again";

/// One such target.
#[derive(Debug)]
pub struct MisplacedKeys {
    /// The name of the mirror.
    pub mirror: String,
    /// The topic at the centre.
    pub target: String,
    /// The number of partitions for which the mirror places keys.
    pub used_count: i32,
    /// Those that it has.
    pub partition_count: i32,
    /// The mirror lacks `rekey = true`.
    pub is_rekey_off: bool,
    /// The mirror's memory may have allowed it no more partitions.
    pub is_limited: bool,
}

pub(crate) fn examine(facts: &Facts) -> Vec<Finding> {
    let mut by_mirror = BTreeMap::new();
    for keys in facts
        .shards
        .iter()
        .flat_map(|shard| &shard.forwarding.misplaced_keys)
    {
        by_mirror.entry(&keys.mirror).or_insert(keys);
    }
    by_mirror.into_values().map(finding).collect()
}

fn finding(keys: &MisplacedKeys) -> Finding {
    let mirror = &keys.mirror;
    let (used_count, partition_count) = (keys.used_count, keys.partition_count);
    let placement = match used_count == partition_count {
        true => "as for an earlier topic".to_owned(),
        false => format!(
            "as if it had {}",
            count(used_count.unsigned_abs().into(), "partition")
        ),
    };
    let detail = format!(
        "mirror {mirror} spreads keys over the {partition_count} partitions of topic {} \
         {placement}, so they are not where Kafka's producers put them",
        keys.target
    );
    let advice = match used_count {
        1 if keys.is_rekey_off => REKEY_ADVICE.to_owned(),
        1 => "raise `memory`, so that rekey can take effect".to_owned(),
        _ => format!(
            "a source keeps the number with which it began; if the centre joins by key, {}remove \
             the mirror, run `sluice mirror forget {mirror}`, and add it under a new name, which \
             sends all stored records again; otherwise remove the key `partitions`",
            if keys.is_limited {
                "raise `memory`, "
            } else {
                ""
            }
        ),
    };
    Finding::warning(&format!("key placement {mirror}"), detail).advise(advice)
}

/// Whether the other producers of a topic place keys as Kafka's Java producer and the mirror do.
#[derive(Debug, Default)]
pub struct PartitionerSample {
    keyed_count: u64,
    foreign_count: u64,
}

impl PartitionerSample {
    /// Takes another producer's record. `partition_for` gives the partition of its key in a topic
    /// of some size. It may be from before the topic grew to `partition_count`.
    pub fn add(
        &mut self,
        partition: i32,
        partition_count: i32,
        partition_for: impl Fn(i32) -> i32,
    ) {
        let mut earlier_counts = (partition.saturating_add(1)..=partition_count).rev();
        let is_explained = earlier_counts.any(|count| partition_for(count) == partition);
        self.keyed_count += 1;
        self.foreign_count += u64::from(!is_explained);
    }

    /// A few records that somebody has put into a partition by hand are no evidence.
    pub fn has_other_partitioner(&self) -> bool {
        self.foreign_count >= FOREIGN_KEYS_MIN
            && self.foreign_count.saturating_mul(FOREIGN_KEYS_ONE_IN) >= self.keyed_count
    }
}

#[cfg(test)]
mod tests {
    use super::PartitionerSample;

    /// Whether 100 keys, whose hashes are spread evenly, show another partitioner in 12 partitions.
    fn is_reported(partition_of: fn(i32) -> i32) -> bool {
        let mut sample = PartitionerSample::default();
        for number in 0..100 {
            let hash = number * 7919;
            sample.add(partition_of(hash), 12, |count| hash % count);
        }
        sample.has_other_partitioner()
    }

    #[test]
    fn only_another_hash_is_another_partitioner() {
        assert!(!is_reported(|hash| hash % 12));
        assert!(!is_reported(|hash| hash % 5), "the topic has grown");
        assert!(!is_reported(|hash| if hash == 0 { 11 } else { hash % 12 }));
        assert!(is_reported(|hash| hash % 101 % 12));
    }
}
