//! How an operator changes a broker config that clients cannot alter.
//!
//! A test of the daemon's configuration compares these lists with the keys that it accepts.

/// Configs that are keys of the configuration file too.
const FILE_KEYS: &[&str] = &[
    "auto.create.topics.enable",
    "broker.rack",
    "connections.max.idle.ms",
    "default.replication.factor",
    "group.consumer.heartbeat.interval.ms",
    "group.consumer.session.timeout.ms",
    "group.initial.rebalance.delay.ms",
    "group.max.session.timeout.ms",
    "group.min.session.timeout.ms",
    "log.retention.check.interval.ms",
    "node.id",
    "num.partitions",
    "offsets.retention.minutes",
    "offsets.topic.num.partitions",
    "offsets.topic.replication.factor",
    "socket.request.max.bytes",
    "transaction.max.timeout.ms",
    "transactional.id.expiration.ms",
];

/// Configs that follow from a key of another name.
const OTHER_KEYS: &[(&str, &str)] = &[
    ("advertised.listeners", "kafka.advertise"),
    ("broker.id", "node.id"),
    ("listeners", "kafka.listen"),
    ("log.dir", "data.dir"),
    ("log.dirs", "data.dir"),
    ("sluice.schema.registry.enable", "schemas.listen"),
];

/// Configs that another one overrides, which clients can alter.
const SYNONYMS: &[(&str, &str)] = &[
    ("log.flush.scheduler.interval.ms", "log.flush.interval.ms"),
    ("log.retention.hours", "log.retention.ms"),
    ("log.retention.minutes", "log.retention.ms"),
    ("log.roll.hours", "log.roll.ms"),
    ("log.roll.jitter.hours", "log.roll.jitter.ms"),
];

const OF_LISTENERS: &[&str] = &[
    "authorizer.class.name",
    "listener.security.protocol.map",
    "sasl.enabled.mechanisms",
];

/// What to do instead of altering this config.
#[must_use]
pub fn read_only_advice(name: &str) -> String {
    let other = |pairs: &[(&str, &'static str)]| Some(pairs.iter().find(|one| one.0 == name)?.1);
    if FILE_KEYS.contains(&name) {
        "set it in the configuration file".to_owned()
    } else if let Some(key) = other(OTHER_KEYS) {
        format!("start the broker with the key {key}")
    } else if let Some(synonym) = other(SYNONYMS) {
        format!("update {synonym}")
    } else if OF_LISTENERS.contains(&name) {
        "it follows from the [[listener]] tables".to_owned()
    } else {
        "Sluice has no setting for it".to_owned()
    }
}
