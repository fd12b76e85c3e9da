//! Filters with `qos=0`.

use std::time::Duration;

use super::{ForwardOptions, Forwarder, Selection, World};
use crate::BrokerLimits;

fn world() -> World {
    let selection = Selection {
        filters: ["#", "W/#", "W/log"].map(str::to_owned).into(),
        live_filters: vec!["W/#".to_owned()],
        ..Selection::default()
    };
    let mut world = World::new(1, ForwardOptions::default());
    world.forwarder = Forwarder::new(ForwardOptions::default(), selection);
    world.restart();
    world
}

/// Reads and acknowledges everything. Returns each topic with its QoS.
fn drain(world: &mut World) -> Vec<String> {
    world.forwarder.retry_reads();
    world.read();
    let mut sent = Vec::new();
    while let Some(publish) = world.forwarder.poll_publish(&world.now) {
        let qos = publish.packet_id.min(1);
        sent.push(format!("{} {qos}", publish.message.topic));
        world
            .forwarder
            .handle_acknowledged(&world.now, publish.packet_id, 0);
        world.forwarder.check_invariants();
        world.read();
    }
    sent
}

#[test]
fn a_message_leaves_only_on_the_connection_during_which_it_was_stored() {
    let mut world = world();
    world.append(0, "W/before", 1);
    world.forwarder.handle_connected(BrokerLimits::NONE);
    world.append(0, "W/first", 1);
    assert_eq!(drain(&mut world), ["W/first 0"]);

    world.append(0, "W/queued", 1);
    world.forwarder.retry_reads();
    world.read();
    world.forwarder.handle_lost(&world.now, true);
    for topic in ["W/outage", "reading", "W/log"] {
        world.append(0, topic, 1);
    }
    world.forwarder.handle_connected(BrokerLimits::NONE);
    world.append(0, "W/second", 1);
    assert_eq!(drain(&mut world), ["reading 1", "W/log 1", "W/second 0"]);
    assert_eq!(world.forwarder.status().counts.dropped, 3);
}

#[test]
fn a_message_does_not_outlast_a_backlog() {
    let mut world = world();
    world.forwarder.handle_connected(BrokerLimits::NONE);
    for topic in ["W/old", "W/recent"] {
        world.append(0, topic, 1);
        world.now.monotonic += Duration::from_secs(5);
        world.forwarder.handle_tick(&world.now);
    }
    assert_eq!(drain(&mut world), ["W/recent 0"]);
}
