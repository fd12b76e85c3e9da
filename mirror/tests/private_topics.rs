//! Which topics count as the private topics of Kafka Connect and Kafka Streams.

use std::collections::BTreeMap;

use kafka_lite::topic_config::ConfigMap;
use mirror_policy::private_topics::PrivateTopic::{
    ConnectConfigs, ConnectOffsets, ConnectStatus, StreamsChangelog, StreamsRepartition,
};
use mirror_policy::private_topics::{PrivateTopic, TopicFacts};

const COMPACT: &str = "cleanup.policy=compact";
const CHANGELOG: &str = "cleanup.policy=compact message.timestamp.type=CreateTime";
const WINDOWED: &str = "cleanup.policy=compact,delete message.timestamp.type=CreateTime";
const JOIN: &str = "cleanup.policy=delete message.timestamp.type=CreateTime";
const REPARTITION: &str = "cleanup.policy=delete retention.ms=-1 segment.bytes=52428800 \
                           message.timestamp.type=CreateTime";

/// Each row is a topic of one broker: name, partitions, configs, and the expected result.
fn check(rows: &[(&str, usize, &str, Option<PrivateTopic>)]) {
    let mut topics = BTreeMap::new();
    for (name, partitions, configs, _) in rows {
        let pairs = configs.split(' ').filter_map(|pair| pair.split_once('='));
        let configs: ConfigMap = pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        topics.insert(*name, (*partitions, configs));
    }
    let find = |name: &str| {
        topics.get(name).map(|(partitions, configs)| TopicFacts {
            partitions: *partitions,
            configs,
        })
    };
    for (name, _, _, expected) in rows {
        assert_eq!(PrivateTopic::of(name, find), *expected, "{name}");
    }
}

#[test]
fn connect_is_recognised_under_the_names_that_its_operators_choose() {
    check(&[
        ("connect-configs", 1, COMPACT, Some(ConnectConfigs)),
        ("connect-status", 1, COMPACT, Some(ConnectStatus)),
        ("my_connect_offsets", 2, COMPACT, Some(ConnectOffsets)),
        ("my_connect_statuses", 1, COMPACT, Some(ConnectStatus)),
        ("CDC_OFFSETS", 25, COMPACT, Some(ConnectOffsets)),
        ("CDC_CONFIG", 1, COMPACT, Some(ConnectConfigs)),
        ("CDC_STATUS", 5, COMPACT, Some(ConnectStatus)),
        ("mm2-offsets.a.internal", 25, COMPACT, Some(ConnectOffsets)),
        ("mm2-configs.a.internal", 1, COMPACT, Some(ConnectConfigs)),
        ("kafka.connect.configs", 1, COMPACT, Some(ConnectConfigs)),
        ("connect.prod.offsets", 1, COMPACT, Some(ConnectOffsets)),
        ("connect.prod.status", 1, COMPACT, Some(ConnectStatus)),
        ("connect.prod.configs", 1, COMPACT, Some(ConnectConfigs)),
    ]);
}

#[test]
fn streams_is_recognised_with_generated_and_chosen_names() {
    let foreign_key = "a-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic";
    check(&[
        ("a-counts-changelog", 4, CHANGELOG, Some(StreamsChangelog)),
        ("a-hourly-changelog", 4, WINDOWED, Some(StreamsChangelog)),
        ("a-join-store-changelog", 4, JOIN, Some(StreamsChangelog)),
        (
            "a-counts-repartition",
            4,
            REPARTITION,
            Some(StreamsRepartition),
        ),
        (foreign_key, 4, REPARTITION, Some(StreamsRepartition)),
        (
            "a-j-subscription-response-topic",
            4,
            REPARTITION,
            Some(StreamsRepartition),
        ),
    ]);
}

#[test]
fn a_name_or_settings_alone_make_no_topic_private() {
    check(&[
        ("connect-configs", 1, "", None),
        ("connect-offsets", 25, "cleanup.policy=compact,delete", None),
        ("line-connect-config", 3, COMPACT, None),
        ("vpn-connect-status", 1, COMPACT, None),
        ("connection-configs", 1, COMPACT, None),
        ("sensor-configs", 1, COMPACT, None),
        ("sensor-offsets", 1, COMPACT, None),
        ("sensor-status", 5, COMPACT, None),
        ("recipe-changelog", 1, COMPACT, None),
        (
            "firmware-changelog",
            1,
            "message.timestamp.type=CreateTime",
            None,
        ),
        ("app-store-changelog", 1, "cleanup.policy=delete", None),
        ("debezium.public.machine_config", 1, COMPACT, None),
        ("debezium.public.tool_offsets", 1, COMPACT, None),
        ("disk-repartition", 1, "retention.ms=-1", None),
        ("devices", 4, CHANGELOG, None),
        ("archive-topic", 4, REPARTITION, None),
    ]);
}
