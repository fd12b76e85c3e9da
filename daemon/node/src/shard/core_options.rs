//! What the configuration and the plan of memory mean for the cores of a shard.

use std::time::Duration;

use daemon_config::engine_plan::{EngineFacts, engine_sizes};
use kafka_lite::catalog::Catalog;
use kafka_lite::topic_config::ConfigMap;
use storage_journal::options::{CommitInterval, Options};

use super::Shard;

/// The options of the log engine.
pub(crate) fn engine_options(shard: &Shard, static_configs: &ConfigMap) -> Options {
    let config = shard.config();
    let catalog = Catalog::new();
    let layers = catalog.view().layers(shard.node_id(), static_configs);
    let expiration_ms = layers.broker_number("producer.id.expiration.ms");
    let process = shard.process();
    let mut sizes = engine_sizes(&EngineFacts {
        shard: shard.id(),
        shards: shard.shard_count(),
        memory_bytes: process.memory_bytes,
        disk_bytes: process.disk_bytes,
        open_files: process.open_files,
        connections_max: process.connection_scale(super::Protocol::Kafka),
        has_tier: process.config.tier.is_configured(),
        has_mirrors: !process.config.mirrors.is_empty(),
        has_peers: shard.is_clustered(),
    });
    if process.is_on_flash {
        // Each write-back also costs a transaction of the file system, of about 40 KB on ext4.
        let bytes = (sizes.append_buffer_bytes >> 3).min(Options::server(0).log_buffer_bytes);
        sizes.log_buffer_bytes = sizes.log_buffer_bytes.max(bytes);
    }
    Options {
        is_flash: process.is_on_flash,
        disk_limit_bytes: config.storage_bytes_max,
        commit_interval: config
            .storage_commit_interval
            .map_or(CommitInterval::Auto, CommitInterval::Fixed),
        producer_expiration: Duration::from_millis(u64::try_from(expiration_ms).unwrap_or(0)),
        is_cluster_member: shard.is_clustered(),
        on_corruption: shard.config().storage_on_corruption,
        suspicion: process.doubt.clone(),
        keeps_head: true,
        keeps_head_copy: shard.is_clustered(),
        expects_head: process.had_heads,
        store_nothing: config.storage_discard,
        ..sizes
    }
}
