//! What clients of many kinds cost, and how fast they are served.

use std::ops::RangeBounds;
use std::time::Duration;

use super::runs::Runs;
use super::simulation::{Client, Figures, MS, SECONDS, Setup, run};
use super::window::Window;
use super::{Cadence, FlushBudget, Pump, STEADY_INTERVAL, Urgency};

const US: Duration = Duration::from_micros(1);

fn beside_sensors(client: Client, sensors: usize) -> Vec<Client> {
    [vec![client], vec![Client::Timer(MS * 1000); sensors]].concat()
}

/// Runs the clients on three disks, from one address and from many.
fn run_all(clients: &[Client]) -> Vec<(Figures, Setup)> {
    let mut runs = Vec::new();
    for flush_time in [US * 300, US * 1500, MS * 6] {
        for seed in test_seeds::shifted(1..3) {
            let setup = Setup {
                flush_time,
                has_budget: true,
                has_one_address: seed.is_multiple_of(2),
                seed,
            };
            runs.push((run(clients, setup), setup));
        }
    }
    runs
}

fn check(clients: &[Client], holds: impl Fn(&Figures, Setup) -> bool) {
    for (figures, setup) in run_all(clients) {
        assert!(
            holds(&figures, setup),
            "{:?} of {}, {setup:?}: {figures:?}",
            clients[0],
            clients.len()
        );
    }
}

/// For statistical rules: at least half of the runs are `usual`, and all are `possible`.
fn check_spread(
    clients: &[Client],
    measure: impl Fn(&Figures, Setup) -> u32,
    usual: impl RangeBounds<u32>,
    possible: impl RangeBounds<u32>,
) {
    let runs = run_all(clients);
    let values = Vec::from_iter(runs.iter().map(|(figures, setup)| measure(figures, *setup)));
    let usual_count = values.iter().filter(|value| usual.contains(value)).count();
    assert!(
        2 * usual_count >= values.len() && values.iter().all(|value| possible.contains(value)),
        "{:?} of {}: {values:?}",
        clients[0],
        clients.len()
    );
}

fn flush_rate(figures: &Figures, _: Setup) -> u32 {
    figures.flushes.div_ceil(SECONDS)
}

fn check_flush_rate(clients: &[Client], rate_max: u32) {
    check(clients, |figures, _| figures.flushes <= rate_max * SECONDS);
}

/// For clients that sometimes look like one that waits, and then get a flush for each write.
fn check_usual_flush_rate(clients: &[Client], rate_max: u32) {
    check_spread(clients, flush_rate, ..=rate_max, ..);
}

/// Compares the first client with itself on a disk without a budget.
fn check_not_slowed(clients: &[Client]) {
    let percent = |figures: &Figures, setup| {
        let unlimited = Setup {
            has_budget: false,
            ..setup
        };
        (figures.records * 100).div_euclid(run(clients, unlimited).records)
    };
    check_spread(clients, percent, 93.., 85..);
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
        (50, 100),
        (5, 50),
        (5, 20),
        (1, 10),
        (1, 1),
    ];
    for (count, period_ms) in sites {
        check_spread(
            &vec![Client::Timer(MS * period_ms); count],
            flush_rate,
            ..=15,
            ..=18,
        );
        // Random pauses sometimes look like those of a waiting client.
        check_spread(
            &vec![Client::Random(MS * period_ms); count],
            flush_rate,
            ..=20,
            ..=40,
        );
    }
}

#[test]
fn pollers_share_flushes() {
    for (count, period_ms, values, spacing_us) in [
        (10, 100, 8, 4000),
        (10, 120, 12, 4000),
        (50, 500, 10, 4000),
        (1, 100, 50, 1000),
        (3, 50, 10, 500),
        (5, 1000, 100, 2000),
    ] {
        let poller = Client::Poller {
            period: MS * period_ms,
            values,
            spacing: US * spacing_us,
        };
        check_usual_flush_rate(&vec![poller; count], 18);
    }
}

#[test]
fn responses_to_deliveries_share_flushes() {
    for is_live in [false, true] {
        for (time_us, window, sensors) in [
            (200, 20, 100),
            (1000, 999, 100),
            (5000, 999, 100),
            (200, 999, 1000),
        ] {
            let flow = Client::Flow {
                time: US * time_us,
                window,
                is_live,
            };
            check_usual_flush_rate(&beside_sensors(flow, sensors), 18);
        }
    }
    for sensors in [100, 1000] {
        check_usual_flush_rate(&beside_sensors(Client::Batching, sensors), 18);
    }
}

#[test]
fn the_short_runs_after_trials_do_not_lower_the_window() {
    let mut runs = Runs::default();
    for records in [93, 9, 35, 102, 69, 5, 7] {
        runs.add(records);
    }
    // A flow of 1,000 records a second writes 90 in each interval.
    assert!(runs.window() >= 90.0, "{runs:?}");
}

#[test]
fn a_commit_for_each_record_that_is_not_awaited_causes_no_peak() {
    let consumer = Client::Flow {
        time: US * 100,
        window: 999,
        is_live: false,
    };
    for seed in test_seeds::shifted(1..21) {
        let setup = Setup {
            flush_time: MS,
            has_budget: true,
            has_one_address: true,
            seed,
        };
        let figures = run(&beside_sensors(consumer, 50), setup);
        assert!(figures.peak_flushes <= 60, "{setup:?}: {figures:?}");
    }
}

#[test]
fn a_client_that_connects_for_each_write_is_soon_served_beside_new_sensors() {
    for pause in [MS, MS * 20] {
        let clients = beside_sensors(Client::Reconnecting(pause), 100);
        check(&clients, |figures, _| figures.held_at_start <= 12);
        check_not_slowed(&clients);
    }
}

#[test]
fn a_flow_that_waits_keeps_up() {
    for is_live in [false, true] {
        for (window, sensors) in [(1, 15), (1, 100), (20, 300)] {
            let flow = Client::Flow {
                time: US * 200,
                window,
                is_live,
            };
            check_not_slowed(&beside_sensors(flow, sensors));
        }
    }
}

#[test]
fn a_timer_is_stopped_at_its_window_only_until_that_is_known() {
    for (period_ms, window) in [(5, 10), (7, 10), (3, 10), (2, 10), (3, 20), (10, 5)] {
        for sensors in [0, 100] {
            let client = Client::Refusing(MS * period_ms, window);
            check(&beside_sensors(client, sensors), |figures, setup| {
                let lost_time = MS * period_ms * figures.refusals;
                lost_time <= STEADY_INTERVAL + 2 * setup.flush_time
                    && 4 * figures.flushes * window <= 13 * figures.records
            });
        }
    }
    for period_ms in [5, 10, 20] {
        check(
            &[Client::RefusingExactly(MS * period_ms, 10)],
            |figures, _| MS * period_ms * figures.refusals <= STEADY_INTERVAL * 3,
        );
    }
}

#[test]
fn a_client_that_its_window_does_not_stop_gets_no_commits_for_it() {
    check_flush_rate(&[Client::Refusing(MS * 5, 20)], 15);
    check_flush_rate(&[Client::Refusing(MS * 20, 10); 10], 15);
}

#[test]
fn a_waiting_client_keeps_its_rate() {
    let shapes = [
        (1, 100, 1),
        (1, 5000, 1),
        (1, 20_000, 1),
        (1, 1000, 3),
        (1, 500, 8),
        (5, 2000, 1),
        (20, 1000, 1),
        (20, 20_000, 1),
    ];
    for (window, pause_us, connections) in shapes {
        let client = Client::Waiting {
            window,
            pause: US * pause_us,
            connections,
        };
        check_not_slowed(&[client]);
        check_not_slowed(&beside_sensors(client, 100));
    }
}

#[test]
fn a_waiting_client_with_uneven_batches_is_hardly_held() {
    for is_batched in [false, true] {
        let clients = beside_sensors(Client::Uneven { is_batched }, 100);
        check_spread(&clients, flush_rate, 50.., 10..);
    }
}

#[test]
fn waiting_clients_need_not_live_on_the_flushes_of_each_other() {
    for pause in [MS, MS * 20] {
        check_not_slowed(
            &[Client::Waiting {
                window: 1,
                pause,
                connections: 1,
            }; 10],
        );
    }
}

#[test]
fn sensors_get_no_flushes_for_sharing_the_address_of_a_waiting_client() {
    let client = Client::Waiting {
        window: 1,
        pause: MS * 20,
        connections: 1,
    };
    check(&beside_sensors(client, 100), |figures, _| {
        figures.flushes <= figures.records + 2 * SECONDS
    });
}

#[test]
fn sensors_that_sleep_after_each_acknowledgement_share_flushes() {
    for (count, pause_ms) in [
        (100, 1000),
        (20, 200),
        (50, 500),
        (10, 100),
        (3, 100),
        (5, 70),
        (500, 5000),
    ] {
        let sensor = Client::Waiting {
            window: 1,
            pause: MS * pause_ms,
            connections: 1,
        };
        check_flush_rate(&vec![sensor; count], 15);
    }
}

#[test]
fn a_device_that_awaits_its_values_in_turn_is_hardly_held() {
    for period_ms in [1000, 3000] {
        let clients = beside_sensors(Client::InTurn(MS * period_ms, 5), 100);
        check(&clients, |figures, _| {
            figures.wait_sum <= MS * 10 * figures.records
        });
    }
}

#[test]
fn a_window_is_found_although_its_client_has_stalled_and_often_responds_late() {
    let mut window = Window::default();
    let mut now = Duration::ZERO;
    let mut stalls_left = 2;
    for round in 0..30 {
        let is_awaited = (0..10).any(|_| {
            now += MS * 5;
            window.handle_write(now)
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
            Setup {
                flush_time: MS,
                has_budget: true,
                has_one_address: true,
                seed: test_seeds::single(1),
            },
        );
        assert!(figures.records > 1 && figures.wait_max <= MS, "{figures:?}");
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
