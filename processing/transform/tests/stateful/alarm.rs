//! When `alarm` changes its state, and what it writes then.

use transform::limits::{ALARM_KEYS_MAX, ALARM_MANY_KEYS_CHECKPOINT};
use transform::{Builtin, MemoryPool};

use crate::world::{Lane, Message, World, defined, outputs_of};

/// The second and the state of each change, for one key's values at one each second.
fn changes(variables: &[&str], values: &[&str]) -> String {
    let variables = [variables, &["RAISED=+", "CLEARED=-"]].concat();
    let inputs = (0..).zip(values);
    let inputs =
        Vec::from_iter(inputs.map(|(index, value)| Message::new("k", 1000 * index, value)));
    let outputs = outputs_of(&defined(Builtin::Alarm, &variables), &inputs);
    let shown = |it: &Message| format!("{}{}", it.ms.div_euclid(1000), it.value);
    Vec::from_iter(outputs.iter().map(shown)).join(" ")
}

#[test]
fn only_changes_are_written_after_the_delay_and_with_hysteresis() {
    let values = ["1", "9", "9", "8", "9", "9", "9", "9", "7.5", "9", "6", "6"];
    assert_eq!(changes(&["WHERE=> 8"], &values), "1+ 3- 4+ 8- 9+ 10-");
    assert_eq!(changes(&["WHERE=> 8", "FOR=2s"], &values), "6+ 8-");
    assert_eq!(
        changes(&["WHERE=value > 8", "CLEAR=< 7", "FOR=0s"], &values),
        "1+ 10-"
    );
    assert_eq!(
        changes(&["WHERE=> 8", "CLEAR=< 100"], &["9", "9", "8"]),
        "0+ 2-"
    );
}

#[test]
fn a_late_reading_does_not_shorten_the_wait_and_a_clock_set_back_does_not_block_it() {
    let definition = defined(Builtin::Alarm, &["WHERE=> 8", "FOR=30s", "RAISED=+"]);
    for seconds in [[101, 50, 102, 85, 130, 131], [101, 60, 50, 51, 79, 80]] {
        let mut world = World::new();
        for second in seconds {
            assert_eq!(world.output, [], "{seconds:?}");
            world.append(&Message::new("k", 1000 * second, "9"));
            let mut lane = Lane::start(&world, &definition);
            lane.settle(&mut world);
            lane.begin_checkpoint();
            lane.settle(&mut world);
        }
        assert_eq!(world.values(), ["+"]);
    }
}

#[test]
fn a_reading_that_cannot_be_compared_changes_nothing() {
    let [high, low] = [r#"{"bar":9}"#, r#"{"bar":1}"#];
    for other in [
        r#"{"bar":null}"#,
        r#"{"bar":NaN}"#,
        r#"{"bar":"x"}"#,
        "{}",
        "{",
        "5",
        "",
    ] {
        for comparison in ["WHERE=bar > 8", "WHERE=bar != 1"] {
            let values = [other, other, other, high, other, high, other, low];
            assert_eq!(
                changes(&[comparison, "FOR=2s"], &values),
                "5+ 7-",
                "{other}"
            );
        }
    }
    let doors = [r#"{"d":"open"}"#, r#"{"d":null}"#, r#"{"d":["shut"]}"#];
    assert_eq!(changes(&["WHERE=d == open"], &doors), "0+ 2-");
}

#[test]
fn the_output_is_the_reading_with_one_more_member() {
    let alarm = r#""alarm":{"name":"pressure","state":"raised"}}"#;
    for (comparison, value, members) in [
        (
            "bar > 8",
            r#"{"bar":9.10, "a":{"b": 1} }"#,
            r#""bar":9.10,"a":{"b": 1},"#,
        ),
        (
            "alarm == true",
            "\u{feff}{\"alarm\":true,\"n\":1}\0",
            r#""n":1,"#,
        ),
        ("> 8", "9.10\n", r#""value":9.10,"#),
        ("> 8", "+09", r#""value":9,"#),
        ("value > 8", r#""9""#, r#""value":"9","#),
        ("== ON", "ON", ""),
        ("bar > 8", r#"[{"bar":9}]"#, ""),
        ("bar > 8", r#"{"bar":9}{"bar":1}"#, ""),
    ] {
        let input = Message::new("pump", 17, value).with_header("mqtt.topic", "plant/pump");
        let definition = defined(Builtin::Alarm, &[&format!("WHERE={comparison}")]);
        let expected = Message {
            value: format!("{{{members}{alarm}"),
            ..input.clone()
        };
        assert_eq!(outputs_of(&definition, &[input]), [expected]);
    }
}

#[test]
fn keys_and_their_mqtt_topics_have_their_own_states() {
    let reading = |key, topic, value| Message::new(key, 0, value).with_header("mqtt.topic", topic);
    let inputs = [
        ("a", "t", "9"),
        ("a", "u", "1"),
        ("b", "t", "1"),
        ("a", "t", "9"),
    ];
    let inputs = inputs.map(|(key, topic, value)| reading(key, topic, value));
    let outputs = outputs_of(&defined(Builtin::Alarm, &["WHERE=> 8"]), &inputs);
    assert_eq!(outputs.len(), 1);
}

#[test]
fn beyond_the_limit_the_oldest_key_is_forgotten_and_counted() {
    let definition = defined(Builtin::Alarm, &["WHERE=> 8", "RAISED=+", "CLEARED=-"]);
    let mut world = World::new();
    for ms in (0..).take(ALARM_KEYS_MAX + 1) {
        world.append(&Message::new(&ms.to_string(), ms, "9"));
    }
    let mut lane = Lane::start(&world, &definition);
    lane.settle(&mut world);
    assert_eq!(lane.processor.counters().overflows, 1);
    assert_eq!(
        lane.state.checkpoint_interval(),
        Some(ALARM_MANY_KEYS_CHECKPOINT)
    );
    lane.begin_checkpoint();
    lane.settle(&mut world);
    assert!(world.checkpoint.encode_for_call().len() < 300_000);
    world.output.clear();
    for key in ["0", "1"] {
        world.append(&Message::new(key, 20_000, "1"));
    }
    Lane::start(&world, &definition).settle(&mut world);
    assert_eq!(world.output, [Message::new("1", 20_000, "-")]);
}

#[test]
fn without_memory_for_its_keys_it_waits_and_forgets_none() {
    let definition = defined(Builtin::Alarm, &["WHERE=> 8", "RAISED=+", "CLEARED=-"]);
    let mut world = World::new();
    world.pool = MemoryPool::new(0);
    let mut lane = Lane::start(&world, &definition);
    for value in ["9", "1"] {
        world.append(&Message::new("k", 0, value));
        lane.settle(&mut world);
    }
    assert_eq!(world.values(), ["+"]);
    world.pool = MemoryPool::new(1 << 10);
    Lane::start(&world, &definition).settle(&mut world);
    assert_eq!(world.values(), ["+", "-"]);
}
