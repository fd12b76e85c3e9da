//! When a rollout goes on, and when it stops.

use std::time::Duration;

use super::{SITE, key, request};
use crate::rollout::{Backlog, Level, NodeStatus, Options, Rollout, Site, Step, Stop};
use crate::{Order, OrderResult, Slot};

const MINUTE: Duration = Duration::from_secs(60);

/// What happens to a site that has had its order for some minutes. It returns the status of the
/// result, if there is one.
type Effect = fn(&mut NodeStatus, u32) -> Option<u16>;

const GOOD: Effect = |_, _| Some(200);

/// Six sites, of which site 0 is offline and site 1 has a warning.
fn fleet() -> Vec<Site> {
    let site = |index: usize| {
        let mut site = Site::new(&format!("site-{index}"), key(1).public_key());
        site.nodes.push(NodeStatus {
            is_silent: index == 0,
            level: if index == 1 {
                Level::Warning
            } else {
                Level::Ok
            },
            ..NodeStatus::default()
        });
        site
    };
    (0..6).map(site).collect()
}

fn respond_with_status(site: &mut Site, serial: u64) {
    let check = serde_json::json!({ "status": site.nodes[0].level, "detail": "asked" });
    let body = serde_json::json!({ "checks": [check] }).to_string();
    site.handle_record(
        b"request.result",
        Some(&OrderResult::new(serial, 200, &body).encode()),
    );
}

/// Returns the last step, and the sites that got an order, each with the minute.
fn roll_out(sites: &mut [Site], text: &str, effect: Effect) -> (Step, Vec<(usize, u32)>) {
    roll_out_without(&[], sites, text, effect)
}

/// The same, if the modules of the `withheld` sites could not be written.
fn roll_out_without(
    withheld: &[usize],
    sites: &mut [Site],
    text: &str,
    effect: Effect,
) -> (Step, Vec<(usize, u32)>) {
    let orders = sites
        .iter()
        .map(|site| Order::apply(&site.name, text, false, false));
    let options = Options {
        first: Some(2),
        watch: MINUTE * 10,
        timeout: MINUTE * 15,
    };
    let (mut rollout, mut sent) = (Rollout::new(orders.collect(), sites, options), Vec::new());
    withheld.iter().for_each(|index| rollout.withhold(*index));
    for minute in 0..100 {
        match rollout.poll(MINUTE * minute, sites) {
            Step::Publish(orders) => {
                for (index, mut order) in orders {
                    order.serial = sites[index].next_serial(1);
                    sites[index].handle_sent(order.clone());
                    let value = order.sign(&key(1));
                    sites[index].handle_record(order.slot.key().as_bytes(), Some(&value));
                    if order.slot == Slot::Request {
                        respond_with_status(&mut sites[index], order.serial);
                        continue;
                    }
                    sent.push((index, minute));
                }
            }
            Step::AwaitResults(_) | Step::Watch(_) => {}
            last @ (Step::Stop(_) | Step::Done) => return (last, sent),
        }
        for site in sites.iter_mut().filter(|site| !site.is_silent()) {
            site.nodes[0].seen_ms += 1;
            let Some(serial) = site.order(Slot::Settings).map(|order| order.serial) else {
                continue;
            };
            site.nodes[0].serial = Some(serial);
            if let Some(status) = effect(&mut site.nodes[0], minute) {
                let result = OrderResult::new(serial, status, "").encode();
                site.handle_record(b"settings.result", Some(&result));
            }
        }
    }
    panic!("the rollout does not end");
}

#[test]
fn the_healthiest_sites_go_first_and_the_others_after_the_watch() {
    let mut sites = fleet();
    let sent = vec![(2, 0), (3, 0), (0, 12), (1, 12), (4, 12), (5, 12)];
    assert_eq!(roll_out(&mut sites, "a", GOOD), (Step::Done, sent.clone()));
    assert_eq!(roll_out(&mut sites, "a", GOOD), (Step::Done, Vec::new()));
    // The first sites of an earlier rollout do not stand in for those of the next.
    assert_eq!(roll_out(&mut sites, "b", GOOD), (Step::Done, sent));
}

#[test]
fn a_site_without_its_modules_gets_no_order_and_stops_the_others_only_as_a_first_site() {
    let mut sites = fleet();
    let stop = Step::Stop(Stop::Withheld("site-3".to_owned()));
    assert_eq!(
        roll_out_without(&[3], &mut sites, "a", GOOD),
        (stop, Vec::new())
    );
    let sent = vec![(2, 0), (3, 0), (0, 12), (1, 12), (5, 12)];
    assert_eq!(
        roll_out_without(&[4], &mut sites, "a", GOOD),
        (Step::Done, sent)
    );
    assert_eq!(roll_out(&mut sites, "a", GOOD), (Step::Done, vec![(4, 0)]));
}

#[test]
fn a_bad_change_reaches_only_the_first_sites_however_often_it_is_run() {
    let name = || "site-2".to_owned();
    let worse = |detail: &str| Stop::Worse(name(), detail.to_owned());
    let cases: [(Effect, Stop); 7] = [
        (|_, _| Some(400), Stop::Refused(name())),
        (|_, _| None, Stop::NoResult(name())),
        (
            |node, minute| {
                // The records end just before the watch does, and are missed only after it.
                node.seen_ms -= i64::from(minute > 8);
                node.is_silent = minute > 20;
                Some(200)
            },
            Stop::Silent(name()),
        ),
        (
            |node, _| {
                node.level = Level::Warning;
                Some(200)
            },
            worse(""),
        ),
        (
            |node, _| {
                node.problems = 1;
                Some(200)
            },
            worse(""),
        ),
        (
            |node, _| {
                node.lost_records = 3;
                Some(200)
            },
            worse("it has lost 3 records"),
        ),
        (
            |node, _| {
                node.is_changed_locally = true;
                Some(200)
            },
            Stop::Replaced(name()),
        ),
    ];
    for (effect, stop) in cases {
        let mut sites = fleet();
        for _ in 0..2 {
            let (last, sent) = roll_out(&mut sites, "a", effect);
            assert_eq!(last, Step::Stop(stop.clone()));
            assert!(
                sent.iter().all(|(index, _)| [2, 3].contains(index)),
                "{stop}"
            );
        }
    }
}

#[test]
fn a_second_run_continues_once_the_first_sites_are_well() {
    let mut sites = fleet();
    let (last, _) = roll_out(&mut sites, "a", |_, _| None);
    assert!(matches!(last, Step::Stop(_)));
    let (last, sent) = roll_out(&mut sites, "a", GOOD);
    let sent = Vec::from_iter(sent.into_iter().map(|(index, _)| index));
    assert_eq!((last, sent), (Step::Done, vec![0, 1, 4, 5]));
}

#[test]
fn without_a_site_online_nothing_is_published() {
    let stop = Step::Stop(Stop::NobodyOnline);
    assert_eq!(roll_out(&mut fleet()[..1], "a", GOOD), (stop, Vec::new()));
}

fn with_backlog(node: &mut NodeStatus, records: u32, age_seconds: u32) -> Option<u16> {
    node.seen_ms += 60_000;
    node.backlog = Backlog {
        records: records.into(),
        age_seconds: age_seconds.into(),
    };
    Some(200)
}

#[test]
fn only_a_backlog_that_gets_older_and_no_smaller_stops_a_rollout() {
    let cases: [(Effect, bool); 5] = [
        (
            |node, minute| with_backlog(node, 100 * minute, 6 * minute),
            true,
        ),
        (|node, minute| with_backlog(node, 100, 60 * minute), true),
        // The old records of an added topic, a slow link, and a short outage as the watch ends.
        (
            |node, minute| with_backlog(node, 1000 - minute, 60 * minute),
            false,
        ),
        (|node, minute| with_backlog(node, 100 + minute, 8), false),
        (
            |node, minute| with_backlog(node, u32::from(minute == 11), 40),
            false,
        ),
    ];
    for (effect, stops) in cases {
        let (last, sent) = roll_out(&mut fleet(), "a", effect);
        assert_eq!(matches!(last, Step::Stop(Stop::Worse(..))), stops);
        assert_eq!(sent.len(), if stops { 2 } else { 6 });
    }
}

#[test]
fn a_site_whose_windows_are_closed_is_asked_for_its_status() {
    let well: Effect = |node, _| {
        node.is_silent = true;
        Some(200)
    };
    let unwell: Effect = |node, _| {
        node.is_silent = true;
        node.level = Level::Warning;
        Some(200)
    };
    let stop = Step::Stop(Stop::Worse("site-2".to_owned(), "asked".to_owned()));
    for (effect, expected) in [(well, Step::Done), (unwell, stop)] {
        let mut sites = fleet();
        for site in &mut sites {
            site.has_windows = true;
        }
        assert_eq!(roll_out(&mut sites, "a", effect).0, expected);
    }
}

#[test]
fn a_command_sees_only_the_result_of_its_own_order() {
    let own = request(5, "GET", "/site");
    let sent = ("request", own.sign(&key(1)));
    let other = |serial, signer| {
        (
            "request",
            request(serial, "GET", "/losses").sign(&key(signer)),
        )
    };
    let result = |serial| ("request.result", OrderResult::new(serial, 200, "").encode());
    for (records, has_run) in [
        (vec![sent.clone(), other(6, 1), result(6)], false),
        (vec![sent.clone(), other(6, 2), result(6)], false),
        (vec![other(5, 1), sent.clone(), result(5)], false),
        (vec![sent.clone(), other(5, 1), result(5)], true),
        (vec![sent.clone(), other(6, 1), result(5), result(6)], true),
        (vec![other(4, 1), sent, result(4), result(5)], true),
    ] {
        let mut site = Site::new(SITE, key(1).public_key());
        site.handle_sent(own.clone());
        for (key, value) in records {
            site.handle_record(key.as_bytes(), Some(&value));
        }
        let serial = site.result(Slot::Request).map(|result| result.serial);
        assert_eq!(serial, has_run.then_some(5));
        assert_eq!(site.is_replaced(Slot::Request), !has_run);
        assert!(!site.awaits_result(Slot::Request));
    }
}
