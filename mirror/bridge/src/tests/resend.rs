//! The resend of retained messages, whose topic is the second log here.

use std::time::Duration;

use super::{ForwardOptions, World, key};

#[test]
fn a_resend_leaves_out_what_the_backlog_supplies_and_is_delayed_without_sessions() {
    let mut world = World::new(1, ForwardOptions::default());
    world.connect_at = Duration::from_secs(1);
    world.retain("changed");
    world.forwarder.request_resend();
    let retained = Some(((key(1), "retained".into()), world.bounds(1)));
    world.forwarder.start_resend(&world.now, retained.clone());
    assert!(!world.forwarder.may_resend(&world.now));
    world.run(1);
    assert!(world.forwarder.may_resend(&world.now));

    world.forwarder.request_resend();
    world.retain("changed");
    world.read();
    (0..2).for_each(|index| world.append(1, ["changed", "unchanged"][index], 1000));
    let retained = retained.map(|(source, _)| (source, world.bounds(1)));
    world.forwarder.start_resend(&world.now, retained.clone());
    world.run(1);
    let topics = Vec::from_iter(world.received.iter().map(|message| &*message.topic));
    assert_eq!(topics, ["changed", "changed", "unchanged"]);

    world.forwarder.request_resend();
    world.forwarder.start_resend(&world.now, retained);
    assert!(!world.forwarder.may_resend(&world.now));
    world.forwarder.handle_session_present();
    assert!(world.forwarder.may_resend(&world.now));
}

#[test]
fn a_missing_session_causes_a_resend_unless_it_has_expired_as_announced() {
    for (expiry_seconds, is_resent) in [
        (None, true),
        (Some(0), true),
        (Some(3601), true),
        (Some(3600), false),
    ] {
        let mut world = World::new(1, ForwardOptions::default());
        let interval = expiry_seconds.map(Duration::from_secs);
        world.forwarder.start_session_expiry(&world.now, interval);
        world.now.monotonic += Duration::from_secs(3600);
        world.forwarder.handle_session_missing(&world.now);
        assert_eq!(world.forwarder.wants_resend(), is_resent, "{interval:?}");

        // An expiry explains only one missing session.
        world.forwarder.handle_session_missing(&world.now);
        assert!(world.forwarder.wants_resend());
    }
}
