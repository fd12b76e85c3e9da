//! A forwarder between logs and a broker in virtual time, with lost connections and crashes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kafka_lite::primitive::Uuid;
use kafka_lite::random::Random;
use mirror_policy::time::Now;
use mirror_state::SourceKey;
use mqtt_mapping::forward::Selection;

use super::{Chunk, ForwardOptions, Forwarder, LogBounds, Message, Publish, StoredCursor};
use crate::limits::BRIDGE_QUEUE_BYTES;

mod denials;
mod desired;
mod live;
mod properties;
mod resend;
mod throttles;

const STEP: Duration = Duration::from_millis(5);

struct World {
    now: Now,
    random: Random,
    forwarder: Forwarder,
    /// A message with the topic `other` matches no filter.
    logs: [Vec<Message>; 2],
    log_start: i64,
    /// The leader epoch, and the offset at which it began.
    epoch: (i32, i64),
    stored: BTreeMap<SourceKey, Vec<u8>>,
    wire: VecDeque<Publish>,
    connect_at: Duration,
    accepts: fn(&Message) -> bool,
    /// The time that must lie between two retained messages of a topic, and when each may follow.
    quota: (Duration, BTreeMap<std::sync::Arc<str>, Duration>),
    /// The reason code for the other messages; without one the broker closes the connection.
    code: Option<u8>,
    /// What those have cost on the link.
    refused_bytes: usize,
    /// Chance in 1,000 that a step loses the connection.
    loss: u64,
    received: Vec<Message>,
    letters: Vec<Message>,
}

fn key(partition: usize) -> SourceKey {
    SourceKey {
        topic_id: Uuid([1; 16]),
        partition: i32::try_from(partition).unwrap(),
    }
}

fn offset(index: usize) -> i64 {
    i64::try_from(index).unwrap()
}

impl World {
    fn new(seed: u64, options: ForwardOptions) -> Self {
        let mut world = Self {
            now: Now::default(),
            random: Random::new(seed),
            forwarder: Forwarder::new(options, Selection::default()),
            logs: Default::default(),
            log_start: 0,
            epoch: (1, 0),
            stored: BTreeMap::new(),
            wire: VecDeque::new(),
            connect_at: Duration::ZERO,
            accepts: |_| true,
            quota: Default::default(),
            code: None,
            refused_bytes: 0,
            loss: 0,
            received: Vec::new(),
            letters: Vec::new(),
        };
        world.restart();
        world
    }

    fn bounds(&self, partition: usize) -> LogBounds {
        let stable_offset = offset(self.logs[partition].len());
        LogBounds {
            log_start_offset: self.log_start.min(stable_offset),
            stable_offset,
            leader_epoch: self.epoch.0,
        }
    }

    fn restart(&mut self) {
        self.forwarder.reset();
        self.wire.clear();
        for partition in 0..2 {
            let stored = StoredCursor::find(&self.stored, key(partition)).map(|stored| {
                let stored = stored.unwrap();
                let is_older = stored.leader_epoch() < self.epoch.0;
                (stored, if is_older { self.epoch.1 } else { i64::MAX })
            });
            let (source, bounds) = ((key(partition), "t".into()), self.bounds(partition));
            (self.forwarder).handle_source(&self.now, source, stored, bounds);
        }
    }

    fn append(&mut self, partition: usize, topic: &str, bytes: usize) {
        let message = Message {
            offset: offset(self.logs[partition].len()),
            timestamp_ms: offset(partition),
            topic: topic.into(),
            payload: vec![0; bytes].into(),
            ..Message::default()
        };
        self.logs[partition].push(message);
        let bounds = self.bounds(partition);
        self.forwarder.handle_source_moved(key(partition), bounds);
    }

    fn retain(&mut self, topic: &str) {
        self.append(0, topic, 10);
        self.logs[0].last_mut().unwrap().is_retained = true;
    }

    fn read(&mut self) {
        let Some((source, first)) = self.forwarder.poll_read() else {
            return;
        };
        let partition = usize::try_from(source.partition).unwrap();
        let log = self.logs[partition].iter();
        let start = first.max(self.bounds(partition).log_start_offset);
        let found = Vec::from_iter(log.skip(usize::try_from(start).unwrap()).take(30));
        let matching = found.iter().filter(|one| &*one.topic != "other");
        let chunk = Chunk {
            bounds: self.bounds(partition),
            end_offset: start + offset(found.len()),
            messages: matching.map(|one| ((*one).clone(), None)).collect(),
            ..Chunk::default()
        };
        let is_failing = self.random.below(1000) < self.loss;
        let read = (!is_failing).then_some(chunk);
        (self.forwarder).handle_read((source, first), read.ok_or_else(String::new));
    }

    fn exchange(&mut self) {
        let mut is_lost = self.random.below(1000) < self.loss;
        for publish in std::mem::take(&mut self.wire) {
            let mut is_accepted = (self.accepts)(&publish.message);
            if is_accepted && publish.message.is_retained {
                let next_at = self
                    .quota
                    .1
                    .entry(publish.message.topic.clone())
                    .or_default();
                is_accepted = *next_at <= self.now.monotonic;
                if is_accepted {
                    *next_at = self.now.monotonic + self.quota.0;
                }
            }
            if is_accepted {
                self.received.push(publish.message);
            } else {
                self.refused_bytes +=
                    publish.message.content_bytes() + self.code.map_or(7000, |_| 220);
            }
            let Some(code) = is_accepted.then_some(0).or(self.code) else {
                is_lost = true;
                break;
            };
            if !is_lost {
                assert_eq!(
                    self.forwarder
                        .handle_acknowledged(&self.now, publish.packet_id, code),
                    is_accepted
                );
            }
        }
        if is_lost {
            self.forwarder.handle_lost(&self.now, false);
            self.connect_at = self.now.monotonic + Duration::from_millis(500);
        } else {
            let sent = std::iter::from_fn(|| self.forwarder.poll_publish(&self.now));
            self.wire = sent.collect();
        }
    }

    fn run(&mut self, seconds: u64) {
        for step in 1..=seconds * 200 {
            self.now.monotonic += STEP;
            self.read();
            self.forwarder.check_invariants();
            if self.now.monotonic >= self.connect_at {
                self.exchange();
                self.forwarder.check_invariants();
            }
            if let Some(letters) = self.forwarder.dead_letters() {
                self.forwarder.handle_dead_letters(letters.messages.len());
                (self.letters).extend(letters.messages.into_iter().map(|one| one.0));
            }
            if step.is_multiple_of(150) {
                self.forwarder.handle_tick(&self.now);
                self.forwarder.retry_reads();
                let saves = self.forwarder.poll_saves(&self.now, true);
                for (key, value) in saves.iter().flat_map(|one| one.records.clone()) {
                    self.stored.remove(&key);
                    self.stored.extend(value.map(|value| (key, value)));
                }
                self.forwarder.handle_saved(&saves);
                self.forwarder.check_invariants();
            }
        }
    }

    /// The offsets of a partition in the order of their first arrival.
    fn arrived(&self, partition: usize) -> Vec<i64> {
        let (mut offsets, partition) = (Vec::new(), offset(partition));
        for message in &self.received {
            if message.timestamp_ms == partition && !offsets.contains(&message.offset) {
                offsets.push(message.offset);
            }
        }
        offsets
    }

    fn letter_offsets(&self) -> Vec<i64> {
        self.letters.iter().map(|one| one.offset).collect()
    }
}

#[test]
fn all_arrives_in_order_through_losses_and_crashes_and_is_held_until_then() {
    for seed in test_seeds::shifted(0..10) {
        let mut world = World::new(seed, ForwardOptions::default());
        world.loss = 100;
        for round in 0..20 {
            for number in 0..40 {
                world.append(number % 2, ["a", "b", "other"][number % 3], 10);
            }
            world.run(1);
            let held = world.forwarder.hold(&world.now, key(0)).unwrap().hold_from;
            let released = world.logs[0].iter().filter(|one| one.offset < held);
            let mut released = released.filter(|one| &*one.topic != "other");
            assert!(released.all(|one| world.received.contains(one)), "{seed}");
            if round % 3 == 0 {
                world.restart();
            }
        }
        world.loss = 0;
        world.run(5);
        for partition in 0..2 {
            let log = world.logs[partition].iter();
            let expected = log.filter(|one| &*one.topic != "other");
            let expected = Vec::from_iter(expected.map(|one| one.offset));
            assert_eq!(world.arrived(partition), expected, "{seed}");
        }
        assert!(world.forwarder.queue.is_empty(), "{seed}");
    }
}

#[test]
fn the_rates_and_the_window_hold() {
    let options = ForwardOptions::default();
    let by_messages = ForwardOptions {
        rate_messages_per_second: Some(500),
        ..options
    };
    let by_bytes = ForwardOptions {
        rate_bytes_per_second: Some(50_000),
        ..options
    };
    let by_window = ForwardOptions {
        in_flight_max: 3,
        ..options
    };
    for (options, expected) in [(by_messages, 1000), (by_bytes, 1000), (by_window, 1200)] {
        let mut world = World::new(1, options);
        (0..2000).for_each(|_| world.append(0, "a", 99));
        world.run(2);
        let count = world.received.len();
        assert!((expected - 10..=expected + 6).contains(&count), "{count}");
    }
}

#[test]
fn an_outage_takes_bounded_memory_and_what_is_deleted_meanwhile_is_counted() {
    let mut world = World::new(1, ForwardOptions::default());
    world.connect_at = Duration::from_secs(10);
    (0..1000).for_each(|_| world.append(0, "a", 10_000));
    world.run(2);
    assert!(world.forwarder.queue_bytes < BRIDGE_QUEUE_BYTES + 31 * 10_300);
    assert_eq!(
        world.forwarder.hold(&world.now, key(0)).unwrap().hold_from,
        0
    );
    world.log_start = 400;
    world.restart();
    world.run(12);
    assert_eq!(world.arrived(0), Vec::from_iter(400..1000));
    let outcomes = Vec::from_iter(world.forwarder.poll_outcomes().into_ranges());
    let offsets = |wanted| {
        let ranges = outcomes
            .iter()
            .filter(move |(_, outcome, _)| *outcome == wanted);
        ranges.flat_map(|(key, _, offsets)| offsets.clone().map(move |offset| (*key, offset)))
    };
    let skipped = Vec::from_iter(offsets(mirror::Outcome::Skipped));
    assert_eq!(skipped.len(), 400);
    assert!(offsets(mirror::Outcome::Delivered).all(|one| !skipped.contains(&one)));
}

#[test]
fn records_that_take_the_offsets_of_lost_ones_are_sent() {
    let mut world = World::new(1, ForwardOptions::default());
    (0..20).for_each(|_| world.append(0, "a", 10));
    world.run(2);
    world.logs[0].truncate(12);
    world.epoch = (2, 12);
    (0..20).for_each(|_| world.append(0, "b", 10));
    world.received.clear();
    world.restart();
    world.run(2);
    assert_eq!(world.arrived(0), Vec::from_iter(12..32));
}

#[test]
fn forwarded_records_are_kept_for_their_time_also_across_a_restart() {
    let options = ForwardOptions {
        keep: Duration::from_secs(30),
        ..ForwardOptions::default()
    };
    let mut world = World::new(1, options);
    (0..20).for_each(|_| world.append(0, "a", 10));
    for (seconds, keep_from) in [(2, 0), (25, 0), (31, 20)] {
        world.restart();
        world.run(seconds);
        let hold = world.forwarder.hold(&world.now, key(0)).unwrap();
        assert_eq!((hold.hold_from, hold.keep_from), (20, keep_from));
    }
    let value = &world.stored[&key(0)];
    assert!((0..value.len()).all(|end| StoredCursor::decode(&value[..end]).is_err()));
}

#[test]
fn a_missing_acknowledgement_is_overdue_later_for_a_large_message() {
    for (bytes, seconds) in [(10, 35), (100_000, 135)] {
        let mut world = World::new(1, ForwardOptions::default());
        world.append(0, "a", bytes);
        world.read();
        world.forwarder.poll_publish(&world.now).unwrap();
        let due = world.forwarder.poll_timeout(&world.now).unwrap();
        assert_eq!(due, Duration::from_secs(seconds));
        assert!(!world.forwarder.is_overdue(&world.now));
        world.now.monotonic = due;
        assert!(world.forwarder.is_overdue(&world.now));
    }
}

#[test]
fn each_invariant_fails_on_a_corrupt_state() {
    let check = |corrupt: fn(&mut Forwarder), invariant: &str| {
        let mut world = World::new(1, ForwardOptions::default());
        (0..3).for_each(|_| world.append(0, "a", 10));
        world.read();
        world.forwarder.check_invariants();
        corrupt(&mut world.forwarder);
        let check = std::panic::AssertUnwindSafe(|| world.forwarder.check_invariants());
        let panic = std::panic::catch_unwind(check).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains(invariant));
    };
    check(
        |bridge| bridge.cursors.pass(key(0), 0, None),
        "[bridge cursor]",
    );
    check(|bridge| bridge.queue_bytes -= 1, "[bridge memory]");
    check(
        |bridge| bridge.set_state(0, super::State::Sent),
        "[bridge window]",
    );
    check(
        |bridge| bridge.set_state(0, super::State::Refused),
        "[bridge letters]",
    );
}
