//! Single rules of a connection's input.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::{Buffered, Front, Input, InputBudgets, Step, Tls};
use crate::limits::{READ_AHEAD_BYTES, SILENT_CHECKS_MAX, SLOW_CHECKS_MAX};
use crate::memory_budget::Reservation;

fn budgets() -> InputBudgets {
    InputBudgets::new(16 << 20)
}

fn buffered(bytes: usize, front: Front) -> Buffered {
    Buffered {
        bytes,
        message_bytes: 0,
        front,
    }
}

fn use_up(budgets: &InputBudgets) -> [Reservation; 2] {
    let half_bytes = budgets.shared.limit_bytes() >> 1;
    [(); 2].map(|()| budgets.shared.try_reserve(half_bytes).unwrap())
}

/// A connection that has reserved a packet of 12 kB, and waits for its rest.
fn in_a_packet(budgets: &InputBudgets) -> Input {
    let mut input = Input::new(Tls::Off);
    let step = input.poll_step(budgets, buffered(256, Front::Incomplete(12_000)));
    assert_eq!((step, input.reserved_bytes()), (Step::Read, 12_000));
    input
}

#[test]
fn small_packets_and_covered_ones_need_no_memory() {
    let budgets = budgets();
    let _taken = use_up(&budgets);
    for tls in [Tls::Off, Tls::Idle] {
        let step = |front| Input::new(tls).poll_step(&budgets, buffered(200, front));
        assert_eq!(step(Front::Incomplete(500)), Step::Read);
        assert_eq!(step(Front::Covered(100_000)), Step::Read);
        assert_eq!(step(Front::Blocked), Step::Read);
        assert_eq!(step(Front::Incomplete(600)), Step::Reserve);
    }
    let step = Input::new(Tls::Begun(2000)).poll_step(&budgets, Buffered::default());
    assert_eq!(step, Step::Reserve);
}

#[test]
fn only_a_quiet_client_passes_a_used_up_budget() {
    let budgets = budgets();
    let _taken = use_up(&budgets);
    let passes = |packet_bytes, unread_bytes| {
        let buffered = buffered(256, Front::Incomplete(packet_bytes));
        let reserving = pin!(Input::new(Tls::Off).reserve(&budgets, buffered, unread_bytes));
        let polled = reserving.poll(&mut Context::from_waker(Waker::noop()));
        matches!(polled, Poll::Ready(_))
    };
    assert!(passes(2000, 1744));
    assert!(!passes(2000, 8000));
    assert!(!passes(12_000, 0));
    assert!(!budgets.is_waited_for());
}

#[test]
fn a_silent_or_slow_client_is_overdue_but_not_for_the_pauses_of_the_broker() {
    let budgets = budgets();
    let checks_until_overdue = |is_read, read_bytes: Option<usize>| {
        let mut input = in_a_packet(&budgets);
        (1..100).find(|_| {
            if let Some(bytes) = read_bytes {
                input.handle_read(bytes, Tls::Off);
            }
            input.handle_check(&budgets, is_read)
        })
    };
    assert_eq!(
        checks_until_overdue(true, None),
        Some(SILENT_CHECKS_MAX + 1)
    );
    assert_eq!(
        checks_until_overdue(true, Some(1)),
        Some(SLOW_CHECKS_MAX + 1)
    );
    assert_eq!(checks_until_overdue(true, Some(1200)), None);
    assert_eq!(checks_until_overdue(false, None), None);
}

#[test]
fn bytes_that_wait_for_long_give_up_their_reservation_unless_memory_is_tight() {
    for is_tight in [false, true] {
        let budgets = budgets();
        let (mut stalled, mut paused) = (in_a_packet(&budgets), in_a_packet(&budgets));
        budgets.shared.set_tight(is_tight, 0);
        stalled.settle(&budgets, buffered(READ_AHEAD_BYTES, Front::Stalled));
        for _ in 0..=SILENT_CHECKS_MAX {
            assert_eq!(paused.reserved_bytes(), 12_000);
            paused.handle_check(&budgets, false);
        }
        assert_eq!(budgets.shared.used_bytes(), u64::from(is_tight) * 24_000);
    }
}
