//! Where partitions begin with `latest`, whatever shard has them and whenever the gateway starts.

use std::ops::Range;

use kafka_lite::primitive::Uuid;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use mirror_downlink::Start;
use mirror_state::SourceKey;

use crate::{Random, World};

impl World {
    /// Records of a partition that came, when nothing is left to do.
    fn count(&mut self, partition: i32) -> usize {
        (0..500).for_each(|_| self.step());
        self.brought(partition, self.centre.topic_id).len()
    }

    fn write(&mut self, partition: usize, count: u64) {
        self.centre.fill(&mut Random(1), partition, count, 100);
    }

    /// Somebody here writes into a local partition.
    fn append_local(&mut self, partition: i32) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, Some(&[0]), &[]).expect("room");
        let key = SourceKey {
            topic_id: Uuid::ZERO,
            partition,
        };
        self.append(key, &builder.finish().expect("a batch"));
    }

    /// A process that has these partitions begins.
    fn start_shard(&mut self, partitions: Range<i32>) {
        self.shard = partitions;
        self.crash();
    }
}

#[test]
fn a_partition_that_is_added_begins_with_its_first_record_on_every_shard() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::starting_at(Start::Latest, seed);
        world.centre.partitions.truncate(1);
        world.write(0, 5);
        assert_eq!(world.count(0), 0);
        world.write(0, 3);
        assert_eq!(world.count(0), 3);
        world.centre.grow();
        world.write(1, 4);
        world.start_shard(1..2);
        assert_eq!(world.count(1), 4);
    }
}

#[test]
fn a_partition_that_was_there_begins_behind_its_last_record_however_late_it_begins() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::starting_at(Start::Latest, seed);
        // The leader of the other one is not there, and the gateway starts again.
        world.shard = 0..1;
        world.write(0, 5);
        world.write(1, 5);
        assert_eq!(world.count(0), 0);
        world.start_shard(0..2);
        assert_eq!((world.count(0), world.count(1)), (0, 0));
        world.write(0, 3);
        world.write(1, 3);
        assert_eq!((world.count(0), world.count(1)), (3, 3));
    }
}

#[test]
fn a_partition_that_could_not_begin_begins_behind_its_last_record_after_the_next_start() {
    for seed in crate::seeds(0..20) {
        println!("seed {seed}");
        let mut world = World::starting_at(Start::Latest, seed);
        world.centre.leaders = [(1, None)].into();
        assert_eq!(world.count(1), 0);
        world.append_local(1);
        world.start_shard(0..2);
        assert_eq!(world.count(1), 0);
        // How far the local log was looked through is written down by now.
        world.now_ms += 10_000;
        world.write(1, 5);
        assert_eq!(world.count(1), 0);
        world.centre.leaders.clear();
        world.start_shard(0..2);
        assert_eq!(world.count(1), 0);
        world.write(1, 3);
        assert_eq!(world.count(1), 3);
    }
}
