//! The pauses between attempts to connect, and the time to recover from an outage.

use std::time::Duration;

use mirror_client::CloseCause;
use mirror_downlink::Downlink;

use crate::{Random, Task, World};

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

/// What an outage does with the packets of a connection.
#[derive(Clone, Copy, Debug)]
enum Silence {
    /// A router drops them, so no connection opens.
    Dropped,
    /// A proxy accepts connections, and passes nothing on.
    Swallowed,
}

impl World {
    /// Lets time pass until the next timer, but at most until `end_ms`.
    fn wait_until(&mut self, end_ms: u64) {
        let due = self.downlink.poll_timeout().expect("a timer");
        self.now_ms = end_ms.min(u64::try_from(due.as_millis()).expect("soon") + 1);
        self.input(Downlink::handle_timeout);
    }
}

/// The time that a command takes which is sent when a silent outage ends. The connections from
/// before and during the outage stay silent.
fn delay_after_outage(is_urgent: bool, silence: Silence, outage_ms: u64) -> Duration {
    let mut world = World::new(outage_ms);
    world.downlink.set_urgent(is_urgent);
    (0..500).for_each(|_| world.step());
    let end_ms = world.now_ms + outage_ms;
    while world.now_ms < end_ms {
        match (world.tasks.pop(), silence) {
            (None, _) => world.wait_until(end_ms),
            (Some(Task::Answer(..)), _) | (Some(Task::Connected(_)), Silence::Dropped) => {}
            (Some(task), _) => world.end_task(task),
        }
    }
    world.tasks.clear();
    world.centre.fill(&mut Random(1), 0, 1, 100);
    while world.brought(0, world.centre.topic_id).is_empty() {
        world.step();
    }
    Duration::from_millis(world.now_ms - end_ms)
}

#[test]
fn an_urgent_downlink_gets_a_command_within_30_seconds_of_a_silent_outage() {
    for silence in [Silence::Dropped, Silence::Swallowed] {
        let longest_delay = |is_urgent| {
            let outages_ms = (1_000..400_000).step_by(7_000);
            let delays = outages_ms.map(|ms| delay_after_outage(is_urgent, silence, ms));
            delays.max().expect("some outages").as_secs()
        };
        let urgent_seconds = longest_delay(true);
        assert!(urgent_seconds < 28, "{silence:?}: {urgent_seconds} s");
        assert!(longest_delay(false) > 60, "{silence:?}");
    }
}
