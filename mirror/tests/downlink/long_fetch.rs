//! A fetch that the centre holds does not delay a partition that it lacks.

use crate::{Random, Task, World};

#[test]
fn a_partition_that_this_node_takes_over_does_not_wait_for_a_long_fetch() {
    for seed in crate::seeds(0..20) {
        let mut world = World::new(seed);
        world.shard = 0..1;
        (0..500).for_each(|_| world.step());
        let is_response = |task: &Task| matches!(task, Task::Answer(..));
        while !world.tasks.iter().all(is_response) {
            world.step();
        }
        // The centre has no records, and so holds its response.
        assert_eq!(world.tasks.drain(..).count(), 1, "seed {seed}");

        world.centre.fill(&mut Random(1), 1, 3, 100);
        world.shard = 0..2;
        world.offer_partitions();
        let deadline_ms = world.now_ms + 2000;
        while world.brought(1, world.centre.topic_id).len() < 3 {
            world.step();
            assert!(world.now_ms < deadline_ms, "seed {seed}");
        }
    }
}
