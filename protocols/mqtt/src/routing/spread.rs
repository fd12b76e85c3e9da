//! Spreads MQTT's work over the shards when its messages go to few partitions.
//!
//! One partition keeps the order of a client's messages, but one shard then appends them all. That
//! shard gets fewer connections. If it would be the busiest even without any, another shard takes
//! over the dispatch: reading the partition, and selecting the messages of each shard.

use crate::limits::{APPEND_WORK_PER_MILLE, DISPATCH_WORK_PER_MILLE, SHARDS_PER_PARTITION_MAX};

/// The roles of the shards of one node.
#[derive(Debug)]
pub struct Spread {
    shard_count: u16,
    /// The shard of each partition; empty if there are enough partitions for all shards.
    owners: Vec<u16>,
}

impl Spread {
    /// `owners` has the shard of each partition that takes MQTT messages. They are assumed to get
    /// equal parts of the messages.
    #[must_use]
    pub fn new(shard_count: u16, owners: impl Iterator<Item = u16>) -> Self {
        let mut owners = Vec::from_iter(owners.take(shard_count.into()));
        if owners.len() == usize::from(shard_count) {
            owners.clear();
        }
        Self {
            shard_count,
            owners,
        }
    }

    /// Whether there are so few partitions that their shards limit the node.
    #[must_use]
    pub fn has_spare_shards(&self) -> bool {
        let needed_count = self.owners.len() * SHARDS_PER_PARTITION_MAX;
        !self.owners.is_empty() && usize::from(self.shard_count) > needed_count
    }

    /// The shard that reads the partitions of `owner` for all subscribers.
    #[must_use]
    pub fn dispatcher(&self, owner: u16) -> u16 {
        if !self.has_spare_shards() || !self.owners.contains(&owner) {
            return owner;
        }
        // The owner's neighbours get the next topics, such as MQTT's internal ones.
        (owner + (self.shard_count >> 1)) % self.shard_count
    }

    /// The shard for a new connection, given the number that each has. Beyond half of the node's
    /// limit the shards fill evenly, because each has an equal part of the memory.
    #[must_use]
    pub fn shard_for_connection(&self, counts: Vec<u64>, connections_max: u64) -> u16 {
        let total: u64 = counts.iter().sum();
        let mut loads = counts;
        let mut add = |shard: u16, work_per_mille: u64| {
            if let Some(load) = loads.get_mut(usize::from(shard)) {
                *load += (total * work_per_mille).div_euclid(1000 * self.owners.len() as u64);
            }
        };
        if total < connections_max >> 1 {
            for &owner in &self.owners {
                add(owner, APPEND_WORK_PER_MILLE);
                add(self.dispatcher(owner), DISPATCH_WORK_PER_MILLE);
            }
        }
        let least = (0..).zip(loads).min_by_key(|(_, load)| *load);
        least.map_or(0, |(shard, _)| shard)
    }
}

#[cfg(test)]
mod tests {
    use super::Spread;

    fn connect(shard_count: u16, owners: &[u16], count: u64) -> Vec<u64> {
        let spread = Spread::new(shard_count, owners.iter().copied());
        let mut counts = vec![0; shard_count.into()];
        for _ in 0..count {
            let shard = spread.shard_for_connection(counts.clone(), 16_000);
            counts[usize::from(shard)] += 1;
        }
        counts
    }

    #[test]
    fn the_shards_of_a_single_partition_get_few_connections() {
        let mut counts = connect(16, &[3], 1600);
        assert!(counts.remove(11) < 40);
        assert!(counts.remove(3) <= 1);
        assert!(counts.iter().all(|count| count.abs_diff(counts[0]) <= 1));
        assert!((400..480).contains(&connect(2, &[0], 1000)[0]));
    }

    #[test]
    fn connections_are_even_with_enough_partitions_and_near_the_limit() {
        assert_eq!(connect(4, &[0, 1, 2, 3, 0], 400), [100; 4]);
        assert_eq!(connect(4, &[], 400), [100; 4]);
        assert_eq!(connect(16, &[3], 9600), [600; 16]);
        assert_eq!(connect(1, &[0], 5), [5]);
    }

    #[test]
    fn only_a_node_with_spare_shards_moves_the_dispatch() {
        assert_eq!(Spread::new(16, 12..13).dispatcher(12), 4);
        assert_eq!(Spread::new(16, 12..13).dispatcher(5), 5);
        assert_eq!(Spread::new(8, 0..1).dispatcher(0), 0);
        assert_eq!(Spread::new(16, 0..4).dispatcher(0), 0);
        assert_eq!(Spread::new(16, 0..16).dispatcher(0), 0);
    }
}
