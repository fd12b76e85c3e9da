//! The pauses between attempts to connect.

use std::time::Duration;

use mirror::{CloseCause, Downlink};

use crate::{Task, World};

/// The longest pause in 40 attempts that all fail at once.
fn longest_pause(is_urgent: bool, cause: CloseCause) -> Duration {
    let mut world = World::new(1);
    world.downlink.set_urgent(is_urgent);
    let mut longest = Duration::ZERO;
    for _ in 0..40 {
        let failed_at = world.now().monotonic;
        while world.tasks.is_empty() {
            let due = world.downlink.poll_timeout().expect("another attempt");
            world.now_ms = u64::try_from(due.as_millis()).expect("soon") + 1;
            world.input(Downlink::handle_timeout);
        }
        longest = longest.max(world.now().monotonic.saturating_sub(failed_at));
        for task in std::mem::take(&mut world.tasks) {
            if let Task::Connected(id) = task {
                world.input(|downlink, now| downlink.handle_closed(now, id, cause, "failed"));
            }
        }
    }
    longest
}

#[test]
fn only_an_urgent_downlink_tries_an_unreachable_centre_every_15_seconds() {
    for cause in [
        CloseCause::Other,
        CloseCause::Proxy,
        CloseCause::HandshakeClosed,
    ] {
        assert!((12..=15).contains(&longest_pause(true, cause).as_secs()));
        assert!(longest_pause(false, cause).as_secs() >= 45);
    }
}

#[test]
fn urgency_does_not_shorten_the_pauses_after_a_refusal() {
    assert_eq!(
        longest_pause(true, CloseCause::Tls),
        longest_pause(false, CloseCause::Tls)
    );
}
