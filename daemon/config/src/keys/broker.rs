//! Keys of Kafka's broker configs.

use kafka_lite::topic_config::broker_config;

use super::Key;
use crate::Config;
use crate::key_types::values::{boolean, set};
use crate::value::{is_word, kafka_value};

/// A broker config of Kafka: its name is the key, its check is Kafka's.
macro_rules! broker_key {
    ($name:literal, $default:literal, $value:literal, $help:literal) => {
        Key::new($name, $default, $value, $help, |config, text| {
            set_broker_config(config, $name, text)
        })
    };
}

/// In the order of the help.
#[rustfmt::skip]
pub(super) static KEYS: &[Key] = &[
    broker_key!("auto.create.topics.enable", "true", "true|false",
        "Create a topic automatically when a client requests it"),
    broker_key!("num.partitions", "1", "N",
        "Default number of partitions of a new topic"),
    Key::new("default.replication.factor", "auto", "N|auto",
        "Default number of replicas of a new topic; auto is 3 from three nodes on, else 1",
        |config, text| set_factor(config, "default.replication.factor", text)),
    Key::new("offsets.topic.replication.factor", "auto", "N|auto",
        "Number of replicas of the internal topics; auto is 3 from three nodes on, else 1",
        |config, text| set_factor(config, "offsets.topic.replication.factor", text)),
    broker_key!("message.max.bytes", "1048588", "SIZE",
        "Maximum size of a record batch after compression; a topic's max.message.bytes overrides \
         it"),
    broker_key!("compression.type", "producer", "CODEC",
        "Default codec of stored batches: producer (as sent), uncompressed, gzip, snappy, lz4 or \
         zstd"),
    broker_key!("compression.gzip.level", "-1", "LEVEL",
        "Level for compression.type gzip, 1 to 9; -1 is 6"),
    broker_key!("compression.lz4.level", "9", "LEVEL",
        "Level for compression.type lz4, 1 to 17; 9 is the fast compressor"),
    broker_key!("compression.zstd.level", "3", "LEVEL",
        "Level for compression.type zstd, -131072 to 22"),
    broker_key!("log.retention.ms", "auto", "DURATION",
        "Age at which segments are deleted; auto is 7d, -1 is never; a topic's retention.ms \
         overrides it"),
    broker_key!("log.retention.bytes", "-1", "SIZE",
        "Size of a partition above which its oldest segments are deleted; -1 is no limit; a \
         topic's retention.bytes overrides it"),
    broker_key!("log.retention.check.interval.ms", "300000", "DURATION",
        "Interval between retention checks"),
    Key::new("log.segment.bytes", "auto", "SIZE|auto",
        "Maximum size of a segment file; auto is 16 MiB on disks below 64 GB, else 128 MiB; a \
         topic's segment.bytes overrides it",
        |config, text| {
            config.segment_bytes_automatic = is_word(text, "auto");
            set_broker_config(config, "log.segment.bytes", text)
        }),
    broker_key!("offsets.topic.num.partitions", "4", "N",
        "Number of partitions of __consumer_offsets when it is created"),
    broker_key!("offsets.retention.minutes", "10080", "DURATION",
        "Time after which the committed offsets of an empty group expire"),
    Key::new("offsets.commit.early", "false", "true|false",
        "Confirm offset commits before their flush, except in transactions. It reduces flash wear, \
         but after a crash consumers may repeat the last two seconds",
        |config, text| set(&mut config.offsets_commit_early, boolean(text))),
    broker_key!("group.initial.rebalance.delay.ms", "3000", "DURATION",
        "Time that the first rebalance of a group waits for more members"),
    broker_key!("transaction.max.timeout.ms", "900000", "DURATION",
        "Largest transaction.timeout.ms that a producer may request"),
    broker_key!("transactional.id.expiration.ms", "604800000", "DURATION",
        "Time after which an unused transactional id is forgotten"),
    broker_key!("leader.replication.throttled.rate", "50000000", "BYTES",
        "Bytes per second at which a node of a cluster sends existing records to new replicas"),
    broker_key!("group.min.session.timeout.ms", "6000", "DURATION",
        "Minimum session timeout that a group member may request"),
    broker_key!("group.max.session.timeout.ms", "1800000", "DURATION",
        "Maximum session timeout that a group member may request"),
    broker_key!("group.consumer.session.timeout.ms", "45000", "DURATION",
        "Session timeout of group members with `group.protocol=consumer`"),
    broker_key!("group.consumer.heartbeat.interval.ms", "5000", "DURATION",
        "Heartbeat interval of group members with `group.protocol=consumer`"),
];

/// Unlike other defaults of Kafka, a factor of 1 is stored: in a cluster it differs from `auto`.
fn set_factor(config: &mut Config, name: &str, text: &str) -> Result<(), String> {
    set_broker_config(config, name, text)?;
    if !is_word(text, "auto") {
        let factor = config.broker_configs.entry(name.into());
        factor.or_insert_with(|| "1".into());
    }
    Ok(())
}

fn set_broker_config(config: &mut Config, name: &str, text: &str) -> Result<(), String> {
    let definition = broker_config(name).ok_or("unknown broker config")?;
    let has_auto = |key: &Key| key.name == name && key.default == "auto";
    if is_word(text, "auto") && KEYS.iter().any(has_auto) {
        return Ok(());
    }
    let value = kafka_value(definition, text)?;
    let text = value.as_str();
    let checked = definition.check(text);
    checked.map_err(|reason| format!("invalid value {text}: {reason}"))?;
    // Kafka shows only what was chosen as chosen: its own default is no entry.
    if definition.default == Some(text) {
        config.broker_configs.remove(name);
    } else {
        config.broker_configs.insert(name.into(), text.into());
    }
    Ok(())
}
