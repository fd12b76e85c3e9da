//! One KIP-848 group under lost replies, failed appends, failovers, and changing topics and rights.
//!
//! Held after every step: no partition is consumed by two members; no member is fenced, or refused
//! a commit of its own partitions; a client that is no member commits nothing; nobody gets a topic
//! that it may not describe. Held at the end: the group becomes stable with every partition
//! consumed, a failover then changes nothing, and no record remains once all has expired.

mod clients;
mod world;

use self::world::World;

/// Returns how many partitions clients have revoked.
fn run(seed: u64, assigns_before_revoked: bool) -> usize {
    let mut world = World::new(seed, assigns_before_revoked);
    for _ in 0..1_000 {
        world.step();
    }
    world.finish();
    world.revoked_count
}

#[test]
fn no_partition_has_two_owners() {
    for seed in crate::seeds() {
        let Ok(revoked_count) = std::panic::catch_unwind(|| run(seed, false)) else {
            panic!("seed {seed} fails: GROUP_SEED={seed}");
        };
        assert!(revoked_count > 0, "seed {seed} moves no partition");
    }
}

#[test]
#[should_panic(expected = "two owners")]
fn the_planted_bug_assigned_before_revoked_is_found() {
    run(0, true);
}
