//! What the nodes of a cluster have in common: the site's name, and settings that must be equal.

use kafka_lite::order::StableSort;
use kafka_lite::topic_config::broker_config;
use mirror::PartitionMapping;
use mirror_downlink::Start;
use serde_json::{Value, json};

use crate::Config;
use crate::mirror::MirrorConfig;
use crate::mqtt_bridge::BridgeConfig;
use crate::mqtt_forward::ForwardConfig;
use crate::transform::read_module;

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
            bridge.cluster_site = Some(site.to_owned());
        }
    }

    /// Checksums of the mirror and of the MQTT settings that decide where records go, what is kept
    /// and whether clients log in; of the declared transforms, whose modules it reads; of the
    /// defaults of topics; and of whether wills are stored and added partitions used.
    /// Credentials, paths and tuning may differ between nodes.
    /// They are made from lists of values in JSON, so the layout of a type has no effect on them.
    /// A change of what they cover needs a new `SPACE` in the node's `shared_settings`.
    pub fn shared_checksums(&self) -> [u32; 5] {
        let mirrors = sorted(self.mirrors.iter().map(shared_mirror));
        let stores_wills = self.mqtt_will_grace_ms.is_some();
        let parts = [
            json!(mirrors),
            self.shared_mqtt(),
            json!(self.shared_transforms()),
            json!(self.shared_topic_defaults()),
            json!([stores_wills, self.mqtt_uses_added_partitions]),
        ];
        parts.map(|part| crc32c::crc32c(part.to_string().as_bytes()))
    }

    fn shared_mqtt(&self) -> Value {
        let publish_rules = self.mqtt_publish_rules.rules().iter();
        let publish_rules = Vec::from_iter(
            publish_rules.map(|rule| json!([rule, rule.expiry_seconds(), rule.later_options()])),
        );
        // The home refuses the clients of a node that differs in these.
        let login = [
            self.mqtt_password_file.is_some(),
            self.allows_anonymous_mqtt(),
        ];
        json!([
            self.mqtt_rules.text(),
            publish_rules,
            self.mqtt_topics_max,
            self.mqtt_packet_max_bytes,
            sorted(self.mqtt_bridges.iter().map(shared_bridge)),
            login,
            self.mqtt_live_delivery,
            self.mqtt_events_topic,
        ])
    }

    fn shared_transforms(&self) -> Vec<String> {
        sorted(self.transforms.iter().map(|transform| {
            // A built-in transform has no file.
            let named = transform.sha256.map(|hash| hash.0.to_vec());
            let module = named.or_else(|| read_module(&transform.file).ok());
            let module = module.map(|bytes| crc32c::crc32c(&bytes));
            let previous = self.previous_in_chain(&transform.definition.name);
            json!([transform.definition, module, previous])
        }))
    }

    fn shared_topic_defaults(&self) -> Vec<String> {
        let changed = self.broker_configs.iter().filter(|(name, value)| {
            let default = broker_config(name).and_then(|definition| definition.default);
            TOPIC_DEFAULTS.iter().any(|prefix| name.starts_with(prefix))
                && default != Some(value.as_str())
        });
        sorted(changed.map(|(name, value)| json!([name, value])))
    }
}

fn shared_mirror(mirror: &MirrorConfig) -> Value {
    let centre = mirror.bootstrap.iter();
    let centre = sorted(centre.map(|address| json!([address.host, address.port])));
    let mapping = match mirror.mapping {
        PartitionMapping::Sticky => "sticky",
        PartitionMapping::Preserve => "preserve",
        PartitionMapping::Key => "key",
    };
    let schemas = mirror.schemas.options();
    let downlink = &mirror.downlink;
    let shared = json!([
        mirror.name,
        centre,
        mirror.site,
        mirror.topics,
        mirror.target.pattern(),
        mapping,
        mirror.rate_bytes_per_second,
        mirror.month_bytes_max,
        mirror.windows,
        mirror.keep_after_mirrored.as_millis().to_string(),
        mirror.drops_oldest,
        downlink.topics,
        downlink.target.pattern(),
        downlink.start == Start::Latest,
        schemas.map(|options| (options.registry, options.topics)),
    ]);
    // Without the key, the checksum is that of release 0.8.0.
    match mirror.local_topics.is_empty() {
        true => shared,
        false => json!([shared, mirror.local_topics]),
    }
}

fn shared_bridge(bridge: &BridgeConfig) -> Value {
    let filters = bridge.filters.iter();
    let filters = Vec::from_iter(filters.map(|filter| (&filter.filter, filter.qos.level())));
    let forward = &bridge.forward;
    json!([
        bridge.name,
        bridge.address.host,
        bridge.address.port,
        bridge.client_id,
        filters,
        bridge.renaming_text(),
        forward.is_enabled().then(|| shared_forwarding(forward)),
    ])
}

fn shared_forwarding(forward: &ForwardConfig) -> Value {
    let (selection, options) = (&forward.selection, &forward.options);
    json!([
        selection.filters,
        selection.live_filters,
        selection.prefix,
        selection.payload_bytes_max,
        selection.clears_retain,
        selection.drops_properties,
        selection.time_property.as_deref(),
        options.rate_messages_per_second,
        options.rate_bytes_per_second,
        options.in_flight_max,
        options.keep.as_millis().to_string(),
        forward.rejects_when_full,
    ])
}

/// The values as JSON, for those whose order means nothing.
fn sorted(values: impl Iterator<Item = Value>) -> Vec<String> {
    let mut texts = Vec::from_iter(values.map(|value| value.to_string()));
    texts.stable_sort();
    texts
}
