//! The nodes of a site, their time sources, and the shards that forward their readings.

use std::collections::VecDeque;
use std::time::Duration;

use clock_timeline::{CentreReading, Timeline};
use kafka_lite::random::Random;
use kafka_lite::wall_clock::{ClockStatus, Correction, EvidenceWait};

use crate::machine::{BootDate, Machine, START_MS};
use crate::oracle::{Boot, Oracle, Reading};
use crate::{DAY, MINUTE, SECOND, pick};

/// The clock of the centre. That of an MQTT broker is always hidden.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Centre {
    Right,
    Wrong(i64),
    Hidden,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) node_count: usize,
    pub(crate) shard_count: usize,
    pub(crate) boot_date: BootDate,
    /// How long after the uplink the time service responds.
    pub(crate) ntp_delay_ms: Option<i64>,
    pub(crate) centre: Centre,
}

/// Forwards one partition. Only the first one reads the centre's clock.
#[derive(Default)]
struct Shard {
    node: usize,
    backlog: VecDeque<Reading>,
    wait: EvidenceWait,
    status: ClockStatus,
    /// How long after the uplink it connects.
    delay_ms: i64,
}

pub(crate) struct Site {
    plan: Plan,
    random: Random,
    true_ms: i64,
    machines: Vec<Machine>,
    timelines: Vec<Timeline>,
    shards: Vec<Shard>,
    /// Since when the uplink and the clocks have been left alone; `None` in an outage.
    connected_at_ms: Option<i64>,
    /// The first of the oracle's boots since the last power cut.
    first_boot: usize,
    pub(crate) oracle: Oracle,
}

impl Site {
    pub(crate) fn new(plan: Plan) -> Self {
        let mut random = Random::new(!plan.seed);
        let mut machines = Vec::new();
        let mut timelines = Vec::new();
        for _ in 0..plan.node_count {
            let mut machine = Machine::new(pick(&mut random, &[-50, -5, 0, 20, 50]));
            machine.boot(plan.boot_date, 0);
            let now = machine.sample(machine.wall_ms);
            let mut timeline = Timeline::new(machine.boot_id, now, random.below(u64::MAX));
            if plan.ntp_delay_ms.is_some() {
                timeline.expect_time_service();
            }
            timelines.push(timeline);
            machines.push(machine);
        }
        let mut oracle = Oracle::default();
        oracle.boots.push(Boot::default());
        Self {
            plan,
            random,
            true_ms: START_MS,
            machines,
            timelines,
            shards: (0..plan.shard_count).map(|_| Shard::default()).collect(),
            connected_at_ms: None,
            first_boot: 0,
            oracle,
        }
    }

    /// A cluster stamps its records with the median of its clocks.
    fn site_ms(&self) -> i64 {
        let mut clocks = Vec::from_iter(self.machines.iter().map(|machine| machine.wall_ms));
        clocks.sort_unstable();
        clocks[clocks.len().div_euclid(2)]
    }

    fn any_below(&mut self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).unwrap()
    }

    pub(crate) fn connect(&mut self) {
        self.connected_at_ms = Some(self.true_ms);
        for index in 0..self.shards.len() {
            self.shards[index].node = self.any_below(self.plan.node_count);
            self.shards[index].delay_ms = pick(&mut self.random, &[0, 12 * SECOND, 50 * SECOND]);
        }
    }

    pub(crate) fn disconnect(&mut self) {
        self.connected_at_ms = None;
        self.lose_time_sources();
    }

    fn lose_time_sources(&mut self) {
        self.connected_at_ms = self.connected_at_ms.map(|_| self.true_ms);
        for machine in &mut self.machines {
            machine.is_synchronized = false;
        }
    }

    pub(crate) fn cut_power(&mut self, off_ms: i64) {
        self.true_ms += off_ms;
        self.lose_time_sources();
        self.first_boot = self.oracle.boots.len();
        self.oracle.boots.push(Boot::default());
        for machine in &mut self.machines {
            machine.boot(self.plan.boot_date, off_ms);
        }
        for node in 0..self.plan.node_count {
            self.start(node);
        }
    }

    pub(crate) fn reboot_one_node(&mut self) {
        if self.plan.node_count == 1 {
            return self.cut_power(MINUTE);
        }
        let node = self.any_below(self.plan.node_count);
        let was_paused = self.oracle.boot().was_paused;
        self.oracle.boots.push(Boot {
            was_paused,
            ..Boot::default()
        });
        self.machines[node].boot(self.plan.boot_date, 0);
        self.start(node);
    }

    pub(crate) fn restart_process(&mut self) {
        let node = self.any_below(self.plan.node_count);
        self.start(node);
    }

    fn start(&mut self, node: usize) {
        let machine = &self.machines[node];
        let now = machine.sample(self.site_ms());
        self.timelines[node].handle_start(machine.boot_id, now, self.random.below(u64::MAX));
        for shard in self.shards.iter_mut().filter(|shard| shard.node == node) {
            shard.wait = EvidenceWait::default();
            shard.status = ClockStatus::default();
        }
    }

    /// Somebody sets the clocks by hand.
    pub(crate) fn set_clocks(&mut self, error_ms: i64) {
        self.lose_time_sources();
        for machine in &mut self.machines {
            machine.wall_ms = self.true_ms + error_ms;
        }
    }

    /// All clocks stand still. Some hypervisors then set the wall clock.
    pub(crate) fn pause(&mut self, span_ms: i64) {
        self.true_ms += span_ms;
        for boot in &mut self.oracle.boots[self.first_boot..] {
            boot.was_paused = true;
        }
        self.lose_time_sources();
        if self.random.below(2) == 0 {
            self.set_clocks(0);
        }
    }

    pub(crate) fn synchronize(&mut self) {
        for machine in &mut self.machines {
            machine.wall_ms = self.true_ms;
            machine.is_synchronized = true;
        }
    }

    /// Takes and forwards readings, at intervals that grow from ten seconds to two days.
    pub(crate) fn run(&mut self, span_ms: i64) {
        let mut elapsed_ms = 0;
        while elapsed_ms < span_ms {
            let interval_ms = if elapsed_ms < 2 * MINUTE {
                10 * SECOND
            } else {
                2 * elapsed_ms
            };
            let interval_ms = interval_ms.min(2 * DAY).min(span_ms - elapsed_ms);
            self.read_clocks();
            // Each reading is apart from the events on either side of it.
            self.advance(5 * SECOND);
            self.take_reading();
            self.exchange();
            self.forward();
            self.advance((interval_ms - 5 * SECOND).max(5 * SECOND));
            if interval_ms > MINUTE {
                self.exchange();
            }
            elapsed_ms += interval_ms;
        }
    }

    /// Forwards everything, and returns the number of marked readings in the whole run.
    pub(crate) fn drain(&mut self) -> usize {
        self.connect();
        self.run(2 * MINUTE);
        let is_drained = self.shards.iter().all(|shard| shard.backlog.is_empty());
        assert!(is_drained, "a backlog waits for too long: {:?}", self.plan);
        for timeline in &mut self.timelines {
            timeline.handle_delivered();
        }
        self.oracle.marked_count
    }

    fn advance(&mut self, span_ms: i64) {
        self.true_ms += span_ms;
        for machine in &mut self.machines {
            machine.advance(span_ms);
        }
        let site_ms = self.site_ms();
        for (machine, timeline) in self.machines.iter().zip(&mut self.timelines) {
            timeline.handle_sample(machine.sample(site_ms));
        }
    }

    fn is_connected_for(&self, delay_ms: i64) -> bool {
        self.connected_at_ms
            .is_some_and(|at_ms| self.true_ms >= at_ms + delay_ms)
    }

    fn read_clocks(&mut self) {
        if self
            .plan
            .ntp_delay_ms
            .is_some_and(|delay_ms| self.is_connected_for(delay_ms))
        {
            self.synchronize();
        }
        self.advance(1);
        let error_ms = match self.plan.centre {
            Centre::Right => Some(0),
            Centre::Wrong(error_ms) => Some(error_ms),
            Centre::Hidden => None,
        };
        let error_ms = error_ms.filter(|_| self.is_connected_for(self.shards[0].delay_ms));
        if let Some(error_ms) = error_ms {
            let latency_ms = pick(&mut self.random, &[-2000, 0, 50, 2000]);
            self.timelines[self.shards[0].node].handle_centre_time(CentreReading {
                centre_id: 1,
                time_ms: self.true_ms + error_ms + latency_ms,
                is_authenticated: false,
            });
        }
        if error_ms == Some(0) || self.machines.iter().all(|machine| machine.is_synchronized) {
            self.oracle.boot().confirmations_ms.push(self.true_ms);
        }
    }

    fn take_reading(&mut self) {
        let stored_ms = self.site_ms();
        for node in 0..self.plan.node_count {
            let reading = Reading {
                tag: self.timelines[node].open_period(),
                stored_ms,
                true_ms: self.true_ms,
                boot: self.oracle.boots.len() - 1,
                is_confirmed: self.machines[node].is_synchronized && stored_ms == self.true_ms,
            };
            let shard = self.any_below(self.plan.shard_count);
            self.shards[shard].backlog.push_back(reading);
        }
    }

    /// Evidence reaches a node in the first round, and its conclusions return in the second.
    fn exchange(&mut self) {
        let count = self.plan.node_count;
        for sender in (0..count).chain(0..count).filter(|_| count > 1) {
            let sent = self.timelines[sender].clone();
            for receiver in (0..count).filter(|receiver| *receiver != sender) {
                self.timelines[receiver].merge(&sent);
            }
        }
    }

    fn forward(&mut self) {
        let now = Duration::from_millis((self.true_ms - START_MS).unsigned_abs());
        let site_ms = self.site_ms();
        for index in 0..self.shards.len() {
            if !self.is_connected_for(self.shards[index].delay_ms) {
                continue;
            }
            let shard = &mut self.shards[index];
            let status = self.timelines[shard.node].status();
            if shard.status != status {
                shard.wait.handle_status(&status);
                shard.status = status.clone();
            }
            shard
                .wait
                .set_centre_expected(self.plan.centre != Centre::Hidden);
            while let Some(reading) = shard.backlog.front().copied() {
                let correction = status.corrections.find(reading.tag, reading.stored_ms);
                let age_ms = site_ms + status.shift_ms - correction.apply(reading.stored_ms);
                if matches!(correction, Correction::Pending(_)) && shard.wait.holds(now, age_ms) {
                    break;
                }
                self.oracle.check(&self.plan, reading, correction);
                shard.backlog.pop_front();
            }
        }
    }
}
