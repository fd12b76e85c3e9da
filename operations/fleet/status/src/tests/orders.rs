//! What became of an order, for sites of this release and of 0.8.0.

use std::sync::Arc;

use fleet::rollout::Level;
use fleet::{Order, OrderResult, SigningKey};
use health::refused_order;
use serde_json::{Value, json};

use super::{NOW_MS, gateway, invocation, paused};
use crate::OrderState::{InForce, Refused, Superseded, Unknown, Waiting};
use crate::{Gateway, Observation, OrderLog, OrderState, Settings, State, judge_orders};

fn send(log: &mut OrderLog, order: Order, serial: u64, status: Option<u16>) {
    let key = SigningKey::from_pkcs8(&SigningKey::pkcs8_of(&[1; 32])).unwrap();
    let (slot, value) = (order.slot, Order { serial, ..order }.sign(&key));
    log.handle_record(slot.key().as_bytes(), &value, NOW_MS);
    if let Some(status) = status {
        let mut result = OrderResult::new(serial, status, "no module");
        result.retrying = status == 503;
        log.handle_record(slot.result_key().as_bytes(), &result.encode(), NOW_MS);
    }
}

/// A topic with settings of these serials, and the statuses of their results.
fn topic(orders: &[(u64, Option<u16>)]) -> OrderLog {
    let mut log = OrderLog::default();
    for (serial, status) in orders {
        let order = Order::apply("a", "#", false, false);
        send(&mut log, order, *serial, *status);
    }
    log
}

/// A healthy gateway that takes orders, with these further fields.
fn judged(fields: &Value, log: Option<&OrderLog>) -> Arc<Gateway> {
    let mut all = json!({"health": "ok", "lost": 0, "renewal": {"state": "proven"}});
    (all.as_object_mut().unwrap()).extend(fields.as_object().unwrap().clone());
    let mut gateway = Arc::new(gateway("a", &all));
    judge_orders(&mut [&mut gateway], |_| log);
    gateway
}

fn state(fields: &Value, log: Option<&OrderLog>) -> Option<OrderState> {
    judged(fields, log).order_state(&Observation::at(NOW_MS))
}

/// The fields of a gateway of this release that has refused order 2.
fn refusing() -> Value {
    json!({
        "health": "warning", "problems": 1, "findings": [refused_order::finding("no module")],
        "problem": "the newest order", "serial": 1, "refusal": {"serial": 2, "reason": "no module"},
    })
}

#[test]
fn the_topic_tells_what_became_of_the_newest_order() {
    let first = json!({"serial": 1});
    for (orders, expected) in [
        (&[][..], Unknown),
        (&[(1, Some(200))], InForce),
        (&[(1, Some(200)), (2, None)], Waiting),
        (&[(2, Some(503))], Waiting),
        (&[(2, Some(400))], Refused),
        (&[(2, Some(400)), (2, Some(503))], Refused),
        (&[(2, Some(400)), (1, None)], Refused),
        (&[(2, Some(400)), (3, None)], Waiting),
        (&[(2, Some(400)), (3, Some(200))], InForce),
    ] {
        let found = state(&first, Some(&topic(orders)));
        assert_eq!(found, Some(expected), "{orders:?}");
    }
    assert_eq!(state(&json!({}), Some(&topic(&[]))), None);
    let names_its_topic = json!({"serial": 1, "mirror": "hq"});
    assert_eq!(state(&names_its_topic, Some(&topic(&[]))), Some(InForce));
    let ahead = judged(&first, Some(&topic(&[(3, Some(200))])));
    assert_eq!(ahead.settings(), Some(Settings::Order(3)));
}

#[test]
fn a_refusal_is_one_warning_until_later_settings_are_ordered_or_applied() {
    let (now, mut log) = (Observation::at(NOW_MS), topic(&[(2, Some(400))]));
    send(&mut log, Order::apply("a", "#", true, false), 3, Some(200));
    for fields in [refusing(), json!({"serial": 1})] {
        let gateway = judged(&fields, Some(&log));
        assert_eq!(gateway.state(&now), State::Warning);
        assert_eq!(gateway.findings, [refused_order::finding("no module")]);
        let gateway = judged(&fields, Some(&topic(&[(2, Some(400)), (3, None)])));
        assert_eq!((gateway.state(&now), gateway.problem()), (State::Ok, None));
        assert_eq!(gateway.omitted_findings, 0);
    }
    let ended = json!({"refusal": {"serial": 2, "reason": "no module", "superseded": true}});
    assert_eq!(state(&ended, Some(&log)), Some(Superseded));
    assert_eq!(judged(&ended, Some(&log)).state(&now), State::Ok);
    let mut dry_run = topic(&[(1, Some(200))]);
    let order = Order::apply("a", "#", true, false);
    send(&mut dry_run, order, 2, Some(400));
    assert_eq!(state(&json!({"serial": 1}), Some(&dry_run)), Some(InForce));
}

#[test]
fn an_order_is_not_in_force_after_a_change_at_the_site_or_on_a_card_that_lacks_it() {
    let log = topic(&[(1, Some(200))]);
    let changed = json!({"serial": 1, "changed": true});
    assert_eq!(state(&changed, Some(&log)), Some(Superseded));
    let new_card = json!({"lacks_settings": true});
    assert_eq!(state(&new_card, Some(&log)), Some(Waiting));
}

#[test]
fn without_the_topic_only_a_reported_refusal_is_known() {
    assert_eq!(state(&refusing(), None), Some(Refused));
    assert_eq!(state(&json!({"serial": 1}), None), Some(Unknown));
    assert_eq!(state(&json!({}), None), Some(Unknown));
    let no_keys = json!({"renewal": {"state": "no-orders"}});
    assert_eq!(state(&no_keys, None), None);
    let mut outage = Observation::at(NOW_MS);
    outage.handle_failure(NOW_MS);
    let in_force = judged(&json!({"serial": 1}), Some(&topic(&[(1, Some(200))])));
    assert_eq!(in_force.order_state(&outage), Some(Unknown));
}

#[test]
fn the_latest_record_of_a_site_speaks_for_all_its_gateways() {
    let mut stale = gateway("a", &refusing());
    stale.seen_ms -= 1;
    let mut stale = Arc::new(stale);
    let fields = json!({"serial": 3, "fleet_site": "b", "mirror": "hq"});
    let mut latest = Arc::new(gateway("a", &fields));
    let log = topic(&[]);
    judge_orders(&mut [&mut stale, &mut latest], |site| {
        (site == "b").then_some(&log)
    });
    assert_eq!(stale.order_state(&Observation::at(NOW_MS)), Some(InForce));
}

#[test]
fn a_rollout_does_not_count_a_refusal() {
    assert_eq!(fleet::refusal::CHECK, refused_order::CHECK);
    let mut fields = refusing();
    fields["lost"] = json!(0);
    let counted = |fields: &Value| {
        let node = gateway("a", fields).for_rollout(NOW_MS).unwrap();
        (node.level, node.problems)
    };
    assert_eq!(counted(&fields), (Level::Ok, 0));
    fields["problems"] = json!(2);
    fields["findings"] = json!([paused(), refused_order::finding("no module")]);
    assert_eq!(counted(&fields), (Level::Warning, 1));
    // The record had no space for it.
    fields["findings"] = json!([paused()]);
    assert_eq!(counted(&fields), (Level::Warning, 1));
}

#[test]
fn a_site_that_an_order_has_paused_is_advised_to_resume() {
    let silence = |fields: &Value, log: &OrderLog| {
        let later = Observation::at(NOW_MS + 3_600_000);
        let gateway = judged(fields, Some(log));
        gateway.silence(&later, &invocation()).unwrap()
    };
    let request = |action: &str| Order::request("a", "POST", &format!("/mirrors/hq/{action}"));
    let mut log = OrderLog::default();
    send(&mut log, request("pause"), 1, Some(200));
    send(&mut log, request("resume"), 2, None);
    let found = silence(&json!({}), &log);
    assert!(found.detail.ends_with("an order has paused its mirror hq"));
    assert_eq!(found.advice.unwrap(), "run `sluice fleet resume a hq`");
    let other = silence(&json!({"mirror": "cloud"}), &log);
    assert!(!other.detail.contains("paused"));
    let advice = other.advice.unwrap();
    assert!(advice.contains("`sluice fleet resume a cloud`"), "{advice}");
    send(&mut log, request("resume"), 3, Some(200));
    assert!(!silence(&json!({}), &log).detail.contains("paused"));
}
