//! The thresholds of the flows, on one shard and on several, and above all what stays quiet.

use std::time::Duration;

use health::flows::{
    Absence, Cause, Flow, Flows, Kind, Name, Names, Refusal, Tally, Tracker, find_absent_sources,
    judge, sum, table_text,
};

const DAY_SECONDS: u64 = 86_400;

/// One flow on several shards, which is sampled once a second.
struct Counted {
    cause: Cause,
    shards: [Tally; 2],
    tracker: Tracker,
    now_seconds: u64,
}

impl Counted {
    fn new(cause: Cause) -> Self {
        Self {
            cause,
            shards: Default::default(),
            tracker: Tracker::default(),
            now_seconds: 0,
        }
    }

    fn count(&mut self, shard: usize, is_hit: bool, record_count: u64) -> &mut Self {
        if let Some(tally) = self.shards.get_mut(shard) {
            (0..record_count).for_each(|_| tally.count(is_hit));
        }
        self
    }

    fn sample(&mut self) -> Flow {
        let report = |tally: Tally| {
            let mut flow = Flow::new(Kind::Transform, "hot", "readings", "readings -> alarms");
            flow.passed = tally.hits;
            flow.add_tally(self.cause, "celsius", tally);
            flow
        };
        let mut flows = sum(self.shards.map(report).into());
        self.now_seconds += 1;
        let now = Duration::from_secs(self.now_seconds);
        self.tracker.handle_sample(now, &mut flows);
        flows.remove(0)
    }

    fn warns(&mut self) -> bool {
        judge(&self.sample()).is_some()
    }
}

#[test]
fn a_run_warns_from_its_threshold_until_a_hit_or_until_its_time_is_over() {
    for (cause, earlier_hits, run_min, warning_seconds) in [
        (Cause::KeyField, 0, 100, DAY_SECONDS),
        (Cause::KeyField, 5, 100, DAY_SECONDS),
        (Cause::Member, 0, 100, DAY_SECONDS),
        (Cause::Member, 5, 1000, DAY_SECONDS),
        (Cause::Number, 5, 1000, DAY_SECONDS),
        (Cause::CommandKey, 5, 1, 300),
    ] {
        let mut flow = Counted::new(cause);
        flow.count(0, true, earlier_hits);
        assert!(!flow.count(0, false, run_min - 1).warns(), "{cause:?}");
        assert!(flow.count(0, false, 1).warns(), "{cause:?}");
        flow.now_seconds += warning_seconds - 2;
        assert!(flow.warns() && !flow.warns(), "{cause:?}");
        assert!(flow.count(0, false, 1).warns(), "{cause:?}");
        assert!(!flow.count(0, true, 1).warns(), "{cause:?}");
    }
}

#[test]
fn commands_without_a_key_warn_if_they_recur_between_good_ones() {
    let mut flow = Counted::new(Cause::CommandKey);
    assert!(!flow.count(0, false, 3).count(0, true, 1).warns());
    assert!(flow.count(0, false, 1).count(0, true, 1).warns());
    flow.now_seconds += 300;
    assert!(!flow.count(0, true, 1).warns());
}

#[test]
fn what_needs_no_action_or_has_another_check_never_warns() {
    for cause in [Cause::OptionalField, Cause::Expired, Cause::Rejected] {
        assert!(!Counted::new(cause).count(0, false, 100_000).warns());
    }
}

#[test]
fn a_rare_member_stays_quiet_until_ten_times_its_longest_gap() {
    let mut flow = Counted::new(Cause::Member);
    for gap in [90, 900, 5000, 20_000] {
        assert!(!flow.count(0, false, gap).warns(), "{gap}");
        flow.count(0, true, 1);
    }
    assert!(!flow.count(0, false, 199_999).warns());
    assert!(flow.count(0, false, 1).warns());
}

#[test]
fn a_shard_with_only_misses_is_no_run_while_another_has_hits() {
    let mut flow = Counted::new(Cause::KeyField);
    for _ in 0..100 {
        assert!(!flow.count(0, false, 50).count(1, true, 1).warns());
    }
    assert!(!flow.count(0, false, 99).warns());
    assert!(flow.count(0, false, 1).warns(), "the other shard is idle");
}

#[test]
fn a_shard_that_has_never_had_a_member_adds_no_run() {
    let mut flow = Counted::new(Cause::Member);
    assert!(flow.count(1, false, 100).warns());
    assert!(!flow.count(0, true, 1).warns());
    assert!(!flow.count(1, false, 100_000).warns());
    assert!(flow.count(0, false, 1000).warns());
}

#[test]
fn the_last_record_has_the_age_of_the_sample_that_showed_it() {
    let mut flow = Counted::new(Cause::Member);
    assert_eq!(flow.sample().passed_age_seconds, None);
    assert_eq!(flow.count(1, true, 1).sample().passed_age_seconds, Some(0));
    flow.now_seconds += 59;
    assert_eq!(flow.sample().passed_age_seconds, Some(60));
    flow.shards = Default::default();
    assert_eq!(flow.sample().passed_age_seconds, None, "it was replaced");
}

fn names(texts: &str) -> Names {
    let name = |text: &str| Name {
        text: text.to_owned(),
        is_candidate: !text.starts_with('_'),
    };
    Names {
        all: texts.split_whitespace().map(name).collect(),
        matches: |pattern, name| match pattern.strip_suffix(['*', '#']) {
            Some(prefix) => name.starts_with(prefix),
            None => pattern == name,
        },
    }
}

/// A flow such as `source` or `source>target`.
fn flow(kind: Kind, route: &str) -> Flow {
    let mut names = route.split('>');
    let mut flow = Flow::new(kind, "own", names.next().unwrap_or_default(), route);
    flow.targets = names.map(str::to_owned).collect();
    flow
}

/// Whether the first flow warns on a site with these Kafka and MQTT topics.
fn is_mistyped(configured: &[(Kind, &str)], topics: &str) -> bool {
    let mut flows = Vec::from_iter(configured.iter().map(|(kind, route)| flow(*kind, route)));
    find_absent_sources(&mut flows, &names(topics), &names(topics));
    flows.first().and_then(judge).is_some()
}

#[test]
fn a_source_that_may_come_later_is_quiet() {
    use Kind::{BridgeForward, Downlink, Mirror, Publish, Rule, Transform};
    let cases: &[(&[(Kind, &str)], &str)] = &[
        (&[(Rule, "alarms/#")], "meters/7"),
        (&[(Rule, "alarm/#"), (Rule, "alarms/#")], "alarms/7"),
        (&[(Rule, "alarm/#")], "alarm/7 alarms/7"),
        (&[(BridgeForward, "hall-2/#")], "hall-1/power"),
        (&[(Transform, "raw>clean")], "mqtt readings"),
        (&[(Transform, "reading>readings")], "readings"),
        (&[(Publish, "to.plant-7")], "mqtt to.plant-8"),
        (&[(Publish, "order"), (Downlink, "order>order")], "orders"),
        (&[(Mirror, "alarms")], "_schemas"),
        (&[(Mirror, "alarms"), (Mirror, "mqtt")], "mqtt debug"),
        (&[(Mirror, "alarms"), (Rule, "fire/#>alarms")], "mqtt"),
        (&[(Mirror, "alarms"), (Downlink, "to.*>to.*")], "to.plant"),
        (&[(Downlink, "orders>orders"), (Publish, "orders")], "mqtt"),
    ];
    for (configured, topics) in cases {
        assert!(!is_mistyped(configured, topics), "{configured:?}");
    }
}

#[test]
fn a_source_with_almost_the_name_of_another_warns() {
    use Kind::{BridgeForward, Downlink, Mirror, Publish, Rule, Transform};
    let cases: &[(&[(Kind, &str)], &str)] = &[
        (&[(Rule, "Meters/#"), (Rule, "#")], "meters/7"),
        (&[(Rule, "plant/alram"), (Rule, "plant/#")], "plant/alarm"),
        (&[(BridgeForward, "alrams/#")], "alarms/fire"),
        (&[(Transform, "readigns>clean")], "readings"),
        (&[(Publish, "to.plant7")], "to.plant-7"),
        (&[(Mirror, "sensr.*"), (Mirror, "mqtt")], "mqtt sensor.7"),
        (&[(Mirror, "plant")], "readings"),
        (&[(Downlink, "ordres>ordres"), (Publish, "orders")], ""),
        (&[(Downlink, "oders>oders"), (Publish, "orders")], "orders"),
    ];
    for (configured, topics) in cases {
        assert!(is_mistyped(configured, topics), "{configured:?}");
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
        let mut flows = [flow(Kind::Transform, "staff"), flow(Kind::Rule, rule)];
        flows[0].is_redaction = true;
        find_absent_sources(&mut flows, &names(topics), &names(""));
        assert_eq!(judge(&flows[0]).is_some(), warns, "{rule}, {topics}");
    }
}

#[test]
fn the_table_has_only_the_names_that_its_reader_may_see() {
    let mut rule = flow(Kind::Rule, "Secret/#");
    rule.absence = Some(Absence::Similar("secret/door\u{1b}".to_owned()));
    let mut downlink = flow(Kind::Downlink, "orders");
    downlink.refusal = Some(Refusal::of_centre("orders", "read", Some("plant")));
    let mut mirror = flow(Kind::Mirror, "plant");
    mirror.absence = Some(Absence::Unrelated("salaries".to_owned()));
    let mut flows = Flows {
        all: vec![rule, downlink, mirror],
        ..Flows::default()
    };
    let text = table_text(&flows.rows());
    assert!(text.contains("secret/door\\u{1b}") && text.contains("denies access to topic orders"));
    flows.hides_mqtt_topics = true;
    let text = table_text(&flows.rows());
    assert!(
        text.contains("Secret/#") && !text.contains("door"),
        "{text}"
    );
    assert!(text.contains("salaries"));
    flows.hides_kafka_topics = true;
    assert!(!table_text(&flows.rows()).contains("salaries"));
    flows.hides_names = true;
    let text = table_text(&flows.rows());
    assert!(
        !text.contains("Secret") && !text.contains("orders"),
        "{text}"
    );
    assert_eq!(text.matches("warning").count(), 3);
}
