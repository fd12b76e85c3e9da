//! The properties with which a message leaves after it has waited in the queue.

use std::time::Duration;

use kafka_lite::wall_clock::{ClockStatus, ClockTag, Correction, Corrections, PeriodCorrection};
use mqtt_mapping::forward::Selection;
use mqtt_wire::message::MessageProperties;

use super::{ForwardOptions, Forwarder, World};
use crate::BrokerLimits;

const PRESENT_MS: i64 = 1_800_000_000_000;

fn world(selection: Selection) -> World {
    let mut world = World::new(1, ForwardOptions::default());
    world.forwarder = Forwarder::new(ForwardOptions::default(), selection);
    world.restart();
    world
}

fn with_pair(name: &str, value: &str) -> Option<Box<MessageProperties>> {
    let properties = MessageProperties {
        user_properties: vec![(name.into(), value.into())],
        ..MessageProperties::default()
    };
    properties.boxed()
}

#[test]
fn a_message_ages_in_the_queue() {
    let mut world = world(Selection::default());
    world.connect_at = Duration::from_secs(10);
    for (index, seconds) in [5, 60].into_iter().enumerate() {
        world.append(0, "a", 10);
        world.logs[0][index].expires_at = Some(Duration::from_secs(seconds));
    }
    world.run(12);
    let sent = world
        .received
        .iter()
        .map(|message| message.properties.as_ref().unwrap().expiry_seconds);
    assert_eq!(Vec::from_iter(sent), [Some(50)]);
    assert_eq!(
        (world.forwarder.status().counts.expired, world.held_from()),
        (1, 2)
    );
}

#[test]
fn the_time_is_corrected_when_it_is_sent_and_is_never_that_of_an_unset_clock() {
    let mut world = world(Selection {
        time_property: Some("time".into()),
        drops_properties: true,
        ..Selection::default()
    });
    world.connect_at = Duration::from_secs(2);
    for (index, tag) in [1, 2, 1].into_iter().enumerate() {
        world.append(0, "a", 10);
        world.logs[0][index].stored_at = Some((ClockTag(tag), 5));
    }
    world.logs[0][0].properties = with_pair("unit", "bar");
    world.logs[0][2].properties = with_pair("time", "first");
    world.run(1);
    let period = |tag, correction| PeriodCorrection {
        tag: ClockTag(tag),
        stored_ms: 0..=10,
        correction,
    };
    let corrections = Corrections {
        periods: vec![
            period(1, Correction::Shift(PRESENT_MS)),
            period(2, Correction::Unverified),
        ],
        unset_shift_ms: 0,
    };
    let status = ClockStatus {
        corrections,
        ..ClockStatus::default()
    };
    world.forwarder.set_clock_status(status.into(), false);
    world.run(2);
    let sent = world
        .received
        .iter()
        .map(|message| message.properties.clone());
    let corrected = with_pair("time", &(PRESENT_MS + 5).to_string());
    assert_eq!(
        Vec::from_iter(sent),
        [
            corrected,
            with_pair("_clock", "unverified"),
            with_pair("time", "first")
        ]
    );
}

#[test]
fn properties_count_only_where_they_are_sent() {
    for (takes_properties, bytes, letters, without) in [(true, 22, 1, 0), (false, 22, 0, 2)] {
        let mut world = world(Selection {
            payload_bytes_max: Some(21),
            ..Selection::default()
        });
        for (index, value) in ["12345", "123456"].into_iter().enumerate() {
            world.append(0, "a", 10);
            world.logs[0][index].properties = with_pair("k", value);
        }
        world.forwarder.handle_connected(BrokerLimits {
            takes_properties,
            ..BrokerLimits::NONE
        });
        world.run(1);
        let counts = world.forwarder.status().counts;
        assert_eq!(
            (counts.bytes, counts.dead_letters, counts.without_properties),
            (bytes, letters, without)
        );
    }
}
