//! Each setting without effect draws one warning, and its corrected form draws none.

use kafka_lite::topic_config::TOPIC_CONFIGS;
use mqtt_mapping::mapping::{Mapping, Publisher};

use super::{of_site, of_topic};
use crate::Config;
use crate::load::check_contents;
use crate::warnings::warnings;

fn loaded(text: &str) -> Config {
    let text = text
        .replace("MIRROR", "[[mirror]]|name='m'|bootstrap='centre:9092'")
        .replace("BRIDGE", "[[mqtt.bridge]]|name='b'|address='mqtt://centre'")
        .replace('|', "\n");
    check_contents(&[("file".into(), text.into_bytes())]).unwrap()
}

/// A mistake, a part of its warning, and its correction.
#[rustfmt::skip]
const MISTAKES: &[[&str; 3]] = &[
    ["mqtt.rules='a/# -> x; a/+/b -> y'", "above `a/# -> x`", "mqtt.rules='a/+/b -> y; a/# -> x'"],
    ["mqtt.rules='a/* -> x'", "no wildcard", "mqtt.rules='# -> x; $a/b -> y'"],
    ["mqtt.rules='a -> x'|mqtt.listen='off'", "mqtt.listen", "mqtt.listen='off'"],
    ["mqtt.publish.rules='a* -> x; ab -> y'", "`ab -> y", "mqtt.publish.rules='a -> y; a* -> x'"],
    ["mqtt.publish.rules='a* -> x/*'", "{topic}", "mqtt.publish.rules='a* -> x/{topic}'"],
    ["mqtt.rules='a/%u -> x'", "`%u`", "mqtt.rules='a/+ -> x key={user}'"],
    ["mqtt.rules='a/+ -> x key=$1'", "{1}", "mqtt.rules='$1/+ -> x key={1} header.unit=US$'"],
    ["mqtt.rules='a -> x key=$.b.id'", "{json:b.id}", "mqtt.rules='a -> x key={json:$.b.id}'"],
    ["mqtt.publish.rules='mqtt -> x retain=true'", "erase", "mqtt.publish.rules='mqtt -> x'"],
    ["log.retention.ms=30", "30 milliseconds", "log.retention.ms='30s'"],
    ["tier.prefix='a'", "tier.endpoint", "tier.prefix='off'"],
    ["fleet.interval='1m'", "fleet.keys", ""],
    ["http.connections.max=9", "http.listen", "http.connections.max=9|http.listen='localhost:80'"],
    ["MIRROR|schemas.url='http://r'", "schemas.listen", "MIRROR"],
    ["MIRROR|status.topic='s'", "status.interval", "MIRROR|status.topic='s'|status.interval='1m'"],
    ["MIRROR|topics=['*','alarms']", "before `*`", "MIRROR|topics=['a','*','connect-offsets']"],
    ["MIRROR|topics=['__consumer_offsets']", "internal", "MIRROR|topics=['*','_schemas']"],
    ["MIRROR|topics='a*'|unredacted='b*'", "unredacted", "MIRROR|topics='a*'|unredacted='*b'"],
    ["MIRROR|rekey=true", "partitions", "MIRROR|rekey=true|partitions='key'"],
    ["MIRROR|when.full='drop_oldest'", "storage.bytes.max", "MIRROR|when.full='reject'"],
    ["BRIDGE|forward='a/*'", "no wildcard", "BRIDGE|forward='a/+'"],
    ["BRIDGE|forward='a'|topic.prefix='p'", "`filters`", "BRIDGE|filters='a'|topic.prefix='p'"],
];

#[test]
fn a_mistake_draws_one_warning_and_its_correction_none() {
    for [mistake, expected, correction] in MISTAKES {
        let lines = warnings(&loaded(mistake));
        assert!(
            lines.len() == 1 && lines[0].contains(expected),
            "{mistake}: {lines:?}"
        );
        assert_eq!(warnings(&loaded(correction)), [""; 0], "{correction}");
    }
}

#[test]
fn exactly_the_rules_that_no_topic_reaches_are_reported() {
    const FILTERS: [&str; 10] = [
        "#", "+", "a", "+/#", "a/#", "a/+", "+/a", "a/a", "a/+/#", "+/+/#",
    ];
    const TOPICS: [&str; 8] = ["a", "z", "a/a", "a/z", "z/a", "z/z", "a/z/z", "z/z/z"];
    let mut config = loaded("");
    for first in FILTERS {
        for second in FILTERS {
            for third in FILTERS {
                let text = format!("{first} -> x; {second} -> y; {third} -> last");
                config.mqtt_rules = Mapping::parse(&text).unwrap();
                let targets =
                    TOPICS.map(|topic| config.mqtt_rules.target(topic, Publisher::default()));
                let is_reached = targets.iter().any(|target| target.topic == "last");
                let is_reported = of_site(&config).concat().contains("-> last`");
                assert_ne!(is_reached, is_reported, "{text}");
            }
        }
    }
}

#[test]
fn a_topic_setting_is_judged_with_the_others() {
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let in_force = [
        pair("cleanup.policy", "compact"),
        pair("sluice.compact.undelivered", "false"),
    ];
    let warning = |name: &str, value: &str| of_topic(&[pair(name, value)], &in_force).concat();
    assert!(warning("retention.ms", "7d").contains("`delete` in cleanup.policy"));
    assert_eq!(warning("min.compaction.lag.ms", "1h"), "");
    assert_eq!(of_topic(&[pair("retention.ms", "30")], &[]).len(), 1);
    for config in TOPIC_CONFIGS {
        let is_ignored = config.documentation.contains("for compatibility");
        assert_eq!(
            warning(config.name, "1").contains("compatibility"),
            is_ignored
        );
    }
}
