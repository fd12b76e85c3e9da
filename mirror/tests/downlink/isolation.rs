//! A broker that is cut off from its controller, against a centre of three that was restored. Both
//! show older leader epochs and a shorter log.

use std::time::Duration;

use crate::{Random, World};

impl World {
    /// Writes to every partition twice a minute.
    fn write_for(&mut self, minutes: u64) {
        for _ in 0..2 * minutes {
            let mut random = Random(self.random.below(u64::MAX));
            self.centre.write_everywhere(&mut random);
            self.poll_for(30);
        }
    }

    fn gaps(&self) -> Vec<u64> {
        let lanes = self.downlink.status().lanes;
        lanes.iter().map(|lane| lane.gaps).collect()
    }

    /// Every record has arrived once, and no loss is listed.
    fn judge_without_gaps(&mut self) {
        self.poll_for(180);
        self.judge();
        assert_eq!(self.gaps(), [0; 3]);
    }

    /// A downlink that has followed the partitions of an isolated broker to their new leader.
    fn beside_isolated(broker: i32, seed: u64) -> Self {
        println!("seed {seed}, broker {broker}");
        let mut world = Self::of_three_brokers(seed);
        world.write_for(seed % 7);
        world.centre.isolate(broker);
        world.write_for(12);
        world
    }
}

fn seeds_and_brokers(count: u64) -> impl Iterator<Item = (u64, i32)> {
    crate::seeds(0..count).zip([1, 2, 3].into_iter().cycle())
}

#[test]
fn an_isolated_broker_is_not_believed_however_often_it_is_asked() {
    for (seed, broker) in seeds_and_brokers(6) {
        let mut world = World::beside_isolated(broker, seed);
        for other in [1, 2, 3].repeat(4) {
            world.disconnect(other);
            world.write_for(6);
        }
        world.judge_without_gaps();
    }
}

#[test]
fn a_gateway_that_starts_at_an_isolated_broker_copies_nothing_again() {
    for seed in crate::seeds(0..6) {
        // Broker 1 is the bootstrap address.
        let mut world = World::beside_isolated(1, seed);
        for _ in 0..3 {
            world.crash();
            world.write_for(seed % 3 + 1);
        }
        world.judge_without_gaps();
    }
}

#[test]
fn a_partition_waits_while_only_the_isolated_broker_can_be_reached() {
    for seed in crate::seeds(0..4) {
        let mut world = World::beside_isolated(1, seed);
        world.stopped.extend([2, 3]);
        world.cut();
        world.write_for(30);
        assert!(world.faulty().contains(&0));
        world.stopped.clear();
        world.poll_for(600);
        world.judge_without_gaps();
    }
}

#[test]
fn an_isolated_broker_does_not_bring_a_deleted_topic_back() {
    for (seed, broker) in seeds_and_brokers(6) {
        let mut world = World::beside_isolated(broker, seed);
        world.centre.recreate();
        world.write_for(12);
        for other in [1, 2, 3].repeat(2) {
            world.disconnect(other);
            world.write_for(6);
        }
        world.judge_without_gaps();
        let lanes = world.downlink.status().lanes;
        assert!(lanes.iter().all(|lane| lane.recreations == 1), "{lanes:?}");
    }
}

/// What else is the case when the centre is restored.
#[derive(Clone, Copy, Debug)]
enum Circumstance {
    None,
    /// It is the gateway's first contact after a start.
    Restart,
    /// Broker 3 refuses connections, but is still listed.
    DeadBroker,
    /// The gateway has never reached brokers 2 and 3.
    Firewall,
    /// Broker 3 has missed the restore, and is no longer listed.
    IsolatedBroker,
}

fn restore(circumstance: Circumstance, seed: u64) -> World {
    let mut world = World::with_partitions(3, seed);
    world.centre.leaders = [(0, Some(1)), (1, Some(2)), (2, Some(3))].into();
    if matches!(circumstance, Circumstance::Firewall) {
        world.stopped.extend([2, 3]);
    }
    world.write_for(2);
    let (backup, epoch) = (world.centre.partitions.clone(), world.centre.leader_epoch);
    world.centre.leader_epoch += 1;
    world.write_for(10);
    world.centre.restore(backup);
    world.centre.leader_epoch = epoch;
    match circumstance {
        Circumstance::None | Circumstance::Firewall => {}
        Circumstance::Restart => world.crash(),
        Circumstance::DeadBroker => world.stopped.extend([3]),
        Circumstance::IsolatedBroker => world.centre.isolate(3),
    }
    world.cut();
    world
}

#[test]
fn frequent_refreshes_do_not_postpone_the_check_of_a_restored_centre() {
    for seed in crate::seeds(0..4) {
        let mut world = World::with_partitions(3, seed);
        // A firewall admits only broker 1. The others lead partitions of other topics.
        world.centre.leaders = [(10, Some(2)), (11, Some(3))].into();
        world.stopped.extend([2, 3]);
        world.metadata_age = Duration::from_secs(5);
        world.crash();
        world.write_for(1);
        let backup = world.centre.partitions.clone();
        world.write_for(2);
        world.centre.restore(backup);
        world.cut();
        world.poll_for(15);
        assert_eq!(world.gaps()[0], 1);
    }
}

#[test]
fn a_restored_centre_of_three_brokers_is_noticed() {
    for circumstance in [
        Circumstance::None,
        Circumstance::Restart,
        Circumstance::DeadBroker,
        Circumstance::Firewall,
        Circumstance::IsolatedBroker,
    ] {
        for seed in crate::seeds(0..4) {
            println!("seed {seed}: {circumstance:?}");
            let mut world = restore(circumstance, seed);
            world.write_for(2);
            world.poll_for(90);
            let brought = world.brought(0, world.centre.topic_id);
            let wanted = &world.centre.partitions[0].wanted;
            for record in wanted {
                let copies = brought.iter().filter(|copy| *copy == record);
                assert_eq!(copies.count(), 1, "{record:?} in {brought:?}");
            }
            assert_eq!(world.gaps()[0], 1);
        }
    }
}
