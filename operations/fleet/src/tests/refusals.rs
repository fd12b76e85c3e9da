//! What a site remembers of refused settings.

use std::time::Duration;

use super::{SITE, key, keys, request, settings};
use crate::limits::REASON_BYTES_MAX;
use crate::refusal::RefusedOrder;
use crate::{Claim, Inbox, Ledger, Order, OrderResult, Slot};

fn receive(inbox: &mut Inbox, order: &Order, result: Option<OrderResult>) {
    inbox.handle_record(order.slot.key().as_bytes(), Some(&order.sign(&key(1))));
    if let Some(result) = result {
        inbox.handle_record(order.slot.result_key().as_bytes(), Some(&result.encode()));
    }
}

fn empty_inbox() -> Inbox {
    Inbox::new(SITE, &keys(), 1, Duration::from_secs(60))
}

/// The ledger after the refusal of these settings.
fn ledger_after(serial: u64) -> Ledger {
    let claim = Claim {
        signer: key(1).public_key(),
        serial,
        node: 1,
    };
    let accepted = Ledger::default().accept(&keys(), Slot::Settings, claim, None);
    accepted.unwrap()
}

fn refusal(serial: u64) -> RefusedOrder {
    RefusedOrder::of(&OrderResult::new(serial, 400, "no module\n")).unwrap()
}

#[test]
fn a_refusal_is_kept_before_its_result_is_published_and_until_later_settings_arrive() {
    let (mut inbox, ledger) = (empty_inbox(), ledger_after(5));
    receive(&mut inbox, &settings(5), None);
    assert_eq!(inbox.refusal(&Ledger::default(), None), None);
    inbox.handle_response(Duration::ZERO, &ledger, Slot::Settings, (400, "no module"));
    let stored = inbox.refusal(&ledger, None);
    assert_eq!(stored, Some(refusal(5)));
    assert_eq!(empty_inbox().refusal(&ledger, stored.as_ref()), stored);
    receive(&mut inbox, &settings(6), None);
    assert_eq!(inbox.refusal(&ledger, stored.as_ref()), None);
}

#[test]
fn requests_and_dry_runs_neither_raise_nor_end_it() {
    let dry_run = Order {
        serial: 7,
        ..Order::apply(SITE, "#", true, false)
    };
    for order in [dry_run, request(7, "GET", "/status")] {
        for (status, stored) in [(400, None), (200, Some(refusal(5)))] {
            let mut inbox = empty_inbox();
            receive(&mut inbox, &order, Some(OrderResult::new(7, status, "")));
            assert_eq!(inbox.refusal(&ledger_after(5), stored.as_ref()), stored);
        }
    }
}

#[test]
fn a_new_card_learns_it_from_the_topic_and_a_change_at_the_site_ends_it_for_good() {
    let (mut inbox, ledger) = (empty_inbox(), Ledger::default());
    let result = OrderResult::new(5, 400, "no module");
    receive(&mut inbox, &settings(5), Some(result));
    assert_eq!(inbox.refusal(&ledger, None), Some(refusal(5)));
    let ended = refusal(5).after_change(false).unwrap();
    assert!(ended.is_superseded);
    assert_eq!(inbox.refusal(&ledger, Some(&ended)), Some(ended));
    assert_eq!(refusal(5).after_change(true), None);
}

#[test]
fn an_older_order_at_a_restored_centre_does_not_end_it() {
    let mut inbox = empty_inbox();
    receive(&mut inbox, &settings(4), Some(OrderResult::new(4, 200, "")));
    let stored = Some(refusal(5));
    assert_eq!(inbox.refusal(&ledger_after(5), stored.as_ref()), stored);
}

#[test]
fn an_attempt_that_is_repeated_is_no_refusal_and_a_reason_is_short() {
    let mut result = OrderResult::new(5, 503, &"é".repeat(REASON_BYTES_MAX));
    let reason = RefusedOrder::of(&result).unwrap().reason;
    assert!(reason.len() <= REASON_BYTES_MAX && reason.ends_with("é…"));
    result.retrying = true;
    assert_eq!(RefusedOrder::of(&result), None);
    assert_eq!(OrderResult::new(5, 404, " ").reason(), "HTTP 404");
}
