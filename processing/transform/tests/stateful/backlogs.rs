//! What `alarm` makes of a sensor's own times: backlogs, and clocks that are wrong.

use transform::limits::ALARM_KEYS_MAX;
use transform::{Builtin, Definition};

use crate::world::{Lane, Message, World, defined, outputs_of};

const HIGH: &str = "9";
const LOW: &str = "1";

/// The second of its arrival, the second by the sensor's clock, and its value.
type Reading = (i64, i64, &'static str);

fn message(&(arrival, time, value): &Reading) -> Message {
    Message::new("k", 1000 * time, value).with_arrival(1000 * arrival)
}

fn command() -> Definition {
    defined(
        Builtin::Alarm,
        &["WHERE=> 8", "RAISED=raised", "CLEARED=ok"],
    )
}

fn shown(outputs: &[Message]) -> String {
    let one = |it: &Message| {
        let sign = if it.value.contains("raised") {
            '+'
        } else {
            '-'
        };
        format!("{}{sign}", it.ms.div_euclid(1000))
    };
    Vec::from_iter(outputs.iter().map(one)).join(" ")
}

/// The sensor's time and the state of each change: for the centre, and as commands.
fn changes(readings: &[Reading]) -> [String; 2] {
    let inputs = Vec::from_iter(readings.iter().map(message));
    let definitions = [defined(Builtin::Alarm, &["WHERE=> 8"]), command()];
    definitions.map(|definition| shown(&outputs_of(&definition, &inputs)))
}

#[test]
fn a_backlog_behind_newer_readings_changes_nothing() {
    for (present, old, expected) in [(HIGH, LOW, "600+"), (LOW, HIGH, "")] {
        let oldest_first = Vec::from_iter((1..60).map(|step| (600 + step, 10 * step, old)));
        let newest_first = Vec::from_iter((1..60).map(|step| (600 + step, 600 - 10 * step, old)));
        for backlog in [oldest_first, newest_first] {
            let readings = [&[(600, 600, present)], &backlog[..], &[(660, 660, present)]].concat();
            assert_eq!(changes(&readings), [expected; 2]);
        }
    }
}

#[test]
fn a_backlog_in_order_is_reported_but_only_the_present_is_commanded() {
    let past = [
        (0, 0, LOW),
        (600, 10, HIGH),
        (615, 200, LOW),
        (630, 400, HIGH),
    ];
    for (present, expected) in [
        (HIGH, ["10+ 200- 400+", "640+"]),
        (LOW, ["10+ 200- 400+ 640-", ""]),
    ] {
        let readings = [&past[..], &[(640, 640, present)]].concat();
        assert_eq!(changes(&readings), expected);
        // The backlog is the first that the gateway sees of the sensor.
        assert_eq!(changes(readings.split_first().unwrap().1), expected);
    }
    let raised = [(0, 0, HIGH), (600, 10, LOW), (601, 601, HIGH)];
    assert_eq!(changes(&raised), ["0+ 10- 601+", "0+"]);
}

#[test]
fn a_clock_that_is_always_wrong_delays_only_the_first_command() {
    for error in [-86_400, -60, 1800] {
        let values = [(0, LOW), (10, LOW), (11, HIGH), (12, LOW)];
        let readings = values.map(|(second, value)| (second, second + error, value));
        let expected = format!("{}+ {}-", 11 + error, 12 + error);
        assert_eq!(changes(&readings), [expected.as_str(); 2]);
    }
    let drifting = [(0, 0, LOW), (86_400, 86_340, HIGH)];
    assert_eq!(changes(&drifting), ["86340+"; 2]);
    let standing = [(0, 0, LOW), (1, 0, HIGH), (60, 0, LOW), (120, 0, LOW)];
    assert_eq!(changes(&standing), ["0+ 0-"; 2]);
}

#[test]
fn a_clock_that_is_set_back_silences_its_alarm_for_ten_seconds() {
    let mut readings = vec![(0, 0, LOW)];
    readings.extend((1..20).map(|second| (second, second - 3600, HIGH)));
    readings.push((20, 20 - 3600, LOW));
    assert_eq!(changes(&readings), ["-3589+ -3580-"; 2]);
    let glitch = [(0, 1800, LOW), (60, 60, HIGH), (120, 120, HIGH)];
    assert_eq!(changes(&glitch), ["120+"; 2]);
}

#[test]
fn the_summary_of_late_readings_does_not_clear_an_alarm() {
    let mut world = World::new();
    let mut lane = Lane::start(&world, &defined(Builtin::Summary, &["INTERVAL=10s"]));
    for reading in [(32, 32, HIGH), (42, 5, LOW), (43, 43, HIGH), (52, 52, LOW)] {
        lane.wait_until(&mut world, 1000 * reading.0);
        world.append(&message(&reading));
    }
    lane.wait_until(&mut world, 70_000);
    assert_eq!(world.output.len(), 4);
    let alarm = defined(Builtin::Alarm, &["WHERE=value.max > 8"]);
    assert_eq!(shown(&outputs_of(&alarm, &world.output)), "32+ 52-");
}

#[test]
fn the_clocks_of_normal_keys_displace_no_raised_one() {
    let mut world = World::new();
    world.append(&message(&(0, 0, HIGH)));
    for number in 0..=ALARM_KEYS_MAX {
        world.append(&Message::new(&number.to_string(), 1000, LOW).with_arrival(1000));
    }
    world.append(&Message::new("new", 2000, HIGH).with_arrival(2000));
    world.append(&message(&(3, 3, LOW)));
    let mut lane = Lane::start(&world, &command());
    lane.settle(&mut world);
    assert_eq!(shown(&world.output), "0+ 2+ 3-");
    assert_eq!(lane.processor.counters().overflows, 0);
}
