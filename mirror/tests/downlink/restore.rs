//! A centre that is restored from a backup, and a gateway that is restored or loses the end of its
//! log, between crashes and cuts.
//!
//! Checks            `[loss]`: a record of the centre is not in the local log. `[duplicate]`: one
//!                   is there twice. `[uncounted]`: the centre lost copied records without a gap.
//! Variables         `MIRROR_SEEDS=FIRST..END`.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use mirror_policy::planted::{Bug, plant};

use crate::{Random, World};

impl World {
    /// Faults, then perhaps the time to catch up and to store the cursors.
    fn work(&mut self) {
        let turns = self.random.below(120);
        self.disturb(turns);
        for _ in 0..self.random.below(3) {
            (0..60).for_each(|_| self.step());
            self.now_ms += 6_000;
        }
    }

    fn restore_centre(&mut self) {
        self.centre.finish();
        let backup = self.centre.partitions.clone();
        self.work();
        self.cut();
        self.centre.restore(backup);
        // It may grow past the cursor before the gateway is back.
        let mut random = Random(self.random.below(u64::MAX));
        (0..random.below(60)).for_each(|_| self.centre.write(&mut random));
    }

    /// The logs, the cursors or both go back.
    fn restore_gateway(&mut self) {
        let (logs, journal) = (self.logs.clone(), self.journal.clone());
        self.work();
        self.tasks.clear();
        match self.random.below(2) {
            0 => self.logs = logs,
            _ => (self.logs, self.journal) = (logs, journal),
        }
        self.crash();
    }
}

fn any_restores(seed: u64) {
    let (mut world, mut random) = (World::new(seed), Random(!seed));
    // Without a record that both sides still have, a divergence could only be counted.
    world.centre.write_everywhere(&mut random);
    world.finish();
    world.failing_appends = 10;
    for _ in 0..4 {
        world.work();
        match random.below(3) {
            0 => world.restore_gateway(),
            _ => world.restore_centre(),
        }
    }
    world.failing_appends = 0;
    world.centre.finish();
    world.centre.write_everywhere(&mut random);
    world.finish();
    for (partition, index) in world.centre.partitions.iter().zip(0..) {
        let brought = world.brought(index, world.centre.topic_id);
        let distinct: BTreeSet<_> = brought.iter().collect();
        let lost = partition.wanted.iter().find(|one| !distinct.contains(one));
        assert!(lost.is_none(), "[loss] {lost:?}");
        assert_eq!(distinct.len(), brought.len(), "[duplicate] {brought:?}");
        let gaps = world.downlink.status().lanes[usize::try_from(index).expect("few")].gaps;
        let is_same = brought.len() == partition.wanted.len();
        assert!(is_same || gaps > 0, "[uncounted] {brought:?}");
    }
}

fn failure(seed: u64) -> Option<String> {
    let panic = catch_unwind(|| any_restores(seed)).err()?;
    Some(panic.downcast_ref::<String>().cloned().unwrap_or_default())
}

#[test]
fn every_record_comes_once_whichever_side_is_restored() {
    let seeds = crate::seeds(0..30);
    let failed = seeds.filter_map(|seed| Some((seed, failure(seed)?)));
    let failed: Vec<(u64, String)> = failed.take(10).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn planted_bugs_are_found() {
    for (bug, check) in [
        (Bug::DownlinkTrustsOffset, "[loss]"),
        (Bug::DownlinkIgnoresEpochEnd, "[loss]"),
        (Bug::DownlinkMiscountsAppends, "[downlink appends]"),
    ] {
        plant(Some(bug));
        let found = (0..200).find(|seed| failure(*seed).is_some_and(|one| one.contains(check)));
        plant(None);
        println!("{bug:?}: seed {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
