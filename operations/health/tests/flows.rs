//! The rules for the warnings and remarks of flows, and above all what stays quiet.

use std::time::Duration;

use health::flows::Kind::{BridgeForward, Downlink, Mirror, Publish, Rule, Transform};
use health::flows::{
    Cause, Flow, Flows, KafkaTopic, Kind, MqttTopic, Refusal, Row, Site, Tally, Topic, Tracker,
    field_marks, judge, sum, table_text,
};
use health::subscribers::{RefusedFilters, Unreceived};

type Configured<'a> = &'a [(Kind, &'a str)];

fn covers(filter: &str, topic: &str) -> bool {
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            ("+", Some(level)) if level != "#" => {}
            (_, level) if level == Some(wanted) => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// A site with these names as both Kafka and MQTT topics, the latest first. `!` after a name makes
/// the Kafka topic empty. Each MQTT topic has had one message.
fn site(names: &str) -> Site {
    let topic = |name: &str| KafkaTopic {
        name: name.trim_end_matches('!').to_owned(),
        is_internal: name.starts_with('_'),
        is_unused: name.ends_with('!'),
    };
    let mqtt_topic = |(name, place): (&str, i64)| MqttTopic {
        name: name.to_owned(),
        kafka_topic: "mqtt".into(),
        time_ms: 1_000_000 - place * 100_000,
        is_recent: true,
        message_count: Some(1),
        ..MqttTopic::default()
    };
    Site {
        topics: names.split_whitespace().map(topic).collect(),
        mqtt_topics: names.split_whitespace().zip(0..).map(mqtt_topic).collect(),
        marks: Default::default(),
        matches: |pattern, name| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => pattern == name,
        },
        overlaps: |left, right| covers(left, right) || covers(right, left),
        covers,
    }
}

/// A flow such as `source` or `source>target`.
fn flow(kind: Kind, route: &str) -> Flow {
    let mut names = route.split('>');
    let mut flow = Flow::new(kind, "own", names.next().unwrap_or_default(), route);
    flow.targets = names.map(str::to_owned).collect();
    flow
}

fn flows(configured: Configured<'_>) -> Vec<Flow> {
    Vec::from_iter(configured.iter().map(|(kind, route)| flow(*kind, route)))
}

fn judged(mut all: Vec<Flow>, site: &Site) -> Flows {
    judge(&mut all, site);
    Flows {
        all,
        hides_names: false,
    }
}

fn first_row(all: Vec<Flow>, site: &Site) -> Row {
    judged(all, site).rows().remove(0)
}

fn warns(configured: Configured<'_>, topics: &str) -> bool {
    first_row(flows(configured), &site(topics)).is_warning()
}

/// The sum of shards that have each counted these hits and misses.
fn counted(cause: Cause, shards: &[(u64, u64)]) -> Vec<Flow> {
    let report = |&(hits, misses): &(u64, u64)| {
        let mut flow = flow(Transform, "readings>alarms");
        flow.passed = hits;
        let tally = Tally {
            hits,
            misses,
            ..Tally::default()
        };
        flow.add_tally(cause, "celsius", tally);
        flow
    };
    sum(shards.iter().map(report).collect())
}

#[test]
fn a_field_that_has_never_occurred_warns_unless_it_is_marked() {
    for cause in [
        Cause::KeyField,
        Cause::TimeField,
        Cause::Member,
        Cause::Number,
    ] {
        let mut site = site("readings");
        let warns = |shards, site: &Site| first_row(counted(cause, shards), site).is_warning();
        assert!(warns(&[(0, 50), (0, 50)], &site));
        assert!(!warns(&[(0, 99)], &site) && !warns(&[(0, 90_000), (1, 5000)], &site));
        let marks = field_marks(&counted(cause, &[(1, 0)]));
        assert_eq!(Vec::from_iter(marks.values()), [&Some(true)]);
        site.marks.extend(marks.into_keys());
        let row = first_row(counted(cause, &[(0, 5000)]), &site);
        assert!(!row.is_warning() && row.detail.unwrap().starts_with("5000 "));
    }
}

#[test]
fn a_source_that_has_lost_a_field_warns_and_clears_the_mark() {
    let mut lost = counted(Cause::KeyField, &[(100, 120)]);
    lost[0].misses[0].tally.lost_source = Some("meters/7".to_owned());
    lost[0].misses[0].tally.lost_misses = 110;
    let all = sum([counted(Cause::KeyField, &[(500, 0)]), lost].concat());
    assert_eq!(
        Vec::from_iter(field_marks(&all).into_values()),
        [Some(false)]
    );
    let row = first_row(all, &site("readings"));
    assert!(row.is_warning());
    let detail = row.detail.unwrap();
    assert!(detail.starts_with("the last 110 ") && detail.ends_with("meters/7"));
}

#[test]
fn what_needs_no_action_or_has_another_check_is_a_remark() {
    for cause in [
        Cause::OptionalField,
        Cause::Expired,
        Cause::Rejected,
        Cause::Lost,
    ] {
        let row = first_row(counted(cause, &[(0, 100_000)]), &site("readings"));
        assert!(!row.is_warning() && row.detail.is_some() && row.missed == 100_000);
    }
    let mut waiting = flows(&[(Downlink, "orders>orders")]);
    waiting[0].delay = Some("no leader".to_owned());
    let row = first_row(waiting, &site("orders"));
    assert_eq!(
        (&*row.state, row.detail.as_deref()),
        ("delayed", Some("no leader"))
    );
}

#[test]
fn retries_early_closes_and_forgotten_alarms_warn_for_five_minutes() {
    for (cause, detail) in [
        (Cause::Retried, "the module failed on 2 records"),
        (Cause::EarlyClose, "intervals closed early 2 times"),
        (Cause::ForgottenAlarm, "2 alarms forgotten"),
    ] {
        let mut tracker = Tracker::default();
        for (second, warns) in [(1, true), (300, true), (301, false)] {
            let mut all = counted(cause, &[(1, 2)]);
            tracker.handle_sample(Duration::from_secs(second), &mut all);
            let row = first_row(all, &site("readings"));
            assert_eq!(row.is_warning(), warns, "{cause:?} at {second}");
            assert!(row.detail.unwrap().starts_with(detail), "{cause:?}");
        }
    }
}

#[test]
fn commands_without_a_key_warn_for_five_minutes_unless_corrected() {
    let mut tracker = Tracker::default();
    for (second, misses, corrected_misses, warns) in [
        (1, 3, 0, true),
        (2, 3, 3, false),
        (10, 4, 3, true),
        (309, 4, 3, true),
        (310, 4, 3, false),
    ] {
        let mut all = counted(Cause::CommandKey, &[(1, misses)]);
        all[0].misses[0].tally.corrected_misses = corrected_misses;
        tracker.handle_sample(Duration::from_secs(second), &mut all);
        assert_eq!(all[0].passed_age_seconds, Some(second - 1));
        assert_eq!(
            first_row(all, &site("readings")).is_warning(),
            warns,
            "{second}"
        );
    }
}

#[test]
fn nodes_of_the_last_release_exchange_the_same_members() {
    let text = r#"{"hits":1,"misses":2,"run":2,"longest_gap":0}"#;
    let tally: Tally = serde_json::from_str(text).unwrap();
    let sent = serde_json::to_value(tally).unwrap();
    assert!(
        ["hits", "misses", "run", "longest_gap"]
            .iter()
            .all(|name| sent[name].is_u64())
    );
}

#[test]
fn one_test_of_spelling_serves_topics_and_filters() {
    for (source, topic, is_same) in [
        ("alrams", "alarms", true),
        ("alarm", "alarms", true),
        ("eadings", "readings", true),
        ("cmd", "cmnd", true),
        ("Sensor-Data", "sensor_data", true),
        ("sensorData", "sensors.dtaa", true),
        ("to.plant7", "to.plant-7", true),
        ("zähler", "Zähler", true),
        ("alarns", "alarms", false),
        ("tempratur", "temperature", false),
        ("in", "bin", false),
        ("line-2", "line-1", false),
        ("line-1", "line-10", false),
        ("line-a", "line-b", false),
        ("tankA", "tankB", false),
        ("tank", "tankB", false),
        ("NBIRTH", "DBIRTH", false),
        ("state", "status", false),
        ("readings", "readings.clean", false),
    ] {
        assert_eq!(warns(&[(Publish, source)], topic), is_same, "{source}");
        let (filter, topic) = (format!("plant/+/{source}"), format!("plant/7/{topic}"));
        assert_eq!(warns(&[(Rule, &filter)], &topic), is_same, "{source}");
    }
}

#[test]
fn a_source_that_may_come_later_is_quiet() {
    let cases: &[(Configured<'_>, &str)] = &[
        (&[(Rule, "alarms/#")], "meters/7"),
        (&[(Rule, "alarm/#"), (Rule, "alarms/#")], "alarms/7"),
        (&[(Rule, "alarm/#")], "alarms/7 alarm/7"),
        (
            &[(Rule, "plant/+/alarm")],
            "plant/alarm plant/7/alarm/count",
        ),
        (&[(Rule, "+/uptime")], "$SYS/Uptime"),
        (&[(BridgeForward, "hall-2/#")], "hall-1/power"),
        (&[(Transform, "raw>clean")], "mqtt readings"),
        (&[(Transform, "reading>readings")], "readings"),
        (&[(Transform, "error>a"), (Transform, "errors>b")], "errors"),
        (&[(Publish, "line-1.*")], "line-10.power"),
        (&[(Publish, "line*")], "linux"),
        (&[(Publish, "alarms.*")], "alarm-thresholds"),
        (&[(Publish, "order")], "order orders"),
        (&[(Publish, "order"), (Downlink, "order>order")], "orders"),
        (&[(Mirror, "*")], "readings!"),
        (&[(Mirror, "alarms")], "_schemas"),
        (&[(Mirror, "raw.requested")], "raw"),
        (&[(Mirror, "alarms")], "alarms! mqtt"),
        (&[(Mirror, "alarms"), (Mirror, "mqtt")], "mqtt debug"),
        (&[(Mirror, "alarms"), (Rule, "fire/#>alarms")], "mqtt"),
        (
            &[(Mirror, "alarms.*"), (Rule, "fire/#>alarms.*")],
            "mqtt alarms",
        ),
        (
            &[(Mirror, "alarms.hall"), (Rule, "fire/#>alarms.*")],
            "mqtt",
        ),
        (&[(Mirror, "alarms"), (Downlink, "to.*>to.*")], "to.plant"),
        (&[(Downlink, "orders>orders"), (Publish, "orders")], "mqtt"),
    ];
    for (configured, topics) in cases {
        assert!(!warns(configured, topics), "{configured:?}");
    }
}

#[test]
fn a_source_in_another_spelling_warns() {
    let cases: &[(Configured<'_>, &str)] = &[
        (&[(Rule, "Meters/#"), (Rule, "#")], "meters/7"),
        (&[(Rule, "/meters/+")], "meters/7/"),
        (&[(Rule, "hall.power")], "hall/power"),
        (&[(Rule, "plant/alram"), (Rule, "plant/#")], "plant/alarm"),
        (&[(BridgeForward, "alrams/#")], "alarms/fire"),
        (&[(Transform, "readigns>clean")], "readings"),
        (&[(Transform, "readigns>clean")], "readigns! readings"),
        (&[(Publish, "Temp*")], "temperature"),
        (&[(Publish, "alarms.*")], "alarms_hall"),
        (&[(Mirror, "sensr.*"), (Mirror, "mqtt")], "mqtt sensor.7"),
        (
            &[(Mirror, "plant.nroth"), (Rule, "+/#>plant.*")],
            "plant.north",
        ),
        (&[(Mirror, "plant")], "readings"),
        (&[(Downlink, "ordres>ordres"), (Publish, "orders")], ""),
        (&[(Downlink, "oders>oders"), (Publish, "orders")], "orders!"),
    ];
    for (configured, topics) in cases {
        assert!(warns(configured, topics), "{configured:?}");
    }
}

#[test]
fn a_filter_that_has_matched_warns_after_100_messages_in_another_spelling() {
    // The last match is 100 s before their last message.
    for (mean_gap_us, message_count, is_recent, warns) in [
        (0, Some(99), true, false),
        (0, Some(100), true, true),
        (0, Some(100), false, false),
        (1_000_000, None, true, true),
        (2_000_000, None, true, false),
    ] {
        let mut site = site("tele/plug/SENSOR tele/test/sensor");
        let topic = &mut site.mqtt_topics[0];
        (topic.mean_gap_us, topic.message_count) = (mean_gap_us, message_count);
        topic.is_recent = is_recent;
        let row = first_row(flows(&[(Rule, "tele/+/sensor")]), &site);
        assert_eq!(row.is_warning(), warns, "{mean_gap_us} {message_count:?}");
    }
}

#[test]
fn a_redaction_warns_if_nothing_has_or_will_make_its_input() {
    for (rule, topics, warns) in [
        ("door/#>people", "people", true),
        ("door/#>people", "people staff", false),
        ("door/#>people", "", false),
        ("door/#>staff", "people", false),
    ] {
        let mut all = flows(&[(Transform, "staff"), (Rule, rule)]);
        all[0].is_redaction = true;
        assert_eq!(
            first_row(all, &site(topics)).is_warning(),
            warns,
            "{rule}, {topics}"
        );
    }
}

#[test]
fn only_a_redaction_takes_the_topic_of_a_misspelt_redaction() {
    for is_redaction in [false, true] {
        let mut all = flows(&[(Transform, "reading"), (Transform, "readings>alarms")]);
        all[0].is_redaction = is_redaction;
        let row = first_row(all, &site("reading! readings"));
        assert_eq!(row.is_warning(), is_redaction);
        assert!(row.detail.unwrap().ends_with("closest name is readings"));
    }
}

#[test]
fn what_a_right_site_can_also_show_is_a_remark() {
    let cases: &[(Configured<'_>, &str, &str)] = &[
        (
            &[(Rule, "plant/+/t")],
            "plant/a/b/t hall",
            "takes is plant/a/b/t",
        ),
        (
            &[(Rule, "plant/#"), (Rule, "plant/+/alarm")],
            "",
            "plant/#` hides it",
        ),
        (
            &[(Rule, "+/7/#"), (Rule, "plant/+/t")],
            "plant/7/t",
            "+/7/#` hides it",
        ),
        (
            &[(Publish, "to.*"), (Publish, "to.hall")],
            "to.hall",
            "to.*` hides it",
        ),
        (
            &[(Publish, "to.plant-7")],
            "to.plant-8",
            "no topic matches to.plant-7 yet",
        ),
        (
            &[(Downlink, "to.8>to.8")],
            "to.8",
            "or transform reads to.8",
        ),
    ];
    for (configured, topics, end) in cases {
        let row = judged(flows(configured), &site(topics))
            .rows()
            .pop()
            .unwrap();
        assert!(
            !row.is_warning() && row.detail.unwrap().ends_with(end),
            "{end}"
        );
    }
}

#[test]
fn a_publish_rule_warns_only_of_a_refused_topic_that_has_a_record() {
    let mut site = site("cmd/pump cmd/boiler cmd/local");
    for topic in &mut site.mqtt_topics[..2] {
        (topic.is_command, topic.kafka_topic) = (true, "orders".into());
    }
    let row = |pattern, refused: &str, bridge| {
        let candidates = Unreceived::candidates(pattern, "cmd/#", &site, &[refused.to_owned()]);
        let mut all = flows(&[(Publish, "cmd/pump"), (BridgeForward, bridge)]);
        all[0].unreceived = candidates.into_iter().next();
        let row = first_row(all, &site);
        let detail = row.detail.as_deref().unwrap_or_default();
        (
            row.is_warning(),
            detail.rsplit(' ').next().unwrap().to_owned(),
        )
    };
    assert_eq!(
        row("orders", "+/boiler", "up/#"),
        (true, "cmd/boiler".into())
    );
    assert_eq!(
        row("orders", "cmd/local", "up/#"),
        (false, "cmd/pump".into())
    );
    assert_eq!(row("orders", "cmd/local", "cmd/+"), (false, String::new()));
    assert_eq!(row("idle", "#", "up/#"), (false, "cmd/#".into()));
}

#[test]
fn the_last_refused_filters_are_kept_for_a_day_or_until_they_are_granted() {
    let (mut refused, day) = (RefusedFilters::default(), Duration::from_secs(86_400));
    for number in (0..20).chain([19; 50]) {
        refused.handle_subscribe(day, "boiler", &number.to_string(), false);
    }
    refused.handle_subscribe(day, "boiler", "4", true);
    refused.handle_subscribe(day, "installer", "5", true);
    let expected = Vec::from_iter((5..20).map(|number| number.to_string()));
    assert_eq!(refused.recent(day), expected);
    assert!(refused.recent(2 * day).is_empty());
}

#[test]
fn a_move_counts_once_a_message_of_its_filter_is_in_the_new_topic() {
    let site = site("tele/plug/SENSOR");
    assert!(site.has_message("tele/+/SENSOR", "mq*"));
    assert!(!site.has_message("tele/+/sensor", "mqtt") && !site.has_message("tele/#", "readings"));
}

#[test]
fn the_table_has_only_the_names_that_its_reader_may_see() {
    let mut all = flows(&[(Rule, "Secret/#"), (Downlink, "orders"), (Mirror, "plant")]);
    all[1].refusal = Some(Refusal::of_centre("orders", "read", Some("plant")));
    let mut site = site("salaries secret/door\u{1b}");
    site.topics.truncate(1);
    let mut flows = judged(all, &site);
    let text = table_text(&flows.rows());
    assert!(text.contains("secret/door\\u{1b}") && text.contains("denies access to topic orders"));
    flows.hide_topics(&|topic| !matches!(topic, Topic::Mqtt(_)));
    let text = table_text(&flows.rows());
    assert!(text.contains("Secret/#") && !text.contains("door") && text.contains("salaries"));
    flows.hide_topics(&|_| false);
    assert!(!table_text(&flows.rows()).contains("salaries"));
    flows.hides_names = true;
    let text = table_text(&flows.rows());
    assert!(
        !text.contains("Secret") && !text.contains("orders"),
        "{text}"
    );
    assert_eq!(text.matches("warning").count(), 3);
}
