//! Which orders a gateway runs.

use std::time::Duration;

use super::{SITE, key, keys, request, settings};
use crate::limits::{ORDER_BYTES_MAX, RESULT_BODY_BYTES_MAX};
use crate::{
    Action, Claim, Inbox, Ledger, Order, OrderResult, PublicKey, Rejection, Slot, Standing,
};

const MINUTE: Duration = Duration::from_secs(60);

fn inbox(orders: &[(&Order, u8)]) -> Inbox {
    let mut inbox = Inbox::new(SITE, &keys(), 1, MINUTE);
    for (order, signer) in orders {
        inbox.handle_record(
            order.slot.key().as_bytes(),
            Some(&order.sign(&key(*signer))),
        );
    }
    inbox
}

fn claim(signer: u8, serial: u64) -> Claim {
    let signer = key(signer).public_key();
    Claim {
        signer,
        serial,
        node: 1,
    }
}

fn serial_to_run(inbox: &mut Inbox, now: Duration, ledger: &Ledger) -> Option<u64> {
    match inbox.poll(now, ledger, &[1])? {
        Action::Run(order, _) | Action::Restore(order, ..) => Some(order.serial),
        Action::Publish(..) => panic!("expected an order to run"),
    }
}

#[test]
fn an_order_with_any_altered_byte_is_rejected() {
    let value = settings(5).sign(&key(1));
    let verify = |value: &[u8]| Order::verify(value, &keys(), SITE, Slot::Settings);
    assert_eq!(verify(&value), Ok((settings(5), keys()[0])));
    for index in (0..value.len()).step_by(7) {
        let mut altered = value.clone();
        altered[index] ^= 1;
        assert!(
            verify(&altered).is_err() && verify(&value[..index]).is_err(),
            "{index}"
        );
    }
    assert_eq!(
        verify(&settings(5).sign(&key(3))),
        Err(Rejection::Signature)
    );
    assert_eq!(
        verify(&vec![1; ORDER_BYTES_MAX + 1]),
        Err(Rejection::Oversized)
    );
    for (site, slot) in [("plant-8", Slot::Settings), (SITE, Slot::Request)] {
        assert_eq!(
            Order::verify(&value, &keys(), site, slot),
            Err(Rejection::Foreign)
        );
    }
}

#[test]
fn the_largest_settings_fit_an_order() {
    let order = Order::apply(SITE, &"\"".repeat(60 << 10), false, false);
    assert!(order.sign(&key(1)).len() <= ORDER_BYTES_MAX);
}

#[test]
fn only_the_listed_routes_are_allowed() {
    for (method, path, is_allowed) in [
        ("GET", "/status", true),
        (
            "POST",
            "/mirrors/hq/replay/mqtt?offset=lost&dry_run=true",
            true,
        ),
        (
            "POST",
            "/mirrors/hq/request/raw?from=1&to=2&key=a%2Fb",
            true,
        ),
        ("POST", "/mqtt/bridges/cloud/retry", true),
        ("POST", "/readers/mirror/hq/forget?topic=a", true),
        ("GET", "/config", false),
        ("POST", "/status", false),
        ("GET", "/mirrors/hq/pause", false),
        ("GET", "/site/routes?name=%2B", true),
        ("POST", "/transforms/a/resume", true),
        ("POST", "/transforms/a/delete", false),
        ("GET", "/transforms/a/logs", false),
        ("POST", "/cluster", false),
        ("POST", "/site/rollback", false),
        ("POST", "/site/apply?x", false),
        ("POST", "/transforms", false),
        ("POST", "/cluster/recovery?/mirrors/a/pause", false),
        ("POST", "/mirrors/a%2Fb/pause", false),
        ("POST", "//host/mirrors/hq/pause", false),
    ] {
        assert_eq!(request(1, method, path).is_allowed(), is_allowed, "{path}");
    }
    let (apply, dry_run) = (settings(1), Order::apply(SITE, "#", true, false));
    assert!(apply.is_allowed() && dry_run.is_allowed());
    let forced = apply.body.replace("\"force\":false", "\"force\":true");
    for order in [
        Order {
            body: forced,
            ..apply.clone()
        },
        Order {
            slot: Slot::Request,
            ..apply
        },
        Order {
            slot: Slot::Settings,
            ..dry_run
        },
        Order {
            slot: Slot::Settings,
            ..request(1, "GET", "/status")
        },
    ] {
        assert!(!order.is_allowed(), "{order:?}");
    }
}

#[test]
fn the_highest_serial_runs_and_a_replay_is_counted() {
    let mut inbox = inbox(&[(&settings(5), 1), (&settings(7), 1), (&settings(5), 1)]);
    assert_eq!(
        serial_to_run(&mut inbox, MINUTE, &Ledger::default()),
        Some(7)
    );
    assert_eq!(inbox.rejected(Rejection::Old), 1);
    let ledger = Ledger::default().accept(&keys(), Slot::Settings, claim(1, 9), None);
    assert_eq!(serial_to_run(&mut inbox, MINUTE, &ledger.unwrap()), None);
    assert_eq!(inbox.rejected(Rejection::Old), 2);
}

#[test]
fn the_spare_key_retires_the_first_in_both_slots() {
    let stolen = Ledger::default().accept(&keys(), Slot::Settings, claim(1, u64::MAX), Some(1));
    let stolen = stolen.unwrap();
    assert_eq!(
        stolen.standing(&keys(), Slot::Settings, &claim(2, 1)),
        Standing::New
    );
    let ledger = stolen
        .accept(&keys(), Slot::Request, claim(2, 1), None)
        .unwrap();
    for slot in Slot::ALL {
        assert_eq!(
            ledger.standing(&keys(), slot, &claim(1, 8)),
            Standing::Retired
        );
    }
    // The spare becomes the first key, with a new spare.
    let renewed = [key(2).public_key(), key(3).public_key()];
    assert_eq!(
        ledger.standing(&renewed, Slot::Settings, &claim(2, 2)),
        Standing::New
    );
    // A site that was offline finds both orders at once.
    let mut inbox = inbox(&[(&settings(9), 1), (&request(1, "GET", "/status"), 2)]);
    assert_eq!(
        serial_to_run(&mut inbox, MINUTE, &Ledger::default()),
        Some(1)
    );
    assert_eq!(inbox.rejected(Rejection::Retired), 1);
}

#[test]
fn unavailable_settings_are_retried_with_a_back_off_and_reported_once() {
    let (mut inbox, ledger) = (inbox(&[(&settings(5), 1)]), Ledger::default());
    let (mut attempts, mut results) = (Vec::new(), 0);
    for minute in 0..45 {
        let now = MINUTE * minute;
        while let Some(action) = inbox.poll(now, &ledger, &[1]) {
            match action {
                Action::Run(..) => {
                    attempts.push(minute);
                    inbox.handle_response(now, &ledger, Slot::Settings, (503, "no link"));
                }
                Action::Restore(..) => panic!("no order was in force"),
                Action::Publish(slot, result) => {
                    assert!(result.retrying);
                    results += 1;
                    inbox.handle_published(slot, result);
                }
            }
        }
    }
    assert_eq!((attempts, results), (vec![0, 1, 3, 7, 15, 27, 39], 1));
    inbox.handle_record(b"settings", Some(&settings(6).sign(&key(1))));
    assert_eq!(serial_to_run(&mut inbox, MINUTE * 45, &ledger), Some(6));
}

#[test]
fn a_restored_site_takes_its_settings_again_but_repeats_no_request() {
    let mut inbox = inbox(&[(&request(4, "POST", "/mirrors/hq/retry"), 1)]);
    inbox.handle_record(
        b"request.result",
        Some(&OrderResult::new(4, 200, "{}").encode()),
    );
    assert_eq!(serial_to_run(&mut inbox, MINUTE, &Ledger::default()), None);
    inbox.handle_record(b"settings", Some(&settings(5).sign(&key(1))));
    inbox.handle_record(
        b"settings.result",
        Some(&OrderResult::new(5, 200, "{}").encode()),
    );
    assert_eq!(
        serial_to_run(&mut inbox, MINUTE, &Ledger::default()),
        Some(5)
    );
}

#[test]
fn keys_results_and_the_ledger_survive_their_encoding() {
    assert_eq!(keys()[0].to_string().parse(), Ok(keys()[0]));
    for text in ["", "ab", &"+1".repeat(32), &"é".repeat(32)] {
        text.parse::<PublicKey>().unwrap_err();
    }
    let result = OrderResult::new(1, 200, &"€".repeat(RESULT_BODY_BYTES_MAX));
    assert!(result.truncated && result.body.len() == RESULT_BODY_BYTES_MAX - 2);
    assert_eq!(OrderResult::decode(&result.encode()), Some(result));
    let ledger = Ledger::default().accept(&keys(), Slot::Settings, claim(1, 5), Some(3));
    let (ledger, bytes) = (ledger.unwrap(), ledger.unwrap().encode());
    assert_eq!((bytes.len(), Ledger::decode(&bytes)), (105, Some(ledger)));
    let changes = [Some(3), Some(4), None].map(|applied| ledger.is_changed_locally(applied));
    assert_eq!(changes, [false, true, true]);
}

#[test]
fn settings_are_pending_until_the_ledger_has_them() {
    let (empty, inbox_with_order) = (Ledger::default(), inbox(&[(&settings(5), 1)]));
    assert!(!inbox(&[]).has_pending_settings(&empty));
    assert!(inbox_with_order.has_pending_settings(&empty));
    for (serial, revision, is_pending) in
        [(4, Some(1), true), (5, Some(1), false), (5, None, false)]
    {
        let ledger = empty.accept(&keys(), Slot::Settings, claim(1, serial), revision);
        assert_eq!(
            inbox_with_order.has_pending_settings(&ledger.unwrap()),
            is_pending
        );
    }
}
