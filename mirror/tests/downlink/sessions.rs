//! Fetch sessions: what they save, and that they lose nothing.

use crate::{Random, World};

/// The bytes on the link for each command, if the commands come one by one.
fn command_bytes(world: &mut World) -> u64 {
    let total = |world: &World| {
        let (sent, received) = world.downlink.link_bytes();
        sent + received
    };
    // The session is open by then, and the count ends before metadata is requested again.
    world.poll_for(70);
    let before = total(world);
    for partition in 0..3 {
        world.centre.fill(&mut Random(1), partition, 1, 8);
        world.poll_for(60);
    }
    world.poll_for(5);
    let bytes = total(world) - before;
    world.poll_for(60);
    world.judge();
    bytes.div_ceil(3)
}

#[test]
fn a_command_costs_the_same_for_any_number_of_partitions() {
    let few = command_bytes(&mut World::with_partitions(3, 1));
    let many = command_bytes(&mut World::with_partitions(100, 1));
    assert!(few < 1000 && many < few + 50, "{few} and {many}");
}

#[test]
fn a_centre_without_free_sessions_gets_full_fetches() {
    let mut world = World::with_partitions(100, 1);
    world.centre.sessions_max = 0;
    assert!(command_bytes(&mut world) > 5000);
    assert_eq!(world.faulty(), []);
}

#[test]
fn nothing_is_lost_while_sessions_are_evicted_and_partitions_move() {
    let mut sessions = 0;
    for seed in crate::seeds(0..40) {
        println!("seed {seed}");
        let (mut world, mut random) = (World::with_partitions(8, seed), Random(seed));
        for _ in 0..3000 {
            match random.below(200) {
                0..20 => world.centre.write(&mut random),
                20 => world.centre.sessions.clear(),
                21 => {
                    let partition = i32::try_from(random.below(8)).expect("few");
                    let leader = i32::try_from(random.below(2)).expect("few") + 1;
                    world.centre.leaders.insert(partition, Some(leader));
                }
                22 if random.below(5) == 0 => world.cut(),
                23 if random.below(20) == 0 => world.centre.recreate(),
                _ => world.step(),
            }
        }
        world.finish();
        world.judge();
        let brokers = world.centre.sessions.values();
        sessions += brokers.filter(|sessions| !sessions.is_empty()).count();
    }
    assert!(sessions >= 30, "{sessions}");
}
