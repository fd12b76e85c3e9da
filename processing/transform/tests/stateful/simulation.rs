//! Seeded runs with crashes, deposed leaders that go on, clock steps and changed variables.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use transform::{Builtin, Definition};

use crate::world::{Lane, Message, World, defined, outputs_of};

/// Every simulated interval divides it.
const LONGEST_INTERVAL_MS: i64 = 4000;

struct Random(u64);

impl Random {
    /// `SplitMix64`.
    fn below(&mut self, bound: u16) -> u16 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % u64::from(bound))
            .try_into()
            .unwrap()
    }

    fn between(&mut self, low: i64, span: u16) -> i64 {
        low + i64::from(self.below(span))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Times {
    Right,
    /// The clock is stepped, and some timestamps are off.
    Bad,
    /// As `Bad`, and the readings have their arrival too.
    OfDevices,
}

/// Runs readings and lanes in a random order, and then lets a last lane finish. Returns the
/// readings.
fn simulate(
    world: &mut World,
    random: &mut Random,
    times: Times,
    define: &dyn Fn(&mut Random) -> Definition,
) -> Vec<Message> {
    let (mut readings, mut lanes, mut tag) = (Vec::new(), Vec::<Lane>::new(), 1);
    let has_bad_times = times != Times::Right;
    let lane_steps_max = 2 + random.below(12);
    for _ in 0..400 {
        world.now_ms += random.between(0, 150);
        match random.below(100) {
            0..60 => {
                let (key, value) = (random.below(5).to_string(), random.below(1000).to_string());
                let is_off = has_bad_times && random.below(8) == 0;
                let error_ms = i64::from(is_off) * random.between(-9000, 18_000);
                let mut reading = Message::new(&key, world.now_ms + error_ms, &value);
                reading.tag = tag;
                if times == Times::OfDevices {
                    reading = reading.with_arrival(world.now_ms);
                }
                world.append(&reading);
                readings.push(reading);
            }
            60..64 => lanes.clear(),
            // An earlier leader may go on for a while.
            64..72 => lanes.push(Lane::start(world, &define(random))),
            72..74 if !lanes.is_empty() => drop(lanes.remove(0)),
            74..82 => lanes.iter_mut().for_each(Lane::begin_checkpoint),
            82 => world.now_ms += random.between(0, 10_000),
            83 if has_bad_times => {
                world.now_ms += random.between(-30_000, 60_000);
                tag += u8::from(random.below(2) == 0);
            }
            _ => {}
        }
        for lane in &mut lanes {
            for _ in 0..random.below(lane_steps_max) {
                lane.step(world, 1 + usize::from(random.below(6)));
            }
        }
    }
    lanes.clear();
    let end_ms = world.now_ms + 2 * LONGEST_INTERVAL_MS + 1000;
    Lane::start(world, &define(random)).wait_until(world, end_ms);
    assert_eq!(world.pool.used_bytes(), 0);
    readings
}

/// The count, sum and sum of squares for each key, clock tag and longest interval.
type Totals = BTreeMap<(String, u8, i64), [String; 3]>;

fn totals(messages: &[Message], sums_of: impl Fn(&Value) -> [f64; 3]) -> Totals {
    let mut all: BTreeMap<_, [f64; 3]> = BTreeMap::new();
    for message in messages {
        let interval = message.ms.div_euclid(LONGEST_INTERVAL_MS);
        let total = all.entry((message.key.clone(), message.tag, interval));
        let sums = sums_of(&serde_json::from_str(&message.value).unwrap());
        for (total, part) in total.or_default().iter_mut().zip(sums) {
            *total += part;
        }
    }
    let rounded = |(id, sums): (_, [f64; 3])| (id, sums.map(|sum| format!("{sum:.2}")));
    all.into_iter().map(rounded).collect()
}

fn assert_exact(seed: u64, readings: &[Message], summaries: &[Message]) {
    let expected = totals(readings, |value| {
        let number = value.as_f64().unwrap();
        [1.0, number, number * number]
    });
    let found = totals(summaries, |summary| {
        let figure = |name| summary.get("value").unwrap().get(name).unwrap().as_f64();
        let [count, mean, stddev] = ["count", "mean", "stddev"].map(|it| figure(it).unwrap());
        [count, count * mean, count * (stddev * stddev + mean * mean)]
    });
    assert_eq!(found, expected, "seed {seed}");
}

#[test]
fn summaries_are_exact_through_kills() {
    let define = |random: &mut Random| {
        let interval = format!("INTERVAL={}s", 1 << random.below(3));
        let grace = format!("GRACE={}ms", 250 * random.below(3));
        let fields = format!("FIELDS={}value", "other,".repeat(random.below(2).into()));
        defined(Builtin::Summary, &[&interval, &grace, &fields])
    };
    for seed in test_seeds::choose("SUMMARY_SEEDS", 0..120, 3000) {
        let (mut world, mut random) = (World::new(), Random(seed));
        if seed % 3 == 0 {
            // About ten open summaries fit, in all lanes together.
            world.pool = transform::MemoryPool::new(2500);
        }
        let readings = simulate(&mut world, &mut random, Times::Bad, &define);
        assert!(readings.len() > 100, "seed {seed}");
        assert_exact(seed, &readings, &world.output);
    }
}

#[test]
fn restarts_and_backlogs_split_no_interval() {
    for seed in test_seeds::choose("SUMMARY_SEEDS", 0..40, 1000) {
        let (mut world, mut random) = (World::new(), Random(seed));
        let define = |_: &mut Random| defined(Builtin::Summary, &["INTERVAL=2s"]);
        let readings = simulate(&mut world, &mut random, Times::Right, &define);
        assert_exact(seed, &readings, &world.output);
        let intervals = world.output.iter();
        let intervals = BTreeSet::from_iter(intervals.map(|it| (&it.key, it.ms.div_euclid(2000))));
        assert_eq!(intervals.len(), world.output.len(), "seed {seed}");
    }
}

/// The changes of an alarm above 400 for 300 ms, which clears below 200.
fn expected_changes(readings: &[Message]) -> Vec<Message> {
    let (mut raised, mut waiting, mut changes) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
    for reading in readings {
        let (key, number) = (&reading.key, reading.value.parse::<u16>().unwrap());
        let mut change = |value: &str| {
            let value = value.to_owned();
            changes.push(Message {
                value,
                ..reading.clone()
            });
        };
        if number <= 400 {
            waiting.remove(key);
            if number < 200 && raised.remove(key) {
                change("off");
            }
        } else if !raised.contains(key) {
            let run: &mut Vec<&Message> = waiting.entry(key).or_default();
            run.retain(|earlier| earlier.tag == reading.tag);
            run.push(reading);
            let first_ms = run.first().unwrap().ms;
            let times = run.iter().rev().map(|it| it.ms);
            let since_ms = times.take_while(|ms| *ms < first_ms).min();
            if reading.ms - since_ms.unwrap_or(first_ms) >= 300 {
                raised.insert(key);
                change("on");
            }
        }
    }
    changes
}

#[test]
fn crashes_and_failovers_neither_repeat_nor_miss_a_change_of_an_alarm() {
    let variables = [
        "WHERE=> 400",
        "CLEAR=< 200",
        "FOR=300ms",
        "RAISED=on",
        "CLEARED=off",
    ];
    for seed in test_seeds::choose("ALARM_SEEDS", 0..40, 1000) {
        let (mut world, mut random) = (World::new(), Random(seed));
        let define = |_: &mut Random| defined(Builtin::Alarm, &variables);
        let expected = expected_changes(&simulate(&mut world, &mut random, Times::Bad, &define));
        assert!(expected.len() > 10, "seed {seed}");
        assert_eq!(world.output, expected, "seed {seed}");
    }
}

#[test]
fn crashes_and_failovers_change_no_verdict_on_a_device_time() {
    let mut counts = Vec::new();
    for seed in test_seeds::choose("ALARM_SEEDS", 0..20, 1000) {
        let variables = ["WHERE=> 400", "FOR=300ms", "RAISED=on", "CLEARED=off"];
        let (variables, _) = variables.split_at(if seed % 2 == 0 { 2 } else { 4 });
        let (mut world, mut random) = (World::new(), Random(seed));
        let definition = defined(Builtin::Alarm, variables);
        let define = |_: &mut Random| definition.clone();
        let readings = simulate(&mut world, &mut random, Times::OfDevices, &define);
        let expected = outputs_of(&definition, &readings);
        assert_eq!(world.output, expected, "seed {seed}");
        counts.push(expected.len());
    }
    // Times that jump every few seconds leave some seeds with few changes.
    assert!(
        counts.iter().sum::<usize>() > 5 * counts.len(),
        "{counts:?}"
    );
}
