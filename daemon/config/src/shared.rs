//! What the nodes of a cluster have in common: the site's name, and settings that must be equal.

use crate::downlink::settle_directions;
use crate::{Config, mqtt_bridge};

impl Config {
    /// Uses the cluster's site name where this machine's name would be the default.
    ///
    /// # Errors
    /// With that name, a topic would be both forwarded and written by a downlink.
    pub fn adopt_site(&mut self, site: &str) -> Result<(), String> {
        for mirror in &mut self.mirrors {
            mirror.site.get_or_insert_with(|| site.to_owned());
        }
        for bridge in &mut self.mqtt_bridges {
            let default = || mqtt_bridge::default_client_id(site, &bridge.name);
            bridge.client_id = Some(bridge.client_id.take().unwrap_or_else(default));
        }
        settle_directions(&mut self.mirrors)
    }

    /// Checksums of the mirror and of the MQTT settings that decide where records go, what is kept
    /// and whether clients log in. Credentials, files and tuning may differ between nodes.
    /// A change of what they cover needs a new `SPACE` in the node's `shared_settings`.
    pub fn shared_checksums(&self) -> [u32; 2] {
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
            format!(
                "{routing:?}{limits:?}{retention:?}{downlink:?}{}",
                sorted(centre)
            )
        });
        let bridges = self.mqtt_bridges.iter().map(|one| {
            let session = (&one.name, &one.address, &one.client_id);
            format!("{session:?}{:?}", (&one.filters, &one.topic_prefix))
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
        [sorted(mirrors), format!("{mqtt:?}")].map(|text| crc32c::crc32c(text.as_bytes()))
    }
}

fn sorted(texts: impl Iterator<Item = String>) -> String {
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    texts.concat()
}
