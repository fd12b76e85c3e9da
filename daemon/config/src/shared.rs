//! What the nodes of a cluster have in common: the site's name, and settings that must be equal.

use kafka_lite::order::StableSort;
use kafka_lite::topic_config::broker_config;

use crate::transform::read_module;
use crate::{Config, mqtt_bridge};

/// Prefixes of the broker configs that decide which records a topic accepts, in which form it
/// stores them, and for how long.
const TOPIC_DEFAULTS: [&str; 13] = [
    "auto.create.topics.enable",
    "compression.type",
    "default.replication.factor",
    "log.cleaner.delete.retention.ms",
    "log.cleanup.policy",
    "log.message.timestamp.",
    "log.retention.bytes",
    "log.retention.hours",
    "log.retention.m",
    "message.max.bytes",
    "min.insync.replicas",
    "num.partitions",
    "offsets.retention.minutes",
];

impl Config {
    /// Uses the cluster's site name where this machine's name would be the default.
    pub fn adopt_site(&mut self, site: &str) {
        self.tier.site.get_or_insert_with(|| site.to_owned());
        for bridge in &mut self.mqtt_bridges {
            let default = || mqtt_bridge::default_client_id(site, &bridge.name);
            bridge.client_id = Some(bridge.client_id.take().unwrap_or_else(default));
        }
    }

    /// Checksums of the mirror and of the MQTT settings that decide where records go, what is kept
    /// and whether clients log in; of the declared transforms, whose modules it reads; of the
    /// defaults of topics; and of whether wills are stored and added partitions used.
    /// Credentials, paths and tuning may differ between nodes.
    /// A change of what they cover needs a new `SPACE` in the node's `shared_settings`.
    pub fn shared_checksums(&self) -> [u32; 5] {
        let mirrors = self.mirrors.iter().map(|one| {
            let routing = (&one.name, &one.site, &one.topics, &one.target, one.mapping);
            let limits = (one.rate_bytes_per_second, one.month_bytes_max, &one.windows);
            let retention = (one.keep_after_mirrored, one.drops_oldest);
            let downlink = (
                &one.downlink.topics,
                &one.downlink.target,
                one.downlink.start,
            );
            let centre = one.bootstrap.iter().map(|address| format!("{address:?}"));
            // Nothing for a mirror without them, whose checksum earlier releases share.
            let schemas = one.schemas.options().map(|options| format!("{options:?}"));
            let schemas = schemas.unwrap_or_default();
            format!(
                "{routing:?}{limits:?}{retention:?}{downlink:?}{schemas}{}",
                sorted(centre)
            )
        });
        let bridges = self.mqtt_bridges.iter().map(|one| {
            let session = (&one.name, &one.address, &one.client_id);
            // Nothing without it, so that the checksum stays that of earlier releases.
            let forward = Some(&one.forward).filter(|forward| forward.is_enabled());
            let forward = forward.map_or_else(String::new, |forward| format!("{forward:?}"));
            format!(
                "{session:?}{:?}{forward}",
                (&one.filters, one.renaming_text())
            )
        });
        // The home refuses the clients of a node that differs in these.
        let login = (
            self.mqtt_password_file.is_some(),
            self.allows_anonymous_mqtt(),
        );
        let mqtt = (
            (&self.mqtt_rules, &self.mqtt_publish_rules),
            (self.mqtt_topics_max, self.mqtt_packet_max_bytes),
            sorted(bridges),
            login,
        );
        let (transforms, defaults) = (self.shared_transforms(), self.shared_topic_defaults());
        let storage = (
            self.mqtt_will_grace_ms.is_some(),
            self.mqtt_uses_added_partitions,
        );
        // Nothing without them, so that the checksum stays that of earlier releases.
        let live = self.mqtt_live_delivery.map(|is_on| is_on.to_string());
        let events = self.mqtt_events_topic.as_deref().unwrap_or_default();
        let mqtt = format!("{mqtt:?}{}{events}", live.unwrap_or_default());
        let storage = format!("{storage:?}");
        let parts = [sorted(mirrors), mqtt, transforms, defaults, storage];
        parts.map(|text| crc32c::crc32c(text.as_bytes()))
    }

    fn shared_transforms(&self) -> String {
        sorted(self.transforms.iter().map(|one| {
            // A built-in transform has no file.
            let named = one.sha256.map(|hash| hash.0.to_vec());
            let module = named.or_else(|| read_module(&one.file).ok());
            let module = module.map(|bytes| crc32c::crc32c(&bytes));
            // Nothing outside a chain, so that the checksum stays that of earlier releases.
            let previous = self
                .previous_in_chain(&one.definition.name)
                .unwrap_or_default();
            format!("{:?}{module:?}{previous}", one.definition)
        }))
    }

    fn shared_topic_defaults(&self) -> String {
        let changed = self.broker_configs.iter().filter(|(name, value)| {
            let default = broker_config(name).and_then(|definition| definition.default);
            TOPIC_DEFAULTS.iter().any(|prefix| name.starts_with(prefix))
                && default != Some(value.as_str())
        });
        sorted(changed.map(|(name, value)| format!("{name}={value};")))
    }
}

fn sorted(texts: impl Iterator<Item = String>) -> String {
    let mut texts: Vec<String> = texts.collect();
    texts.stable_sort();
    texts.concat()
}
