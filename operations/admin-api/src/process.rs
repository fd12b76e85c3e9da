//! `GET /config`

use serde::{Deserialize, Serialize};

/// The response to `GET /config`. `B` is `health::bottleneck::Bottleneck`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Process<B> {
    /// The release of the broker.
    pub version: String,
    /// The name of its machine.
    pub host: String,
    /// The id of its cluster, once the shards run.
    pub cluster_id: Option<String>,
    /// The time since the process started.
    pub uptime_seconds: u64,
    /// `--config`, as an absolute path.
    pub config_file: Option<String>,
    /// Where its relative paths start.
    pub working_directory: Option<String>,
    /// `io_uring` or `epoll`, once the shards run.
    pub io_driver: Option<String>,
    /// Where the shards run.
    pub layout: Option<Layout>,
    /// The topic whose partitions have recently limited the broker.
    pub bottleneck: Option<B>,
    /// The settings in force.
    pub settings: Vec<Setting>,
    /// The revision of the applied site settings, if there are any.
    pub site_revision: Option<u64>,
    /// The edits of the files that the applied site settings override.
    #[serde(default)]
    pub ignored_site_edits: Vec<String>,
    /// Only from a broker without shards: whether it waits for a read-only data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_read_only: Option<bool>,
}

/// One configuration key. No value is a secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Setting {
    /// The key, such as `memory` or `mirror[hq].bootstrap`.
    pub key: String,
    /// The value as it was written.
    pub value: String,
    /// `default`, or the file and line, the variable or the flag.
    pub origin: String,
    /// What the broker derived from the value, if that differs.
    pub effective: Option<String>,
}

/// Where the shards run and where their memory is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// Ordered by the shard's id.
    pub shards: Vec<ShardPlacement>,
    /// Whether each shard allocates from a heap of its own.
    pub own_heaps: bool,
    /// Why those heaps are not bound to the NUMA nodes of their shards.
    pub unbound_reason: Option<String>,
    /// Whether all memory is locked.
    pub memory_locked: bool,
    /// What the system refused.
    pub problems: Vec<String>,
}

/// Where one shard runs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ShardPlacement {
    /// The CPU to which it is pinned.
    pub cpu: Option<usize>,
    /// The NUMA node of that CPU, on a machine with several.
    pub node: Option<usize>,
    /// Whether it has to use the memory of another node.
    pub remote_memory: bool,
}
