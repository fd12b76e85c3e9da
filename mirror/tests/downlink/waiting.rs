//! What a partition reports while it waits for the centre, and that the others continue.

use mirror_downlink::{Downlink, InletStatus};

use crate::{Random, World};

impl World {
    pub(crate) fn status_of(&self, partition: usize) -> InletStatus {
        self.downlink.status().lanes.swap_remove(partition)
    }

    /// The partitions that have a fault.
    pub(crate) fn faulty(&self) -> Vec<i32> {
        let lanes = self.downlink.status().lanes;
        let faulty = lanes.iter().filter(|lane| lane.fault.is_some());
        faulty.map(|lane| lane.key.partition).collect()
    }

    /// Whether a partition has all records that it must get.
    pub(crate) fn has_all(&self, partition: i32) -> bool {
        let index = usize::try_from(partition).expect("an index");
        self.brought(partition, self.centre.topic_id) == self.centre.partitions[index].wanted
    }

    /// Lets time pass, in which no partition may have a fault.
    fn poll_without_fault(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.poll_for(1);
            assert_eq!(self.faulty(), [], "{:?}", self.downlink.status());
        }
    }
}

#[test]
fn a_partition_without_a_working_leader_says_so_and_the_others_continue() {
    for seed in crate::seeds(0..10) {
        for (leader, reason) in [
            (None, "partition 1 has no leader at the centre"),
            (
                Some(2),
                "partition 1 has no connection to its leader centre:9091: closed",
            ),
        ] {
            println!("seed {seed}: {reason}");
            let mut world = World::of_three_brokers(seed);
            world.centre.leaders.insert(1, leader);
            world.stopped.insert(2);
            world.disconnect(2);
            world.centre.write_everywhere(&mut Random(seed));
            world.poll_without_fault(25);
            assert_eq!(world.status_of(1).delay.as_deref(), Some(reason));
            world.poll_for(10);
            assert_eq!(world.status_of(1).fault.as_deref(), Some(reason));
            world.poll_for(30);
            assert_eq!(world.faulty(), [1]);
            assert!(world.has_all(0) && world.has_all(2));

            world.centre.leaders.insert(1, Some(2));
            world.stopped.clear();
            world.poll_for(180);
            assert_eq!((world.faulty(), world.status_of(1).delay), (vec![], None));
            world.judge();
        }
    }
}

#[test]
fn elections_are_no_fault() {
    for seed in crate::seeds(0..10) {
        println!("seed {seed}");
        let mut world = World::of_three_brokers(seed);
        // A broker that hands over returns an error.
        world.centre.leaders.insert(2, Some(1));
        world.centre.leader_epoch += 1;
        world.centre.write_everywhere(&mut Random(seed));
        world.poll_without_fault(130);
        world.judge();
        // One that dies is replaced after 10 seconds.
        world.stopped.insert(2);
        world.disconnect(2);
        world.poll_without_fault(10);
        world.centre.leaders.insert(1, Some(1));
        world.centre.write_everywhere(&mut Random(seed));
        world.poll_without_fault(130);
        world.judge();
    }
}

#[test]
fn commands_pass_an_isolated_leader_within_the_wait_and_the_age_of_metadata() {
    for (seed, isolated) in crate::seeds(0..9).zip([1, 2, 3].into_iter().cycle()) {
        println!("seed {seed}");
        let mut world = World::of_three_brokers(seed);
        world.poll_for(seed % 9 * 100);
        world.centre.isolate(isolated);
        world.centre.write_everywhere(&mut Random(seed));
        world.poll_without_fault(60 + 300);
        world.judge();
    }
}

#[test]
fn an_outage_or_a_pause_is_no_fault_of_a_partition() {
    let mut world = World::of_three_brokers(1);
    world.stopped.extend([1, 2, 3]);
    world.cut();
    world.poll_without_fault(300);
    world.centre.leaders.insert(1, None);
    world.stopped.clear();
    world.poll_for(300);
    assert_eq!(world.faulty(), [1]);
    world.input(|downlink, now| Downlink::handle_paused(downlink, now, true));
    world.poll_without_fault(60);
}

#[test]
fn only_a_transaction_that_stays_open_becomes_a_fault() {
    let mut world = World::of_three_brokers(1);
    // A stream processor always has one open.
    for _ in 0..10 {
        world.centre.finish();
        world.centre.write_in_transaction(0);
        world.poll_without_fault(60);
    }
    world.centre.write_everywhere(&mut Random(1));
    world.poll_for(200);
    let status = world.status_of(0);
    assert_eq!((status.held_back_records, status.lag_records()), (2, 0));
    let reason =
        "partition 0 waits for a transaction at the centre, which is open from offset 19 on";
    assert_eq!(status.fault.as_deref(), Some(reason));
    assert!(world.faulty() == [0] && world.has_all(1));

    world.centre.finish();
    world.poll_for(120);
    assert_eq!(
        (world.faulty(), world.status_of(0).held_back_records),
        (vec![], 0)
    );
    world.judge();
}
