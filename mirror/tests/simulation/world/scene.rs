//! Scenes that tests begin with: kinds of weather, a storm that is over, a link that is cut.

use mirror::PartitionMapping;

use super::{Weather, World};
use crate::centre::Faults;

impl Weather {
    /// A bad day: cuts, crashes, slow writes.
    pub(crate) const STORM: Self = Self {
        cut_every_ms: 700,
        outage_ms: 900,
        crash_every_ms: 900,
        latency_ms: 40,
        write_ms: 15,
        bytes_per_second: 0,
    };

    /// A link of 10 ms and a sound gateway.
    pub(crate) const CALM: Self = Self {
        cut_every_ms: 0,
        outage_ms: 0,
        crash_every_ms: 0,
        latency_ms: 10,
        write_ms: 5,
        bytes_per_second: 0,
    };
}

impl Faults {
    /// A centre that errs and forgets.
    pub(crate) const BAD_DAY: Self = Self {
        refuse_before: 60,
        refuse_after: 60,
        forget_producers: 0,
        forget_at_cut: 300,
        move_leader: 40,
        lag: 0,
        elect: 0,
        any_error: 0,
    };
}

impl World {
    /// Three partitions that were written to on a bad day, when all of it is acknowledged.
    pub(crate) fn after_storm(seed: u64, mapping: PartitionMapping) -> Self {
        let mut world = Self::new(seed, 3, Weather::STORM, |options| {
            options.mapping = mapping;
            options.batch_bytes = 3_000;
        });
        world.centre.faults = Faults::BAD_DAY;
        world.start_appends(150);
        world.run_until(12_000);
        world.finish(900_000);
        world
    }

    /// Mirrors ten records of one partition, then cuts the link for as long as the test wants.
    pub(crate) fn cut_behind_ten_records() -> Self {
        let mut world = Self::new(4, 1, Weather::CALM, |_| {});
        world.append(0, 10);
        world.run_until(5_000);
        world.cut_once(3_600_000);
        world.run_until(6_000);
        world
    }

    /// A gateway that has sent nothing, and its link is cut.
    pub(crate) fn cut_from_the_start(mapping: PartitionMapping) -> Self {
        let weather = Weather {
            cut_every_ms: 1,
            outage_ms: 3_600_000,
            ..Weather::CALM
        };
        let mut world = Self::new(4, 1, weather, |options| options.mapping = mapping);
        world.cut();
        world.weather.cut_every_ms = 0;
        world
    }
}
