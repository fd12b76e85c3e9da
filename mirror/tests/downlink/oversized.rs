//! A batch at the centre that exceeds the largest response.

use mirror_policy::limits::RESPONSE_BYTES_MAX;

use crate::{Random, World};

/// One broker leads three partitions. The second has such a batch at offset 1.
fn world_with_large_batch(seed: u64) -> World {
    let mut world = World::with_partitions(3, seed);
    world.centre.write_everywhere(&mut Random(seed));
    world.poll_for(61);
    world
        .centre
        .fill(&mut Random(seed), 1, 1, RESPONSE_BYTES_MAX);
    world.centre.write_everywhere(&mut Random(seed));
    world.poll_for(180);
    world
}

#[test]
fn only_its_partition_waits_until_the_centre_has_deleted_it() {
    for seed in crate::seeds(0..3) {
        let mut world = world_with_large_batch(seed);
        let connects = world.downlink.status().counters.connects;
        world.centre.write_everywhere(&mut Random(seed));
        world.poll_for(3600);
        assert_eq!(world.downlink.status().counters.connects, connects);
        assert!(world.faulty() == [1] && world.has_all(0) && world.has_all(2));
        let status = world.status_of(1);
        let reason = "partition 1 waits at a batch above 8 MiB, until the centre has deleted the \
                      records before offset 2";
        assert_eq!(status.fault.as_deref(), Some(reason));
        assert_eq!((status.records, status.gaps), (1, 0));

        world.centre.partitions[1].start = 2;
        world.centre.partitions[1].wanted.remove(1);
        world.poll_for(310);
        assert_eq!(
            (world.faulty(), world.status_of(1).missing_records),
            (vec![], 1)
        );
        world.judge();
    }
}

#[test]
fn it_is_rarely_fetched_again_and_a_compaction_ends_the_wait() {
    let mut world = world_with_large_batch(1);
    let connects = world.downlink.status().counters.connects;
    world.poll_for(24 * 3600);
    assert_eq!(world.downlink.status().counters.connects - connects, 3);
    world.centre.partitions[1].hidden = 1..2;
    world.centre.partitions[1].wanted.remove(1);
    world.poll_for(7 * 3600);
    assert_eq!((world.faulty(), world.status_of(1).gaps), (vec![], 0));
    world.judge();
}
