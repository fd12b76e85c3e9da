//! Clients of many kinds on one journal, in virtual time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use super::{Cadence, FlushBudget, STEADY_INTERVAL, Urgency, Writer};

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const SECONDS: u32 = 20;
const PEAK_TIME: Duration = Duration::from_secs(3);
const WARM_UP: Duration = Duration::from_secs(4);

/// Clients that wait start within a second of this time, when the sensors have written once.
const WAITING_START: Duration = Duration::from_millis(1100);

#[derive(Clone, Copy, Debug)]
pub(super) enum Client {
    /// Writes with this period, whatever is acknowledged.
    Timer(Duration),
    /// The same with random pauses of this mean.
    Random(Duration),
    /// A timer that drops its write while so many are unanswered, like Paho Java.
    Refusing(Duration, u32),
    /// The same with QoS 2 in a persistent session, which takes three commits.
    RefusingExactly(Duration, u32),
    /// Writes so many values with this spacing, in each period.
    Poller {
        period: Duration,
        values: u32,
        spacing: Duration,
    },
    /// Writes so many values in each period, each after the acknowledgement of the last.
    InTurn(Duration, u32),
    /// Replaces each acknowledged write after a pause, on so many connections in turn.
    Waiting {
        window: u32,
        pause: Duration,
        connections: usize,
    },
    /// Opens a connection for each write, this long after the last acknowledgement.
    Reconnecting(Duration),
    /// Takes this time to write for each reading of a timer, while its window is open. It gets the
    /// readings live, or after their flush.
    Flow {
        time: Duration,
        window: u32,
        is_live: bool,
    },
    /// Covers all flushed readings with one write and waits for it, like a commit after each poll.
    Batching,
    /// Writes a random number of records, together or singly, waits for them, and pauses for 10 ms.
    Uneven { is_batched: bool },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) flush_time: Duration,
    pub(super) has_budget: bool,
    pub(super) has_one_address: bool,
    pub(super) seed: u64,
}

/// What happened after the warm-up. Records and waits are those of the first client.
#[derive(Debug, Default)]
pub(super) struct Figures {
    pub(super) flushes: u32,
    /// In the busiest three seconds.
    pub(super) peak_flushes: usize,
    pub(super) records: u32,
    /// Those of its first hundred writes that waited for most of a steady interval.
    pub(super) held_at_start: u32,
    /// Of all clients, also during the warm-up.
    pub(super) refusals: u32,
    pub(super) wait_max: Duration,
    pub(super) wait_sum: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick,
    Write { connection: usize, records: u32 },
}

struct Append {
    at: Duration,
    client: usize,
    connection: usize,
    records: u32,
    urgency: Urgency,
    commits_left: u8,
    is_first_of_connection: bool,
}

#[derive(Clone, Default)]
struct Program {
    writers: Vec<Writer>,
    queued: u32,
    unanswered: u32,
    answered: u32,
    busy_until: Duration,
}

struct Site<'a> {
    clients: &'a [Client],
    setup: Setup,
    now: Duration,
    programs: Vec<Program>,
    pools: Vec<Cadence>,
    addresses: Vec<Cadence>,
    recent_flushes: VecDeque<Duration>,
    planned: BinaryHeap<Reverse<(Duration, usize, Event)>>,
    budget: FlushBudget,
    open: Vec<Append>,
    due_at: Option<Duration>,
    figures: Figures,
}

impl Site<'_> {
    /// Between 0 and 1.
    fn random(&mut self) -> f64 {
        let seed = &mut self.setup.seed;
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((*seed >> 40) + 1) as f64 / f64::from(1 << 24)
    }

    fn plan_tick(&mut self, client: usize, delay: Duration) {
        self.planned
            .push(Reverse((self.now + delay, client, Event::Tick)));
    }

    fn plan_write(&mut self, client: usize, at: Duration, connection: usize, records: u32) {
        self.programs[client].unanswered += 1;
        let event = Event::Write {
            connection,
            records,
        };
        self.planned.push(Reverse((at, client, event)));
    }

    fn start(&mut self, client: usize) {
        let mut writer = Writer::default();
        writer.watch_window();
        let mut writers = vec![writer.clone()];
        match self.clients[client] {
            Client::Timer(period)
            | Client::Random(period)
            | Client::Refusing(period, _)
            | Client::RefusingExactly(period, _)
            | Client::InTurn(period, _)
            | Client::Poller { period, .. } => {
                let phase = period.mul_f64(self.random());
                self.plan_tick(client, phase);
            }
            Client::Waiting {
                window,
                connections,
                ..
            } => {
                writers.resize(connections, writer);
                let at = WAITING_START + (MS * 1000).mul_f64(self.random());
                for _ in 0..window {
                    self.plan_write(client, at, 0, 1);
                }
            }
            Client::Reconnecting(_) => self.plan_write(client, WAITING_START, 0, 1),
            Client::Uneven { .. } => self.plan_tick(client, WAITING_START),
            Client::Flow { .. } | Client::Batching => {}
        }
        self.programs[client].writers = writers;
    }

    fn tick(&mut self, client: usize) {
        let jitter = (MS / 2).mul_f64(self.random());
        let delay = match self.clients[client] {
            Client::Refusing(period, window) | Client::RefusingExactly(period, window)
                if self.programs[client].unanswered == window =>
            {
                self.figures.refusals += 1;
                period
            }
            Client::Timer(period)
            | Client::Refusing(period, _)
            | Client::RefusingExactly(period, _) => {
                self.plan_write(client, self.now, 0, 1);
                period
            }
            Client::Random(mean) => {
                self.plan_write(client, self.now, 0, 1);
                mean.mul_f64(self.random().ln().abs())
            }
            Client::Poller {
                period,
                values,
                spacing,
            } => {
                for index in 0..values {
                    self.plan_write(client, self.now + spacing * index, 0, 1);
                }
                period
            }
            Client::InTurn(period, values) => {
                self.programs[client].queued += values;
                self.drain_queue(client);
                period
            }
            Client::Uneven { is_batched } => {
                let mut count = 1;
                while self.random() > 0.1 {
                    count += 1;
                }
                let (writes, records) = if is_batched { (1, count) } else { (count, 1) };
                for _ in 0..writes {
                    self.plan_write(client, self.now, 0, records);
                }
                return;
            }
            Client::Waiting { .. }
            | Client::Reconnecting(_)
            | Client::Flow { .. }
            | Client::Batching => return,
        };
        self.plan_tick(client, delay + jitter);
    }

    fn drain_queue(&mut self, client: usize) {
        let kind = self.clients[client];
        let (time, window) = if let Client::Flow { time, window, .. } = kind {
            (time, window)
        } else {
            (MS / 2, 1)
        };
        while self.programs[client].queued > 0 && self.programs[client].unanswered < window {
            let time = time.mul_f64(0.5 + self.random());
            let program = &mut self.programs[client];
            let records = if matches!(kind, Client::Batching) {
                program.queued
            } else {
                1
            };
            program.queued -= records;
            let at = program.busy_until.max(self.now) + time;
            program.busy_until = at;
            self.plan_write(client, at, 0, records);
        }
    }

    /// Gives readings to the subscribers, which are the first clients.
    fn deliver(&mut self, readings: u32, is_flushed: bool) {
        for (client, kind) in self.clients.iter().enumerate() {
            if !matches!(kind, Client::Flow { .. } | Client::Batching) {
                break;
            }
            if matches!(kind, Client::Flow { is_live: true, .. }) != is_flushed {
                self.programs[client].queued += readings;
                self.drain_queue(client);
            }
        }
    }

    fn address(&self, client: usize) -> usize {
        if self.setup.has_one_address {
            0
        } else {
            client
        }
    }

    fn write(&mut self, client: usize, connection: usize, records: u32) {
        let address = self.address(client);
        let writer = &mut self.programs[client].writers[connection];
        let is_first_of_connection = writer.cadence.is_new();
        let mut urgency = writer.handle_write(self.now, records, &mut self.pools[address]);
        if is_first_of_connection {
            urgency = urgency.max(self.addresses[address].handle_shared_write(self.now, 1));
        }
        let kind = self.clients[client];
        self.append(Append {
            at: self.now,
            client,
            connection,
            records,
            urgency,
            commits_left: if matches!(kind, Client::RefusingExactly(..)) {
                3
            } else {
                1
            },
            is_first_of_connection,
        });
        self.deliver(matches!(kind, Client::Timer(_)).into(), false);
    }

    fn append(&mut self, append: Append) {
        let urgency = if self.setup.has_budget {
            append.urgency
        } else {
            Urgency::Prompt
        };
        self.due_at = Some(self.budget.due_at(self.now, urgency, self.due_at));
        self.open.push(append);
    }

    fn finish(&mut self, mut append: Append) {
        let Append {
            client, connection, ..
        } = append;
        let wait = self.now.saturating_sub(self.setup.flush_time + append.at);
        assert!(wait <= STEADY_INTERVAL, "{wait:?}");
        let address = self.address(client);
        let program = &mut self.programs[client];
        append.commits_left -= 1;
        if append.commits_left > 0 {
            append.at = self.now;
            append.urgency = program.writers[connection].step_urgency();
            return self.append(append);
        }
        program.unanswered -= 1;
        program.writers[connection].handle_answered(self.now, 1, &mut self.pools[address]);
        program.answered += 1;
        if client == 0 && program.answered <= 100 && wait > MS * 70 {
            self.figures.held_at_start += 1;
        }
        if append.is_first_of_connection {
            self.addresses[address].handle_answered(self.now);
        }
        if client == 0 && self.now > WARM_UP {
            self.figures.records += append.records;
            self.figures.wait_sum += wait;
            self.figures.wait_max = self.figures.wait_max.max(wait);
        }
        if let Client::Waiting {
            pause, connections, ..
        } = self.clients[client]
        {
            let at = self.now + pause.mul_f64(1.0 + self.random() / 5.0);
            self.plan_write(client, at, (connection + 1) % connections, 1);
        }
        if let Client::Reconnecting(pause) = self.clients[client] {
            self.programs[client].writers = vec![Writer::default()];
            self.plan_write(client, self.now + pause, 0, 1);
        }
        if matches!(self.clients[client], Client::Uneven { .. })
            && self.programs[client].unanswered == 0
        {
            self.plan_tick(client, MS * 10);
        }
        self.drain_queue(client);
    }

    /// Runs the clients until `end`, which they may bring forward.
    fn run_until(&mut self, end: impl Fn(&Self) -> Duration) {
        while self
            .planned
            .peek()
            .is_some_and(|next| next.0.0 <= end(self))
        {
            let Reverse((at, client, event)) = self.planned.pop().unwrap();
            self.now = at;
            match event {
                Event::Tick => self.tick(client),
                Event::Write {
                    connection,
                    records,
                } => self.write(client, connection, records),
            }
        }
        self.now = self.now.max(end(self));
    }

    fn count_flush(&mut self) {
        self.figures.flushes += 1;
        self.recent_flushes.push_back(self.now);
        while self.recent_flushes[0] + PEAK_TIME < self.now {
            self.recent_flushes.pop_front();
        }
        self.figures.peak_flushes = self.figures.peak_flushes.max(self.recent_flushes.len());
    }

    fn commit(&mut self) {
        self.budget.handle_commit(self.now);
        if self.now > WARM_UP {
            self.count_flush();
        }
        self.due_at = None;
        let appends = std::mem::take(&mut self.open);
        let flushed_at = self.now + self.setup.flush_time;
        self.run_until(|_| flushed_at);
        let is_reading = |append: &&Append| matches!(self.clients[append.client], Client::Timer(_));
        let readings = appends.iter().filter(is_reading).count();
        self.deliver(readings.try_into().unwrap(), true);
        for append in appends {
            self.finish(append);
        }
    }
}

pub(super) fn run(clients: &[Client], setup: Setup) -> Figures {
    let mut site = Site {
        clients,
        setup,
        now: Duration::ZERO,
        programs: vec![Program::default(); clients.len()],
        pools: vec![Cadence::default(); clients.len()],
        addresses: vec![Cadence::default(); clients.len()],
        recent_flushes: VecDeque::new(),
        planned: BinaryHeap::new(),
        budget: FlushBudget::new(false),
        open: Vec::new(),
        due_at: None,
        figures: Figures::default(),
    };
    for client in 0..clients.len() {
        site.start(client);
    }
    while site.now < WARM_UP + MS * 1000 * SECONDS {
        site.run_until(|site| site.due_at.unwrap_or(Duration::MAX));
        site.commit();
    }
    site.figures
}
