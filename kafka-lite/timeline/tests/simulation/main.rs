//! Sites whose clocks go wrong, judged by the true time of each reading that they forward.
//!
//! `CLOCK_SEEDS=FIRST..END` chooses the runs.

#![expect(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a simulation that cannot go on fails"
)]

mod machine;
mod oracle;
mod site;

use kafka_lite::random::Random;

use crate::machine::BootDate;
use crate::site::{Centre, Plan, Site};

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[usize::try_from(random.below(choices.len() as u64)).unwrap()]
}

fn draw_plan(seed: u64) -> (Plan, Random) {
    let mut random = Random::new(seed);
    let wrong = Centre::Wrong(pick(&mut random, &[-DAY, 10 * MINUTE, 2 * HOUR]));
    let plan = Plan {
        seed,
        node_count: pick(&mut random, &[1, 1, 3]),
        shard_count: pick(&mut random, &[1, 2, 4]),
        boot_date: pick(&mut random, &BootDate::ALL),
        ntp_delay_ms: pick(
            &mut random,
            &[None, Some(0), Some(40 * SECOND), Some(34 * MINUTE)],
        ),
        centre: pick(
            &mut random,
            &[Centre::Right, Centre::Right, Centre::Hidden, wrong],
        ),
    };
    (plan, random)
}

#[test]
fn each_reading_is_right_or_marked_and_no_confirmed_time_moves() {
    for seed in test_seeds::choose("CLOCK_SEEDS", 0..70, 500) {
        let (plan, mut random) = draw_plan(seed);
        let may_pause = random.below(3) == 0;
        let mut site = Site::new(plan);
        for _ in 0..25 {
            let span_ms = pick(&mut random, &[10 * MINUTE, 3 * HOUR, 10 * DAY]);
            match random.below(9) {
                0 => site.cut_power(span_ms),
                1 => site.restart_process(),
                2 => site.reboot_one_node(),
                3 => site.set_clocks(pick(&mut random, &[0, -5 * HOUR, 100 * MINUTE, 10 * YEAR])),
                4 if may_pause => site.pause(span_ms.max(HOUR)),
                5 | 6 => site.disconnect(),
                _ => site.connect(),
            }
            site.run(pick(
                &mut random,
                &[20 * SECOND, 5 * MINUTE, 5 * HOUR, 5 * HOUR, 40 * DAY],
            ));
        }
        site.drain();
    }
}

#[test]
fn a_site_whose_evidence_follows_the_uplink_marks_nothing() {
    for seed in test_seeds::choose("CLOCK_SEEDS", 0..40, 40) {
        let (mut plan, mut random) = draw_plan(seed);
        let sources = [
            (Some(40 * SECOND), Centre::Hidden),
            (Some(34 * MINUTE), Centre::Right),
            (None, Centre::Right),
        ];
        (plan.ntp_delay_ms, plan.centre) = pick(&mut random, &sources);
        let mut site = Site::new(plan);
        for _ in 0..8 {
            site.run(pick(&mut random, &[2 * MINUTE, 3 * DAY]));
            site.connect();
            site.run(HOUR);
            site.restart_process();
            site.disconnect();
            site.run(pick(&mut random, &[MINUTE, DAY]));
            site.cut_power(pick(&mut random, &[5 * MINUTE, 10 * DAY]));
        }
        assert_eq!(site.drain(), 0, "marked readings in {plan:?}");
    }
}

fn vehicle(boot_date: BootDate, node_count: usize) -> Site {
    Site::new(Plan {
        seed: test_seeds::single(1),
        node_count,
        shard_count: 1,
        boot_date,
        ntp_delay_ms: Some(0),
        centre: Centre::Hidden,
    })
}

/// One boot without an uplink, in which GPS sets the clock.
fn drive(site: &mut Site) {
    site.cut_power(30 * MINUTE);
    site.run(10 * SECOND);
    site.synchronize();
    site.run(10 * SECOND);
}

#[test]
fn hundreds_of_boots_without_an_uplink_leave_no_wrong_time() {
    for boot_date in [BootDate::Saved, BootDate::Image] {
        for (node_count, boots, is_remembered) in [
            (1, 200, true),
            (3, 40, true),
            (1, 600, false),
            (3, 200, false),
        ] {
            let mut site = vehicle(boot_date, node_count);
            site.oracle.may_forget = !is_remembered;
            for _ in 0..boots {
                drive(&mut site);
            }
            site.drain();
        }
    }
}

#[test]
fn a_board_that_always_starts_at_the_same_date_does_not_run_out_of_tags() {
    let mut site = vehicle(BootDate::Image, 1);
    for _ in 0..30 {
        for _ in 0..20 {
            drive(&mut site);
        }
        assert_eq!(site.drain(), 0);
        site.disconnect();
    }
}
