//! Clients of many kinds on one journal, in virtual time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use super::{Cadence, FlushBudget, Pump, Reactions, STEADY_INTERVAL, Urgency, Window};

const MS: Duration = Duration::from_millis(1);
const FLUSH_TIMES: [Duration; 3] = [
    Duration::from_micros(300),
    Duration::from_micros(1500),
    Duration::from_millis(6),
];
const WARM_UP: Duration = Duration::from_secs(3);
const SECONDS: u32 = 6;

#[derive(Clone, Copy, Debug)]
enum Client {
    /// Writes with this period, whatever is acknowledged.
    Timer(Duration),
    /// The same with random pauses of this mean.
    Random(Duration),
    /// A timer that drops its write while so many are unanswered, like Paho Java.
    Refusing(Duration, usize),
    /// Writes so many values 4 ms apart, with this period.
    Poller(Duration, u32),
    /// Replaces each acknowledged write after a pause, on so many connections in turn.
    Waiting {
        window: usize,
        pause: Duration,
        connections: usize,
    },
}

/// What happened after the warm-up. Writes and waits are those of the first client.
#[derive(Debug, Default)]
struct Figures {
    flushes: u32,
    writes: u32,
    /// Of all clients, also during the warm-up.
    refusals: usize,
    /// Commits that a [`Window`] has asked for.
    window_commits: u32,
    wait_max: Duration,
    wait_sum: Duration,
}

struct Site<'a> {
    clients: &'a [Client],
    cadences: Vec<[Cadence; 8]>,
    windows: Vec<[Window; 8]>,
    /// Time, client and connection of the next writes.
    planned: BinaryHeap<Reverse<(Duration, usize, usize)>>,
    reactions: Vec<Reactions>,
    has_one_address: bool,
    seed: u64,
    window_commits: u32,
}

impl Site<'_> {
    /// Between 0 and 1.
    fn random(&mut self) -> f64 {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        ((self.seed >> 40) + 1) as f64 / f64::from(1 << 24)
    }

    fn start(&mut self, client: usize) {
        let (count, at) = match self.clients[client] {
            Client::Timer(period) | Client::Random(period) | Client::Refusing(period, _) => {
                (1, period.mul_f64(self.random()))
            }
            Client::Poller(period, count) => {
                let start = period.mul_f64(self.random());
                let values = (0..count).map(|index| Reverse((start + MS * 4 * index, client, 0)));
                return self.planned.extend(values);
            }
            Client::Waiting { window, .. } => (window, MS * 1000),
        };
        self.planned.extend(vec![Reverse((at, client, 0)); count]);
    }

    fn plan_next(&mut self, now: Duration, client: usize) {
        let pause = match self.clients[client] {
            Client::Poller(period, _) => Some(period),
            Client::Timer(period) | Client::Refusing(period, _) => {
                Some(period + (MS / 2).mul_f64(self.random()))
            }
            Client::Random(mean) => Some(mean.mul_f64(self.random().ln().abs())),
            Client::Waiting { .. } => None,
        };
        self.planned
            .extend(pause.map(|pause| Reverse((now + pause, client, 0))));
    }

    fn write(&mut self, now: Duration, client: usize, connection: usize) -> Urgency {
        let cadence = &mut self.cadences[client][connection];
        let is_pipelined = cadence.is_pipelined();
        let address = if self.has_one_address { 0 } else { client };
        let own = cadence.handle_write(now);
        let urgency = self.windows[client][connection].handle_write(now, own);
        self.window_commits += u32::from(urgency != own && now > WARM_UP);
        self.reactions[address].handle_write(now, urgency, is_pipelined)
    }

    fn answer(&mut self, now: Duration, client: usize, connection: usize) {
        self.cadences[client][connection].handle_answered(now, 1);
        self.windows[client][connection].handle_answered(now, 1);
        self.reactions[if self.has_one_address { 0 } else { client }].handle_answered(now);
        if let Client::Waiting {
            pause, connections, ..
        } = self.clients[client]
        {
            let at = now + pause.mul_f64(1.0 + self.random() / 5.0);
            self.planned
                .push(Reverse((at, client, (connection + 1) % connections)));
        }
    }
}

fn run(clients: &[Client], flush_time: Duration, has_budget: bool) -> Figures {
    run_with(clients, flush_time, has_budget, true)
}

fn run_with(
    clients: &[Client],
    flush_time: Duration,
    has_budget: bool,
    has_one_address: bool,
) -> Figures {
    let mut site = Site {
        clients,
        cadences: vec![Default::default(); clients.len()],
        windows: vec![Default::default(); clients.len()],
        planned: BinaryHeap::new(),
        reactions: vec![Reactions::default(); clients.len()],
        has_one_address,
        seed: 1,
        window_commits: 0,
    };
    (0..clients.len()).for_each(|client| site.start(client));
    let (mut budget, mut figures) = (FlushBudget::new(false), Figures::default());
    let (mut open, mut flushing) = (Vec::new(), Vec::new());
    let (mut now, mut due_at, mut flushed_at) = (Duration::ZERO, None, None::<Duration>);
    while now < WARM_UP + MS * 1000 * SECONDS {
        let disk_at = flushed_at.or(due_at).unwrap_or(Duration::MAX).max(now);
        if site.planned.peek().is_some_and(|next| next.0.0 <= disk_at) {
            let Reverse(write) = site.planned.pop().unwrap();
            now = write.0;
            site.plan_next(now, write.1);
            let is_own = |other: &&(Duration, usize, usize)| other.1 == write.1;
            if let Client::Refusing(_, window) = clients[write.1]
                && open.iter().chain(&flushing).filter(is_own).count() == window
            {
                figures.refusals += 1;
                continue;
            }
            let urgency = Some(site.write(now, write.1, write.2)).filter(|_| has_budget);
            due_at = Some(budget.due_at(now, urgency.unwrap_or_default(), due_at));
            open.push(write);
            continue;
        }
        now = disk_at;
        if flushed_at.take().is_none() {
            budget.handle_commit(now);
            figures.flushes += u32::from(now > WARM_UP);
            (flushing, due_at, flushed_at) =
                (std::mem::take(&mut open), None, Some(now + flush_time));
            continue;
        }
        for (written_at, client, connection) in std::mem::take(&mut flushing) {
            let wait = now.saturating_sub(flush_time + written_at);
            assert!(wait <= STEADY_INTERVAL, "{wait:?}");
            if client == 0 && now > WARM_UP {
                figures.writes += 1;
                figures.wait_sum += wait;
                figures.wait_max = figures.wait_max.max(wait);
            }
            site.answer(now, client, connection);
        }
    }
    figures.window_commits = site.window_commits;
    figures
}

fn beside_sensors(client: Client, sensors: usize) -> Vec<Client> {
    [vec![client], vec![Client::Timer(MS * 1000); sensors]].concat()
}

#[test]
fn steady_traffic_stays_within_the_budget() {
    let sites = [
        (100, 1000),
        (1000, 10_000),
        (20, 250),
        (20, 200),
        (50, 500),
        (10, 100),
        (5, 50),
        (5, 20),
        (1, 10),
        (1, 1),
    ];
    let mut exceeded = Vec::new();
    for (count, period_ms) in sites {
        for flush_time in FLUSH_TIMES {
            // Random pauses sometimes look like those of a waiting client.
            for (client, limit) in [
                (Client::Timer(MS * period_ms), 15),
                (Client::Random(MS * period_ms), 25),
            ] {
                let flushes = |one| run_with(&vec![client; count], flush_time, true, one).flushes;
                let flushes = flushes(true).max(flushes(false));
                if flushes > limit * SECONDS {
                    exceeded.push(format!("{count} of {client:?}, {flush_time:?}: {flushes}"));
                }
            }
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}

#[test]
fn a_timer_is_stopped_at_its_window_only_until_that_is_known() {
    let mut failed = Vec::new();
    for (period_ms, window) in [(5, 10), (7, 10), (3, 10), (2, 10), (3, 20), (10, 5)] {
        for flush_time in FLUSH_TIMES {
            for sensors in [0, 100] {
                let client = Client::Refusing(MS * period_ms, window);
                let figures = run(&beside_sensors(client, sensors), flush_time, true);
                let lost_time = MS * period_ms * u32::try_from(figures.refusals).unwrap();
                let commits_max = (2 * figures.writes).div_ceil(window.try_into().unwrap()) + 1;
                if lost_time > STEADY_INTERVAL || figures.window_commits > commits_max {
                    failed.push(format!(
                        "{client:?}, {flush_time:?}, {sensors}: {figures:?}"
                    ));
                }
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_window_is_found_although_its_client_has_stalled_and_often_responds_late() {
    let mut window = Window::default();
    let mut now = Duration::ZERO;
    let mut stalls_left = 2;
    for round in 0..30 {
        let is_awaited = (0..10).any(|_| {
            now += MS * 5;
            window.handle_write(now, Urgency::Steady) == Urgency::Awaited
        });
        if is_awaited && stalls_left == 0 {
            return;
        }
        stalls_left -= u8::from(is_awaited);
        now += MS * 40;
        window.handle_answered(now, 10);
        if round % 3 == 2 {
            now += MS * 20;
        }
    }
    panic!("{window:?}");
}

#[test]
fn a_client_that_its_window_does_not_stop_gets_hardly_any_commits_for_it() {
    let mut exceeded = Vec::new();
    for (client, count) in [
        (Client::Refusing(MS * 5, 20), 1),
        (Client::Refusing(MS * 20, 10), 10),
        (Client::Timer(MS * 3), 3),
        (Client::Poller(MS * 100, 8), 10),
        (Client::Poller(MS * 120, 12), 10),
        (Client::Poller(MS * 500, 10), 50),
    ] {
        for flush_time in FLUSH_TIMES {
            let figures = run(&vec![client; count], flush_time, true);
            // Refuting a pause takes two, and is needed ever more rarely.
            if figures.window_commits as usize > 2 * count {
                exceeded.push(format!("{client:?}, {flush_time:?}: {figures:?}"));
            }
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:#?}");
}

#[test]
fn a_waiting_client_keeps_its_rate() {
    let shapes = [
        (1, 100, 1),
        (1, 5000, 1),
        (1, 40_000, 1),
        (1, 1000, 3),
        (1, 500, 8),
        (5, 2000, 1),
        (20, 1000, 1),
        (20, 30_000, 1),
    ];
    let mut throttled = Vec::new();
    for (window, pause_us, connections) in shapes {
        let pause = Duration::from_micros(pause_us);
        let client = Client::Waiting {
            window,
            pause,
            connections,
        };
        for (flush_time, sensors) in FLUSH_TIMES
            .into_iter()
            .flat_map(|one| [(one, 0), (one, 100)])
        {
            let clients = beside_sensors(client, sensors);
            let [with, without] = [true, false].map(|one| run(&clients, flush_time, one).writes);
            if with * 100 < without * 93 {
                throttled.push(format!(
                    "{client:?}, {flush_time:?}, {sensors}: {with} of {without}"
                ));
            }
        }
    }
    assert!(throttled.is_empty(), "{throttled:#?}");
}

#[test]
fn a_waiting_client_that_pauses_is_hardly_held() {
    let mut throttled = Vec::new();
    for (pause_ms, connections) in [(55, 1), (70, 1), (100, 1), (150, 1), (250, 1), (100, 4)] {
        let client = Client::Waiting {
            window: 1,
            pause: MS * pause_ms,
            connections,
        };
        for flush_time in FLUSH_TIMES {
            let figures = run_with(
                &beside_sensors(client, 100),
                flush_time,
                true,
                connections == 1,
            );
            // 5 % of its time.
            if figures.wait_sum > MS * 50 * SECONDS {
                throttled.push(format!("{client:?}, {flush_time:?}: {figures:?}"));
            }
        }
    }
    assert!(throttled.is_empty(), "{throttled:#?}");
}

#[test]
fn positions_that_keep_moving_are_flushed() {
    let mut budget = FlushBudget::new(false);
    let first = budget.due_at(MS, Urgency::POSITION, None);
    let later = [1000, 4000].map(|ms| budget.due_at(MS * ms, Urgency::POSITION, Some(first)));
    assert_eq!(later, [first, MS * 7000]);
}

#[test]
fn a_lone_command_waits_only_for_the_flush_in_progress() {
    for (period_ms, sensors) in [(150, 0), (2500, 100)] {
        let figures = run(
            &beside_sensors(Client::Timer(MS * period_ms), sensors),
            MS,
            true,
        );
        assert!(figures.writes > 1 && figures.wait_max <= MS, "{figures:?}");
    }
}

#[test]
fn a_position_shares_the_next_commit() {
    let mut budget = FlushBudget::new(false);
    let due_at = budget.due_at(MS, Urgency::POSITION, None);
    assert_eq!(due_at, MS * 65_001);
    assert_eq!(
        budget.due_at(MS * 700, Urgency::Steady, Some(due_at)),
        MS * 700
    );
}

/// Commits and messages in 20 seconds of a pump that takes 20 messages at a time.
fn pump(backlog: u128, per_second: u128) -> (u32, u128) {
    let (mut pump, mut budget) = (Pump::default(), FlushBudget::new(false));
    let start = MS * 60_000;
    let (mut now, mut commits, mut stored) = (start, 0, 0);
    while now < start + MS * 20_000 {
        let arrived = (now.saturating_sub(start).as_millis() * per_second).div_euclid(1000);
        let count = (backlog + arrived - stored).min(20);
        if count > 0 {
            let urgency = pump.handle_batch(now, usize::try_from(count).unwrap() * 200);
            now = budget.due_at(now, urgency, None);
            budget.handle_commit(now);
            (commits, stored) = (commits + 1, stored + count);
        }
        now += MS * 5;
    }
    (commits, stored)
}

#[test]
fn a_pump_is_gathered_unless_it_has_a_backlog() {
    let (commits, _) = pump(0, 100);
    assert!(commits <= 20 * 15, "{commits}");
    let (_, stored) = pump(1_000_000, 0);
    assert!(stored > 76_000, "{stored} of 80,000");
    // More than fits the budget in batches of 20.
    for per_second in [300, 1000] {
        let (_, stored) = pump(0, per_second);
        assert!(stored > 19 * per_second, "{stored}");
    }
}

#[test]
fn a_write_without_an_acknowledgement_is_lone_after_a_silence() {
    let mut cadence = Cadence::default();
    let are_lone = [0, 1000, 2500, 4500].map(|ms| cadence.handle_one_way(MS * ms) == Urgency::Lone);
    assert_eq!(are_lone, [true, false, false, true]);
}
