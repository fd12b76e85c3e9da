//! What a reader knows during and after an outage of the centre.

use serde_json::json;

use super::{NOW_MS, record};
use crate::limits::{OUTAGES_MAX, READ_GAP_MS_MAX};
use crate::{Gateway, Observation, State};

const MINUTE_MS: i64 = 60_000;

/// It has reported in this minute, and is silent 15 minutes later.
fn reported(minute: i64, health: &str) -> Gateway {
    let value = record(&json!({ "health": health }));
    Gateway::decode(b"a/1", &value, NOW_MS + minute * MINUTE_MS, None).unwrap()
}

/// Reads every five seconds, up to this minute.
fn read_until(observation: &mut Observation, minute: i64) {
    while observation.now_ms() < NOW_MS + minute * MINUTE_MS {
        observation.handle_read(observation.now_ms() + 5000);
    }
}

fn fail_until(observation: &mut Observation, minute: i64) {
    observation.handle_failure(observation.now_ms() + 5000);
    observation.handle_failure(NOW_MS + minute * MINUTE_MS - 5000);
}

#[test]
fn only_a_silent_gateway_keeps_its_state_while_the_centre_cannot_be_read() {
    let (mut failed, mut hanging) = (Observation::at(NOW_MS), Observation::at(NOW_MS));
    failed.handle_failure(NOW_MS + 1);
    hanging.handle_time(NOW_MS + READ_GAP_MS_MAX);
    assert_eq!(reported(0, "ok").state(&hanging), State::Ok);
    hanging.handle_time(NOW_MS + 60 * MINUTE_MS);
    for observation in [failed, hanging] {
        for health in ["ok", "warning", "error"] {
            assert_eq!(reported(0, health).state(&observation), State::Unknown);
        }
        assert_eq!(reported(-16, "ok").state(&observation), State::Silent);
    }
}

#[test]
fn an_outage_does_not_count_towards_silence_and_makes_nobody_well() {
    for has_failed in [true, false] {
        let mut observation = Observation::at(NOW_MS);
        match has_failed {
            true => fail_until(&mut observation, 60),
            false => observation.handle_time(NOW_MS + 60 * MINUTE_MS - 5000),
        }
        read_until(&mut observation, 60);
        for (minute, health, state) in [
            (-16, "ok", State::Silent),
            (-5, "ok", State::Unknown),
            (-5, "error", State::Error),
            // Only the reader was cut off.
            (30, "ok", State::Unknown),
            (59, "ok", State::Ok),
        ] {
            assert_eq!(reported(minute, health).state(&observation), state);
        }
        read_until(&mut observation, 70);
        assert_eq!(reported(-5, "ok").state(&observation), State::Unknown);
        read_until(&mut observation, 71);
        assert_eq!(reported(-5, "ok").state(&observation), State::Silent);
        assert_eq!(reported(30, "ok").state(&observation), State::Unknown);
    }
}

#[test]
fn a_recent_record_from_before_a_short_outage_is_not_enough() {
    let mut observation = Observation::at(NOW_MS);
    fail_until(&mut observation, 1);
    read_until(&mut observation, 1);
    assert_eq!(reported(0, "ok").state(&observation), State::Unknown);
    assert_eq!(reported(1, "ok").state(&observation), State::Ok);
}

#[test]
fn the_times_between_many_outages_add_up() {
    let mut observation = Observation::at(NOW_MS);
    let last_minute = 10 * (i64::try_from(OUTAGES_MAX).unwrap() + 10);
    for minute in (10..=last_minute).step_by(10) {
        fail_until(&mut observation, minute - 1);
        read_until(&mut observation, minute);
    }
    let state = |age: i64| reported(last_minute - age, "ok").state(&observation);
    assert_eq!([state(150), state(160)], [State::Unknown, State::Silent]);
    assert_eq!(state(last_minute), State::Silent);
}

#[test]
fn a_reader_that_starts_during_an_outage_counts_that_too() {
    let mut observation = Observation::default();
    observation.handle_failure(NOW_MS);
    assert!(!observation.is_current());
    observation.handle_read(NOW_MS + 60 * MINUTE_MS);
    assert_eq!(reported(-1, "ok").state(&observation), State::Unknown);
}
