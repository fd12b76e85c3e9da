//! How long a destination waits for the orders.

use std::time::Duration;

use crate::limits::{ORDER_WAIT_MAX, ORDER_WAIT_PAUSE};
use crate::{Gate, OrderHold};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn only_a_read_that_began_after_the_connection_ends_the_wait() {
    let mut gate = Gate::default();
    gate.handle_connected(SECOND * 5, "mirror");
    assert!(!gate.is_read_wanted(SECOND * 5), "nothing is to be sent");
    gate.handle_orders_read(SECOND * 4);
    assert!(!gate.poll(SECOND * 6, &"mirror") && gate.is_read_wanted(SECOND * 6));
    gate.handle_orders_read(SECOND * 6);
    assert!(gate.poll(SECOND * 6, &"mirror") && !gate.is_read_wanted(SECOND * 6));
}

#[test]
fn neither_an_outage_nor_another_destination_uses_up_the_wait() {
    let mut gate = Gate::default();
    gate.handle_connected(Duration::ZERO, "mirror");
    gate.handle_connected(Duration::ZERO, "bridge");
    assert!(!gate.poll(Duration::ZERO, &"mirror"));
    let end = (0..).find(|second| gate.poll(SECOND * *second, &"bridge"));
    assert_eq!(SECOND * end.unwrap(), ORDER_WAIT_MAX);
    gate.handle_connected(SECOND * 100, "mirror");
    assert!(!gate.poll(SECOND * 100, &"mirror"));
}

#[test]
fn waits_can_be_limited_to_one_destination_but_not_the_hold_of_a_new_node() {
    let mut gate = Gate::default();
    gate.handle_connected(Duration::ZERO, "mirror");
    gate.handle_connected(Duration::ZERO, "bridge");
    gate.limit_waits_to("mirror");
    assert!(gate.poll(SECOND, &"bridge") && !gate.poll(SECOND, &"mirror"));
    assert!(!gate.handle_connected(SECOND, "bridge") && gate.handle_connected(SECOND, "mirror"));
    gate.is_awaiting_first_orders = true;
    assert_eq!(gate.hold(&"bridge"), Some(OrderHold::FirstOrders));
}

#[test]
fn a_broken_topic_takes_a_bounded_share_of_an_unsteady_link() {
    let mut gate = Gate::default();
    let mut waited = Duration::ZERO;
    for second in 0..2 * ORDER_WAIT_PAUSE.as_secs() {
        let now = Duration::from_secs(second);
        if second % 10 == 0 {
            gate.handle_connected(now, "mirror");
        }
        if !gate.poll(now, &"mirror") {
            waited += SECOND;
        }
    }
    assert!((ORDER_WAIT_MAX * 2..ORDER_WAIT_MAX * 3).contains(&waited));
}

#[test]
fn the_first_orders_hold_every_destination_and_a_connection_only_its_own() {
    let mut gate = Gate::default();
    gate.handle_connected(Duration::ZERO, "mirror");
    assert_eq!(gate.hold(&"mirror"), Some(OrderHold::NewConnection));
    assert_eq!(gate.hold(&"bucket"), None);
    gate.is_awaiting_first_orders = true;
    gate.handle_orders_read(SECOND);
    for destination in ["mirror", "bucket"] {
        assert_eq!(gate.hold(&destination), Some(OrderHold::FirstOrders));
    }
}

#[test]
fn a_download_extends_only_a_wait_that_has_begun() {
    let (mut gate, seconds) = (Gate::default(), Duration::from_secs);
    gate.extend_wait(&"hq");
    assert!(gate.poll(seconds(0), &"hq"));
    for destination in ["hq", "other"] {
        gate.handle_connected(seconds(0), destination);
    }
    for now in 0..200 {
        if now <= 100 {
            gate.extend_wait(&"hq");
        }
        assert_eq!(gate.poll(seconds(now), &"hq"), now >= 129, "{now}");
        assert_eq!(gate.poll(seconds(now), &"other"), now >= 30, "{now}");
    }
}
