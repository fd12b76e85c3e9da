//! What `summary` writes, and when.

use transform::{Builtin, Definition, Place};

use crate::world::{Lane, Message, START_MS, World, defined, outputs_of};

fn summary(variables: &[&str]) -> Definition {
    defined(Builtin::Summary, &[&["INTERVAL=10s"], variables].concat())
}

/// The summaries of one key's values in one interval, after their `interval_ms`.
fn summarised(fields: &str, values: &[&str]) -> String {
    let inputs = Vec::from_iter(values.iter().map(|value| Message::new("k", 0, value)));
    let outputs = outputs_of(&summary(&[&format!("FIELDS={fields}")]), &inputs);
    let rest = |it: &Message| it.value.replacen(r#"{"interval_ms":10000,"#, "{", 1);
    outputs.iter().map(rest).collect()
}

fn counts(world: &World) -> Vec<(&str, i64, u64)> {
    let count_of = |message: &Message| {
        let summary: serde_json::Value = serde_json::from_str(&message.value).unwrap();
        summary.pointer("/value/count").unwrap().as_u64().unwrap()
    };
    let all = world.output.iter();
    Vec::from_iter(all.map(|message| (message.key.as_str(), message.ms, count_of(message))))
}

#[test]
fn fields_are_nested_as_in_the_input_and_absent_ones_are_left_out() {
    let values = [
        r#"{"motor":{"rpm":[2,[4,4]],"amps":NaN},"rpm":1000}"#,
        r#"[{"motor":{"rpm":4}},{"motor.rpm":"5"}]"#,
        r#"{"motor":{"rpm":[5,null,"off",true,{"a":1},9,7],"amps":[]}}"#,
        r#"{"motor":{"rpm":1000},"cut":"#,
        "1000",
    ];
    assert_eq!(
        summarised("motor.rpm,pump.bar,motor.volts,motor.amps", &values),
        r#"{"motor":{"rpm":{"count":8,"skipped":4,"mean":5,"min":2,"max":9,"stddev":2,"last":7},"#
            .to_owned()
            + r#""amps":{"count":0,"skipped":1}}}"#
    );
    assert_eq!(summarised("bar", &[r#"{"other":1}"#, "5", "text", ""]), "");
}

#[test]
fn a_bare_number_is_the_field_value() {
    let values = [
        "1",
        " +3\n",
        r#"{"value":1}"#,
        "[3]",
        "nan",
        "offline",
        "",
        "{}",
    ];
    assert_eq!(
        summarised("value", &values),
        r#"{"value":{"count":4,"skipped":2,"mean":2,"min":1,"max":3,"stddev":1,"last":3}}"#
    );
}

#[test]
fn figures_stay_precise_far_from_zero_and_valid_at_the_extremes() {
    let found = summarised("value", &["1000000000000.25", "1000000000000.75"]);
    assert!(found.contains(r#""mean":1000000000000.5,"#), "{found}");
    assert!(found.contains(r#""stddev":0.25,"#), "{found}");
    let found = summarised("value", &["1.5e308", "-1.5e308"]);
    let expected = r#""mean":0,"min":-1.5e308,"max":1.5e308,"stddev":null,"#;
    assert!(found.contains(expected), "{found}");
}

#[test]
fn a_summary_has_the_key_time_topic_and_arrival_of_its_first_reading() {
    let reading = |ms: i64, topic| {
        let message = Message::new("pump", ms, "1").with_header("mqtt.topic", topic);
        message.with_header("mqtt.arrival", &(START_MS + ms + 5).to_string())
    };
    let other_clock = Message {
        tag: 7,
        ..reading(900, "a")
    };
    let forwarded = reading(10_000, "a").with_header("mqtt.skew", "-5");
    let firsts = [reading(700, "a"), reading(800, "b"), other_clock, forwarded];
    let mut inputs = firsts.to_vec();
    inputs
        .iter_mut()
        .for_each(|it| it.headers.push(("mqtt.retain".into(), "1".into())));
    inputs.extend([reading(0, "a"), reading(9999, "b")]);
    let mut outputs = outputs_of(&summary(&[]), &inputs);
    outputs
        .iter_mut()
        .for_each(|it| "1".clone_into(&mut it.value));
    assert_eq!(outputs, firsts);
}

#[test]
fn an_interval_closes_after_its_grace_and_a_late_reading_gets_a_further_summary() {
    let mut world = World::new();
    let mut lane = Lane::start(&world, &summary(&[]));
    for (arrival_ms, ms) in [(2000, 2000), (10_500, 10_500), (10_900, 9000)] {
        lane.wait_until(&mut world, arrival_ms);
        world.append(&Message::new("k", ms, "1"));
    }
    lane.wait_until(&mut world, 10_999);
    assert_eq!(counts(&world), []);
    lane.wait_until(&mut world, 11_000);
    assert_eq!(counts(&world), [("k", 2000, 2)]);
    world.append(&Message::new("k", 3000, "1"));
    world.append(&Message::new("ahead", 500_000, "1"));
    world.append(&Message::new("k", 11_000, "1"));
    lane.wait_until(&mut world, 21_000);
    assert_eq!(counts(&world)[1..], [("k", 10_500, 2), ("k", 3000, 1)]);
    lane.wait_until(&mut world, 31_000);
    assert_eq!(counts(&world)[3..], [("ahead", 500_000, 1)]);
    assert_eq!(lane.timer, None);
    assert_eq!(lane.state.checkpoint_offset(), Some(6));
    assert_eq!(world.pool.used_bytes(), 0);
}

#[test]
fn at_the_memory_limit_intervals_close_early_and_lose_nothing() {
    let mut world = World::new();
    for number in 0..4000 {
        world.append(&Message::new(&(number % 2000).to_string(), 0, "1"));
    }
    let mut definition = summary(&[]);
    definition.memory_bytes = 256 << 10;
    let mut lane = Lane::start(&world, &definition);
    lane.state.share_memory(4);
    while lane.step(&mut world, usize::MAX) {
        assert!(world.pool.used_bytes() <= (65 << 10));
    }
    lane.wait_until(&mut world, 20_000);
    assert_eq!(counts(&world).iter().map(|it| it.2).sum::<u64>(), 4000);
    assert!(lane.processor.counters().overflows > 8);
}

#[test]
fn fifty_thousand_keys_fit_into_24_mebibytes() {
    let mut definition = summary(&[]);
    definition.memory_bytes = 24 << 20;
    let mut world = World::new();
    let mut lane = Lane::start(&world, &definition);
    // Two intervals are open during the grace period.
    for ms in [9000, 10_500] {
        lane.wait_until(&mut world, ms);
        for number in 0..50_000 {
            let key = format!("plant/line-4/sensor-{number:05}");
            world.append(&Message::new(&key, ms, "1").with_header("mqtt.topic", &key));
        }
    }
    lane.wait_until(&mut world, 30_000);
    assert_eq!(lane.processor.counters().overflows, 0);
    assert_eq!(world.output.len(), 100_000);
}

#[test]
fn a_log_that_was_restored_without_its_end_is_summarised_from_there() {
    let mut world = World::new();
    for ms in [2000, 10_200, 10_300, 10_400] {
        world.append(&Message::new("k", ms, "1"));
    }
    world.now_ms = 11_000;
    Lane::start(&world, &summary(&[])).settle(&mut world);
    world.input.truncate(2);
    Lane::start(&world, &summary(&[])).wait_until(&mut world, 21_000);
    assert_eq!(counts(&world), [("k", 2000, 1), ("k", 10_200, 1)]);
}

#[test]
fn wrong_variables_and_places_are_named() {
    for (variable, cause) in [
        ("GRACE=5001ms", "GRACE: expected at most half of INTERVAL"),
        ("GRACE=1", "GRACE: expected a whole number with ms"),
        ("FIELDS=a.b,c,a", "`a.b` and `a` overlap"),
        ("FIELDS=a,$.a", "`a` and `a` overlap"),
        ("FIELDS=interval_ms", "a member of every summary"),
        ("FIELDS=", "empty name"),
        ("FIELD=a", "unknown variable `FIELD`"),
    ] {
        let error = summary(&[variable]).check().unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    for variable in ["GRACE=5s", "GRACE=0s", "INTERVAL=100ms", "FIELDS=a,ab,b.a?"] {
        summary(&[variable]).check().unwrap();
    }
    let mut on_ingest = summary(&[]);
    (on_ingest.on, on_ingest.output_topics) = (Place::Ingest, Vec::new());
    assert!(
        on_ingest
            .check()
            .unwrap_err()
            .contains("only between topics")
    );
}

#[test]
fn an_interval_closes_early_once_its_readings_are_deleted() {
    let mut world = World::new();
    world.now_ms = 2000;
    let mut lane = Lane::start(&world, &summary(&[]));
    for (log_start_offset, expected) in [(0, vec![]), (1, vec![("k", 2000, 2)])] {
        world.append(&Message::new("k", 2000, "1"));
        lane.settle(&mut world);
        lane.state.handle_log_start(log_start_offset);
        lane.settle(&mut world);
        assert_eq!(counts(&world), expected);
    }
    world.append(&Message::new("k", 2001, "1"));
    Lane::start(&world, &summary(&[])).wait_until(&mut world, 20_000);
    assert_eq!(counts(&world), [("k", 2000, 2), ("k", 2001, 1)]);
    assert_eq!(lane.processor.counters().overflows, 0);
}
