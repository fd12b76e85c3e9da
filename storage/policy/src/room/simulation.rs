//! The storage policy as a whole, over random topics, readers, outages and other programs.
//!
//! The budget, the holds, retention and the plans are the real ones. The disk and the logs are a
//! model, in which a record is one byte. The checks use only the model's own facts.

use std::collections::BTreeSet;

use storage_segments::disk_budget::{DeviceSpace, DiskBudget, DiskUse};
use storage_segments::retention::{LogFacts, RetentionRules, WallClock, plan_retention};
use storage_segments::segment::ClosedSegment;
use storage_segments::testing::Random;

use super::{BudgetLog, Space, Unmirrored, plan_room};
use crate::readers::{Holds, Reader, ReaderKind, ReaderState};

const LIMIT: u64 = 64 << 20;
const DEVICE: u64 = 96 << 20;
const SEGMENT: u64 = LIMIT >> 6;

fn below(random: &mut Random, bound: u64) -> u64 {
    random.next() % bound
}

/// Why a record is still wanted, in the order of deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Delivered,
    AwaitsOperator,
    Backlog,
    Protected,
}

#[derive(Debug, Default)]
struct Log {
    closed: Vec<ClosedSegment>,
    active: Option<ClosedSegment>,
    end_offset: i64,
    /// The position of its mirror, and the mirror's `when.full`.
    mirror: Option<(i64, Unmirrored)>,
    /// The first dead letter, or the first record that the centre has lost.
    awaits_operator: Option<i64>,
    retention_ms: Option<i64>,
    is_retention_own: bool,
    batch_bytes_max: u64,
}

impl Log {
    fn random(random: &mut Random) -> Self {
        let when_full = match random.below(8) {
            0 => Unmirrored::Stays,
            number => Unmirrored::Goes {
                priority: u8::try_from(number % 3).unwrap(),
            },
        };
        Self {
            mirror: (random.below(4) > 0).then_some((0, when_full)),
            retention_ms: [None, Some(50), Some(5000)][random.below(3)],
            is_retention_own: random.below(4) == 0,
            batch_bytes_max: [100, 5000, 500_000, 900_000][random.below(4)],
            ..Self::default()
        }
    }

    fn segments(&self) -> impl Iterator<Item = &ClosedSegment> {
        self.closed.iter().chain(&self.active)
    }

    fn bytes(&self) -> u64 {
        self.segments().map(ClosedSegment::stored_bytes).sum()
    }

    fn append(&mut self, bytes: u64, now_ms: i64) {
        if (self.active).is_some_and(|active| active.stored_bytes() + bytes > SEGMENT) {
            self.closed.extend(self.active.take());
        }
        let base_offset = (self.active).map_or(self.end_offset, |active| active.base_offset);
        self.end_offset += bytes.cast_signed();
        self.active = Some(ClosedSegment {
            base_offset,
            next_offset: self.end_offset,
            max_timestamp: Some(now_ms),
            size_bytes: u32::try_from(self.end_offset - base_offset).unwrap(),
            packed_bytes: 0,
        });
    }

    fn state_of(&self, segment: &ClosedSegment) -> State {
        let is_released = self.is_retention_own && self.retention_ms.is_some();
        match (self.mirror, self.awaits_operator) {
            (Some((offset, Unmirrored::Stays)), _) if offset < segment.next_offset => {
                State::Protected
            }
            (Some((offset, _)), _) if offset < segment.next_offset => State::Backlog,
            (_, Some(offset)) if offset < segment.next_offset && !is_released => {
                State::AwaitsOperator
            }
            _ => State::Delivered,
        }
    }

    fn holds(&self) -> Holds {
        let reader = self.mirror.map(|(offset, when_full)| ReaderState {
            reader: Reader::new(ReaderKind::Mirror, "hq"),
            position: offset,
            is_known: true,
            is_orphaned: false,
            hold_from: offset,
            keep_from: offset,
            when_full: Some(when_full),
        });
        let mut holds = Holds::of(reader.as_slice(), false);
        if let Some(offset) = self.awaits_operator {
            let has_own_retention = self.is_retention_own && self.retention_ms.is_some();
            holds.add_awaiting_operator(offset, has_own_retention);
        }
        holds
    }

    fn facts(&self, hold_from: Option<i64>) -> LogFacts<'_> {
        let start_of = |segment: Option<&ClosedSegment>| {
            segment.map_or(self.end_offset, |first| first.base_offset)
        };
        LogFacts {
            closed: &self.closed,
            active_base_offset: start_of(self.active.as_ref()),
            active_size_bytes: self.active.map_or(0, |active| active.stored_bytes()),
            active: self.active,
            active_max_timestamp: self.active.and_then(|active| active.max_timestamp),
            log_start_offset: start_of(self.segments().next()),
            high_watermark: self.end_offset,
            hold_from,
        }
    }
}

struct Site {
    logs: Vec<Log>,
    is_auto: bool,
    initial_limit_bytes: u64,
    budget: DiskBudget,
    disk_use: DiskUse,
    now_ms: i64,
    other_bytes: u64,
    spare_bytes: u64,
    /// The other program takes all free space after each step.
    is_flooded: bool,
    /// Since the last plan.
    has_arrivals: bool,
    /// In this period: the bytes that have arrived, and the undelivered ones deleted.
    arrived_bytes: u64,
    lost_bytes: u64,
    /// The notable things that have happened.
    seen: BTreeSet<&'static str>,
}

impl Site {
    fn new(random: &mut Random) -> Self {
        let mut site = Self {
            logs: (0..2 + random.below(20))
                .map(|_| Log::random(random))
                .collect(),
            is_auto: random.below(3) > 0,
            initial_limit_bytes: LIMIT,
            budget: DiskBudget::default(),
            disk_use: DiskUse::default(),
            now_ms: 1_800_000_000_000,
            other_bytes: 0,
            spare_bytes: 0,
            is_flooded: false,
            has_arrivals: false,
            arrived_bytes: 0,
            lost_bytes: 0,
            seen: BTreeSet::new(),
        };
        site.start(LIMIT);
        site
    }

    fn start(&mut self, limit_bytes: u64) {
        (self.budget, self.disk_use) = (DiskBudget::new(Some(limit_bytes)), DiskUse::default());
        self.initial_limit_bytes = limit_bytes;
        self.budget.adopt(self.used_bytes());
        self.budget.share(&self.disk_use);
        if self.is_auto {
            self.disk_use.set_auto(limit_bytes);
        }
        // A new limit needs its own space ahead.
        (self.arrived_bytes, self.lost_bytes) = (0, 0);
    }

    fn used_bytes(&self) -> u64 {
        self.logs.iter().map(Log::bytes).sum()
    }

    fn free_bytes(&self) -> u64 {
        DEVICE - self.other_bytes - self.used_bytes() - self.spare_bytes
    }

    fn limit_bytes(&self) -> u64 {
        self.disk_use
            .limit_bytes(Some(self.initial_limit_bytes))
            .unwrap()
    }

    fn measure(&self) {
        self.budget.set_device_space(DeviceSpace {
            free_bytes: self.free_bytes() + self.spare_bytes,
            total_bytes: DEVICE,
            reserve: Some(0),
        });
    }

    fn see(&mut self, what: &'static str) {
        self.seen.insert(what);
    }

    /// The smallest logs, as far as they take 3 % of the limit.
    fn smallest(&self) -> BTreeSet<usize> {
        let sizes = BTreeSet::from_iter(self.logs.iter().map(Log::bytes).zip(0..));
        let (mut smallest, mut total) = (BTreeSet::new(), 0);
        for (bytes, number) in sizes.into_iter().filter(|(bytes, _)| *bytes > 0) {
            total += bytes + (128 << 10);
            smallest.extend((total * 32 <= self.limit_bytes()).then_some(number));
        }
        smallest
    }

    /// The bytes of these logs that are at most in this state.
    fn bytes_up_to(&self, state: State, is_counted: impl Fn(usize) -> bool) -> u64 {
        let logs = self
            .logs
            .iter()
            .zip(0..)
            .filter(|(_, number)| is_counted(*number));
        logs.flat_map(|(log, _)| {
            log.segments()
                .filter(move |segment| log.state_of(segment) <= state)
        })
        .map(ClosedSegment::stored_bytes)
        .sum()
    }

    fn remove_first(&mut self, number: usize) -> (State, u64) {
        let segment = self.logs[number].closed.remove(0);
        self.budget.give_back(segment.stored_bytes());
        (self.logs[number].state_of(&segment), segment.stored_bytes())
    }

    fn append(&mut self, number: usize, bytes: u64) {
        self.arrived_bytes += bytes;
        // A waiting append asks again after each plan.
        for attempt in 0.. {
            self.has_arrivals = true;
            self.budget.note_arrival(bytes, false);
            if self.budget.take(bytes) {
                break;
            }
            self.make_space(Some(number));
            self.see("an append waits for space");
            if attempt == 1 && self.budget.available_bytes() < bytes {
                return self.check_refusal(number, bytes);
            }
        }
        self.spare_bytes = self.spare_bytes.saturating_sub(bytes);
        self.logs[number].append(bytes, self.now_ms);
    }

    /// Intake stops only if all that may be deleted is not enough. That includes the smallest logs,
    /// unless they are permanent or the records are those of a reader with `reject`.
    fn check_refusal(&mut self, number: usize, bytes: u64) {
        self.see("an append is refused");
        if !self.is_auto && bytes > self.free_bytes() {
            return;
        }
        let smallest = self.smallest();
        let rejects = matches!(self.logs[number].mirror, Some((_, Unmirrored::Stays)));
        let may_go = |other| {
            !smallest.contains(&other) || !rejects && self.logs[other].retention_ms.is_some()
        };
        let reachable = self.budget.available_bytes() + self.bytes_up_to(State::Backlog, may_go);
        assert!(
            reachable < bytes,
            "intake stops, although {reachable} bytes can be had"
        );
    }

    fn space(&self) -> Space {
        let space = Space::with_limit(self.used_bytes(), self.limit_bytes());
        let left = (self.used_bytes() + self.free_bytes()).max(DEVICE.div_euclid(10));
        match self.is_auto {
            true => Space {
                target_bytes: self.limit_bytes().min(left),
                device_bytes: Some(self.free_bytes() + self.spare_bytes),
                ..space
            },
            false => space,
        }
    }

    /// What the daemon does when space is wanted, and every ten seconds.
    fn make_space(&mut self, waiting: Option<usize>) {
        let wanted = self.budget.take_room_wanted();
        let may_lose =
            std::mem::take(&mut self.has_arrivals) || self.used_bytes() > self.limit_bytes();
        for _ in 0..3 {
            let logs = self.logs.iter().zip(0..).map(|(log, slot)| BudgetLog {
                slot,
                facts: log.facts(log.holds().local_from()),
                delete: true,
                unmirrored: log.holds().when_full(),
                yielding_from: log.holds().yielding_from(),
                is_tiered: false,
                is_permanent: log.retention_ms.is_none(),
                is_mirrored_unchanged: false,
                awaits_space: waiting == Some(slot as usize),
            });
            let Some(plan) = plan_room(&Vec::from_iter(logs), self.space(), wanted) else {
                break;
            };
            let (smallest, goal_bytes) = (self.smallest(), self.space().device_goal_bytes(wanted));
            let (mut highest, mut has_taken_small) = (State::Delivered, false);
            for (slot, _) in &plan.remove {
                let is_short = self.is_auto && self.free_bytes() + self.spare_bytes < goal_bytes;
                let (state, bytes) = self.remove_first(*slot as usize);
                self.spare_bytes += if is_short { bytes } else { 0 };
                self.lost_bytes += if state > State::Delivered { bytes } else { 0 };
                highest = highest.max(state);
                has_taken_small |= smallest.contains(&(*slot as usize));
            }
            for slot in &plan.roll {
                let log = &mut self.logs[*slot as usize];
                log.closed.extend(log.active.take());
            }
            assert!(highest < State::Protected, "`reject` has lost records");
            assert!(
                highest == State::Delivered || may_lose,
                "nothing needed the space"
            );
            assert!(
                !has_taken_small || waiting.is_some(),
                "a small log is not spared"
            );
            // A closed active segment goes with the next plan.
            let is_other = |number| {
                !smallest.contains(&number) && !plan.roll.contains(&u32::try_from(number).unwrap())
            };
            if has_taken_small {
                let needed_bytes = wanted.refused_bytes_max.max(wanted.device_bytes);
                let other_bytes = self.bytes_up_to(State::Backlog, is_other);
                assert!(other_bytes < needed_bytes, "the larger logs had enough");
                self.see("a small log gives way");
            } else {
                self.check_order(highest, is_other);
            }
        }
        self.measure();
    }

    fn check_order(&mut self, highest: State, is_other: impl Fn(usize) -> bool) {
        let (what, exhausted) = match highest {
            State::Backlog | State::Protected => ("a backlog is deleted", State::AwaitsOperator),
            State::AwaitsOperator => ("a dead letter is deleted", State::Delivered),
            State::Delivered => return,
        };
        assert_eq!(self.bytes_up_to(exhausted, is_other), 0, "{what} too early");
        self.see(what);
    }

    fn apply_retention(&mut self, number: usize) {
        let log = &self.logs[number];
        let rules = RetentionRules {
            delete: true,
            retention_ms: log.retention_ms.map(i64::unsigned_abs),
            retention_bytes: None,
        };
        let clock = WallClock {
            now_ms: self.now_ms,
            is_synchronised: true,
        };
        for _ in plan_retention(&log.facts(log.holds().keep_from()), &rules, clock).remove {
            assert_eq!(
                self.remove_first(number).0,
                State::Delivered,
                "retention did not wait"
            );
        }
        let log = &self.logs[number];
        let is_expired = |first: &&ClosedSegment| {
            log.retention_ms
                .is_some_and(|ms| first.max_timestamp < Some(self.now_ms - ms))
        };
        match log
            .closed
            .first()
            .filter(is_expired)
            .map(|first| log.state_of(first))
        {
            Some(State::Delivered) => panic!("retention waits for nobody"),
            Some(State::AwaitsOperator) => self.see("retention waits for an operator"),
            Some(State::Backlog | State::Protected) | None => {}
        }
    }

    fn step(&mut self, random: &mut Random, is_idle: bool, is_online: bool) {
        self.now_ms += 1;
        let number = random.below(self.logs.len());
        let log = &mut self.logs[number];
        match random.below(100) {
            0..60 if !is_idle => {
                let bytes = 1 + below(random, log.batch_bytes_max);
                self.append(number, bytes);
            }
            60..70 if is_online => {
                log.mirror = log.mirror.map(|(_, when_full)| (log.end_offset, when_full))
            }
            70..72 => {
                let offset = log.end_offset - below(random, 3 * SEGMENT).cast_signed();
                log.awaits_operator.get_or_insert_with(|| offset.max(0));
            }
            72 => log.awaits_operator = None,
            73..85 => self.apply_retention(number),
            85..100 => self.make_space(None),
            _ => {}
        }
        self.other_bytes += if self.is_flooded {
            self.free_bytes()
        } else {
            0
        };
        self.measure();
        assert!(
            self.used_bytes() <= self.limit_bytes(),
            "the limit does not hold"
        );
        let allowed_bytes = self.arrived_bytes + (self.limit_bytes() >> 4) + 2 * SEGMENT;
        assert!(
            self.lost_bytes <= allowed_bytes,
            "more is deleted than has arrived"
        );
    }

    /// A period with or without arrivals, an uplink, and a program that fills the disk.
    fn run_period(&mut self, random: &mut Random) {
        let (is_idle, is_online) = (random.below(3) == 0, random.below(4) == 0);
        self.is_flooded = random.below(3) == 0;
        self.other_bytes = if self.is_flooded { self.other_bytes } else { 0 };
        (self.arrived_bytes, self.lost_bytes) = (0, 0);
        if self.is_auto && random.below(4) == 0 {
            let share = (DEVICE - self.other_bytes).div_euclid(4) * 3;
            self.start(share.max(DEVICE.div_euclid(10)));
        }
        self.measure();
        for _ in 0..random.below(600) {
            self.step(random, is_idle, is_online);
        }
        self.make_space(None);
        if is_idle && self.is_flooded && self.bytes_up_to(State::Backlog, |_| true) > 0 {
            assert_eq!(self.lost_bytes, 0, "another program has cost records");
            self.see("a flood costs nothing");
        }
    }
}

#[test]
fn undelivered_records_are_deleted_only_to_store_new_ones() {
    let mut seen = BTreeSet::new();
    for seed in test_seeds::shifted(0..60) {
        let random = &mut Random::new(seed);
        let mut site = Site::new(random);
        let run = std::panic::AssertUnwindSafe(|| (0..12).for_each(|_| site.run_period(random)));
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
        seen.extend(site.seen);
    }
    assert_eq!(seen.len(), 7, "only these have happened: {seen:?}");
}
