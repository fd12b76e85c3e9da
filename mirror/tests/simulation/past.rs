//! Gateways with a past: restored, copied, promoted, or with a log that lost its end.
//!
//! Checks            `[loss]`: a record of a running gateway is not at the centre. `[sequence]`: a
//!                   producer id and sequence were sent with two records. `[duplicate]`: one that
//!                   is not counted. `[uncounted]`: a deleted backlog that is not.
//! Variables         `MIRROR_SEEDS=FIRST..END`.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;

use kafka_lite::api::ApiKey;
use mirror::PartitionMapping;
use mirror_policy::planted::{Bug, plant};
use mirror_policy::topic_names::TopicPatterns;

use crate::centre::Faults;
use crate::random::Random;
use crate::world::{Image, TOPIC, Weather, World};

/// Gateways that come from one directory. The first one holds the centre.
struct History {
    random: Random,
    gateways: Vec<World>,
    images: Vec<Image>,
    /// Values that retention or the centre itself has removed.
    removed: BTreeSet<u64>,
    /// Some process has counted a possible duplicate.
    has_counted: bool,
    /// Nothing has happened that the manual lists as a cause of uncounted duplicates.
    must_count: bool,
}

impl History {
    fn new(seed: u64, weather: Weather, mapping: PartitionMapping) -> Self {
        let mut world = World::new(seed, 1, weather, |options| {
            options.mapping = mapping;
            options.batch_bytes = 1_000;
        });
        world.centre.sequences = Some(BTreeMap::new());
        Self {
            random: Random::new(seed, 30),
            gateways: vec![world],
            images: Vec::new(),
            removed: BTreeSet::new(),
            has_counted: false,
            must_count: true,
        }
    }

    fn calm(seed: u64) -> Self {
        let mut history = Self::new(seed, Weather::CALM, PartitionMapping::Sticky);
        history.first().append(0, 3);
        history.run(10_000);
        history
    }

    fn random(seed: u64) -> Self {
        let mut random = Random::new(seed, 31);
        let weather = [Weather::CALM, Weather::STORM][usize::from(random.below(2) == 0)];
        let mappings = [PartitionMapping::Sticky, PartitionMapping::Key];
        let mut history = Self::new(seed, weather, mappings[usize::from(random.below(4) == 0)]);
        let world = history.first();
        // With single records the batches of two gateways have the same sequences.
        world.append_records_max = random.between(1, 4);
        world.centre.partitions = 2;
        world.centre.may_read = random.below(6) > 0;
        if random.below(6) == 0 {
            world.centre.missing_apis = vec![ApiKey::DescribeProducers];
        }
        if random.below(2) == 0 {
            world.centre.faults = Faults {
                lag: 100 * random.below(2),
                elect: 100,
                ..Faults::BAD_DAY
            };
        }
        // This centre forgets producers at a cut, even one whose batch is not replicated yet.
        history.must_count = world.centre.may_read && world.centre.faults.lag == 0;
        history
    }

    fn first(&mut self) -> &mut World {
        &mut self.gateways[0]
    }

    /// All gateways run against the same centre, in turns that are shorter than a round trip.
    fn run(&mut self, time_ms: u64) {
        let (first, others) = self.gateways.split_first_mut().expect("a gateway");
        let end_ms = first.now_ms + time_ms;
        while first.now_ms < end_ms {
            let until_ms = end_ms.min(first.now_ms + 7);
            first.run_until(until_ms);
            for other in &mut *others {
                std::mem::swap(&mut first.centre, &mut other.centre);
                other.run_until(until_ms);
                std::mem::swap(&mut first.centre, &mut other.centre);
            }
            self.has_counted = self.has_counted || possible_duplicates(first) > 0;
        }
    }

    /// Each gateway takes a few records, and stops at any moment of their way.
    fn work(&mut self) {
        for gateway in &mut self.gateways {
            gateway.start_appends(self.random.below(6));
        }
        let longest_ms = [200, 3_000][usize::from(self.random.below(2) == 0)];
        let time_ms = self.random.below(longest_ms);
        self.run(time_ms);
    }

    fn any_image(&mut self) -> Image {
        let now = self.first().back_up();
        self.images.push(now);
        let index = self.random.below(self.images.len() as u64);
        self.images[usize::try_from(index).expect("few")].clone()
    }

    fn disturb(&mut self) {
        match self.random.below(10) {
            0 | 1 => drop(self.any_image()),
            2 | 3 => {
                let image = self.any_image();
                self.first().restore(image);
            }
            4 | 5 => self.promote(),
            6 if self.gateways.len() < 3 => {
                let (image, number) = (self.any_image(), self.gateways.len() as u64);
                let copy = self.first().copy(image, number);
                self.gateways.push(copy);
                self.must_count = false;
            }
            7 => {
                let end = self.first().sources[&0].end;
                let start = end - i64::try_from(self.random.below(4)).expect("few");
                self.removed.extend(self.gateways[0].values_below(0, start));
                self.first().trim(0, start);
            }
            8 if self.random.below(2) == 0 => self.restore_centre(),
            _ => self.first().restart(),
        }
        if self.random.below(2) == 0 {
            self.first().go_offline(4_000);
            for _ in 0..self.random.below(3) {
                self.work();
                self.first().restart();
            }
        }
    }

    /// The source and the progress come from different moments: a standby or a survivor that lagged
    /// is promoted, or one of the logs has lost its end.
    fn promote(&mut self) {
        let older = self.first().back_up();
        self.work();
        let newer = self.first().back_up();
        let epoch = newer.epoch + 1_000 * u32::from(self.random.below(2) == 0);
        let (mut image, other) = match self.random.below(3) {
            0 => (newer, older),
            _ => (older, newer),
        };
        (image.journal, image.epoch) = (other.journal, epoch);
        self.first().restore(image);
        if self.random.below(2) == 0 {
            // The log grows past the cursor, and a crash comes before any progress is stored.
            let count = self.random.between(1, 20);
            self.first().append(0, count);
            let image = self.first().back_up();
            self.first().restore(image);
        }
    }

    fn restore_centre(&mut self) {
        if !self.first().centre.has_topic(TOPIC) {
            return;
        }
        let (before, batches) = (self.at_centre(), self.random.between(1, 4));
        for index in 0..2 {
            let centre = &mut self.first().centre;
            centre.lose_end(TOPIC, index, usize::try_from(batches).expect("few"));
        }
        self.first().centre.next_producer -= i64::try_from(batches).expect("few");
        let after = self.at_centre();
        self.removed
            .extend(before.iter().filter(|one| !after.contains(one)));
        self.gateways.iter_mut().for_each(|one| one.go_offline(100));
        self.must_count = false;
    }

    fn at_centre(&self) -> Vec<u64> {
        let seen = self.gateways[0].centre.seen(TOPIC);
        seen.iter().map(|one| one.value).collect()
    }

    /// Runs until all is acknowledged, makes the checks, and returns the number of duplicates.
    fn finish(&mut self) -> usize {
        for gateway in &mut self.gateways {
            gateway.calm();
            gateway.appends_left = 0;
            gateway.append(0, 1);
        }
        for turn in 0.. {
            self.run(500);
            let Some(late) = self.gateways.iter().find(|one| !one.is_caught_up()) else {
                break;
            };
            assert!(turn < 600, "[progress] {:#?}", late.mirror.status());
        }
        let all = self.at_centre();
        let distinct: BTreeSet<u64> = all.iter().copied().collect();
        for gateway in &self.gateways {
            let mut lost = gateway.values_below(0, gateway.sources[&0].end);
            lost.retain(|one| !distinct.contains(one) && !self.removed.contains(one));
            assert!(lost.is_empty(), "[loss] {lost:?}");
        }
        let duplicates = all.len() - distinct.len();
        let is_silent = duplicates > 0 && !self.has_counted;
        assert!(!(is_silent && self.must_count), "[duplicate] {all:?}");
        duplicates
    }
}

fn possible_duplicates(world: &World) -> u64 {
    let lanes = world.mirror.status().lanes;
    lanes.iter().map(|lane| lane.possible_duplicates).sum()
}

fn any_past(seed: u64) {
    let mut history = History::random(seed);
    for _ in 0..8 {
        history.work();
        history.disturb();
    }
    history.work();
    history.finish();
}

/// What a run says when it fails.
fn failure(run: fn(u64), seed: u64) -> Option<String> {
    let panic = catch_unwind(|| run(seed)).err()?;
    Some(panic.downcast_ref::<String>().cloned().unwrap_or_default())
}

#[test]
fn the_centre_gets_every_record_whatever_the_past_of_a_gateway() {
    let failed = crate::seeds(0..100).filter_map(|seed| Some((seed, failure(any_past, seed)?)));
    let failed: Vec<(u64, String)> = failed.take(10).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// An image with a backlog, of which `restarts` decides whether it has a producer id.
fn with_backlog(seed: u64, restarts: bool) -> (History, Image) {
    let mut history = History::calm(seed);
    history.first().go_offline(2_000);
    if restarts {
        history.first().restart();
    }
    (0..20).for_each(|_| history.first().append(0, 1));
    history.run(1_000);
    let image = history.first().back_up();
    (history, image)
}

fn restored_backlog(seed: u64, restarts: bool) -> (usize, u64, u64) {
    let (mut history, image) = with_backlog(seed, restarts);
    history.finish();
    history.first().restore(image);
    let duplicates = history.finish();
    let world = history.first();
    assert!(world.has_warned("another copy of this data directory"));
    let conflicts = world.mirror.status().counters.conflicts;
    (duplicates, possible_duplicates(world), conflicts)
}

#[test]
fn a_restored_backlog_arrives_once_or_is_counted() {
    assert_eq!(restored_backlog(1, false), (0, 0, 1));
    let (duplicates, counted, conflicts) = restored_backlog(1, true);
    assert_eq!((duplicates, conflicts), (20, 1));
    assert!((2..=20).contains(&counted), "{counted} batches");
}

#[test]
fn copies_that_run_at_once_send_their_common_backlog_once() {
    for seed in crate::seeds(0..10) {
        let (mut history, image) = with_backlog(seed, false);
        history.run(1_000 + 50 * (seed % 10));
        for number in 1..3 {
            let copy = history.first().copy(image.clone(), number);
            history.gateways.push(copy);
        }
        history.work();
        assert_eq!(history.finish(), 0, "seed {seed}");
    }
}

/// The original loses a part of its backlog to retention while a copy sends all of it.
fn copy_beside_a_gap(seed: u64) {
    let (mut history, image) = with_backlog(seed, false);
    history.first().trim(0, 13);
    history.first().go_offline(0);
    history.run(seed % 500 * 20);
    let copy = history.first().copy(image, 1);
    history.gateways.push(copy);
    (history.removed, history.must_count) = ((4..14).collect(), false);
    history.finish();
}

#[test]
fn a_gap_of_one_copy_does_not_shift_the_sequences_of_another() {
    (0..40).for_each(copy_beside_a_gap);
}

/// A restored centre gives a second gateway the producer id that the first one still uses. Both
/// have the same origin headers, and batches with the same sequences.
fn reissued_producer_id(seed: u64) {
    let mut history = History::new(seed, Weather::CALM, PartitionMapping::Sticky);
    let empty = history.first().back_up();
    let next_producer = history.first().centre.next_producer;
    history.first().append(0, 3);
    history.run(10_000 + seed % 500);
    history.removed.extend(history.at_centre());
    let centre = &mut history.first().centre;
    centre.lose_end(TOPIC, 0, usize::MAX);
    centre.next_producer = next_producer;
    centre.may_read = seed & 1 == 0;
    if seed & 2 > 0 {
        centre.missing_apis = vec![ApiKey::DescribeProducers];
    }
    history.first().go_offline(0);
    let second = history.first().copy(empty, 1);
    history.gateways.push(second);
    let turns = [[1, 1, 0, 0, 1], [0, 1, 1, 0, 1]][usize::from(seed & 4 > 0)];
    for gateway in turns {
        history.gateways[gateway].append(0, 3);
        history.run(2_000);
    }
    assert_eq!(history.finish(), 0, "[duplicate] seed {seed}");
}

#[test]
fn two_gateways_with_one_producer_id_lose_nothing() {
    crate::seeds(0..32).for_each(reissued_producer_id);
}

#[test]
fn a_centre_that_refuses_a_raised_epoch_gets_the_one_that_it_gave() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.centre.requires_given_epoch = true;
    world.append(0, 10);
    world.finish(60_000);
    assert_eq!(world.judge(&BTreeSet::new()), 10);
    assert_eq!(possible_duplicates(&world), 0);
}

#[test]
fn each_offset_is_reported_as_skipped_or_delivered() {
    let mut world = World::new(1, 1, Weather::CALM, |_| {});
    world.append(0, 10);
    world.finish(60_000);
    world.append(0, 10);
    world.trim(0, 20);
    world.append(0, 10);
    world.finish(60_000);
    let (delivered, skipped) = (mirror::Outcome::Delivered, mirror::Outcome::Skipped);
    let outcomes = world.mirror.poll_outcomes().into_ranges();
    assert_eq!(
        Vec::from_iter(outcomes.map(|(_, outcome, offsets)| (outcome, offsets))),
        [(delivered, 0..10), (skipped, 10..20), (delivered, 20..30)]
    );
}

/// Both directions select topics with these patterns.
fn selection(_seed: u64) {
    for pattern in ["*", ".*", "_*", "*schemas", ".*schem.*"] {
        let patterns = TopicPatterns::new(vec![pattern.to_owned()]);
        assert!(
            !patterns.matches("_schemas"),
            "[registry] {pattern} selects _schemas"
        );
    }
}

#[test]
fn no_wildcard_selects_the_topic_of_a_schema_registry() {
    selection(0);
}

#[test]
fn planted_bugs_are_found() {
    let backlog: fn(u64) = |seed| _ = restored_backlog(seed, true);
    // Each with its check, and a seed from which the search is short.
    for (bug, run, check, first) in [
        (Bug::SkipsBacklogSearch, backlog, "[duplicate]", 0),
        (Bug::WildcardMatchesSchemas, selection, "[registry]", 0),
        (Bug::KeepsProducerId, any_past, "[sequence]", 0),
        (Bug::FollowsIntoLaterEpochs, any_past, "[loss]", 0),
        (Bug::IgnoresEpochEnd, any_past, "[loss]", 0),
        (Bug::TrustsOtherProducers, any_past, "[loss]", 56),
        (Bug::KeepsGivenEpoch, reissued_producer_id, "[sequence]", 0),
        (Bug::TrustsOtherEpochs, reissued_producer_id, "[loss]", 0),
        (
            Bug::SharesProducerAcrossGap,
            copy_beside_a_gap,
            "[sequence]",
            0,
        ),
    ] {
        plant(Some(bug));
        let is_found = |seed: &u64| failure(run, *seed).is_some_and(|text| text.contains(check));
        let found = (first..first + 500).find(is_found);
        plant(None);
        println!("{bug:?}: seed {found:?}");
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
