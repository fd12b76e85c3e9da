//! Desired values, which share the first log with readings here.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{ForwardOptions, World, key};
use crate::{BrokerLimits, DesiredRules};

fn rules(mqtt_topic: &str) -> DesiredRules {
    DesiredRules::from([(key(0).topic_id.0, format!("t -> {mqtt_topic}"))])
}

impl World {
    fn desire(&mut self, topic: &str, bytes: usize) {
        self.append(0, topic, bytes);
        self.logs[0].last_mut().unwrap().is_desired = true;
    }

    fn connect(&mut self) {
        self.forwarder.set_desired_rules(rules("{key}"));
        self.forwarder.handle_connected(BrokerLimits::NONE);
    }

    /// The site has no retained messages.
    fn lose_session(&mut self) {
        self.forwarder.handle_session_missing(&self.now);
        self.forwarder.start_resend(&self.now, None);
    }

    /// The topics that arrive in the next seconds.
    fn next_topics(&mut self) -> Vec<String> {
        self.run(3);
        let received = self.received.drain(..);
        received.map(|message| message.topic.to_string()).collect()
    }
}

/// All of it has been forwarded.
fn forwarded_world() -> World {
    let mut world = World::new(1, ForwardOptions::default());
    world.connect();
    world.desire("boiler", 10);
    world.append(0, "reading", 10);
    world.desire("deleted", 0);
    world.desire("pump", 10);
    world.lose_session();
    assert_eq!(
        world.next_topics(),
        ["boiler", "reading", "deleted", "pump"]
    );
    world
}

#[test]
fn a_broker_that_has_lost_its_state_gets_only_the_values_again() {
    let mut world = forwarded_world();
    world.forwarder.handle_session_present();
    assert!(world.next_topics().is_empty());
    world.lose_session();
    assert_eq!(world.next_topics(), ["boiler", "pump"]);
    assert_eq!(
        world.forwarder.hold(&world.now, key(0)).unwrap().hold_from,
        4
    );
}

#[test]
fn a_request_waits_for_the_connection_and_survives_a_crash() {
    let mut world = forwarded_world();
    world.forwarder.handle_lost(&world.now, true);
    world.forwarder.request_desired();
    assert!(world.next_topics().is_empty());
    world.restart();
    assert_eq!(world.next_topics(), ["boiler", "pump"]);
}

#[test]
fn a_request_holds_for_partitions_that_open_later() {
    let mut world = forwarded_world();
    world.forwarder.reset();
    world.connect();
    world.forwarder.request_desired();
    let stored = crate::StoredCursor::find(&world.stored, key(0)).unwrap();
    let stored = Some((stored.unwrap(), i64::MAX));
    let bounds = world.bounds(0);
    world
        .forwarder
        .handle_source(&world.now, (key(0), "t".into()), stored, bounds);
    assert_eq!(world.next_topics(), ["boiler", "pump"]);
}

#[test]
fn only_a_changed_rule_sends_the_values_again() {
    let mut world = forwarded_world();
    world.forwarder.set_desired_rules(rules("{key}"));
    assert!(world.next_topics().is_empty());
    world.forwarder.set_desired_rules(rules("new/{key}"));
    assert_eq!(world.next_topics(), ["boiler", "pump"]);
}

#[test]
fn a_broker_without_sessions_gets_the_values_at_the_pace_of_a_resend() {
    let mut world = forwarded_world();
    world.desire("large", 2000);
    assert_eq!(world.next_topics(), ["large"]);
    for expected_count in [3, 0] {
        world.lose_session();
        assert_eq!(world.next_topics().len(), expected_count);
    }
    world.run(20);
    assert_eq!(world.received.len(), 3);
}

#[test]
fn a_value_that_is_replaced_in_the_queue_is_not_sent() {
    let mut world = World::new(1, ForwardOptions::default());
    world.connect_at = Duration::from_secs(2);
    world.desire("boiler", 90);
    world.append(0, "reading", 10);
    world.desire("boiler", 45);
    world.run(1);
    world.connect();
    let queued = world.forwarder.queued_desired();
    assert_eq!(
        Vec::from_iter(queued.iter().map(|((_, offset), _)| *offset)),
        [0, 2]
    );
    world
        .forwarder
        .handle_replaced(&BTreeSet::from([(key(0), 0)]));
    world.run(2);
    assert_eq!(world.arrived(0), [1, 2]);
}
