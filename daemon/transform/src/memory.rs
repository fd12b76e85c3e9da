//! What the transforms reserve from the node's pool.

use daemon_config::Config;
use daemon_config::pool::prices::TRANSFORMED_PARTITION_BYTES;
use daemon_config::transform::{check_memory, pool_of};
use daemon_node::shard::Shard;
use transform::{Definition, Deployment, Module, Place};

/// The size of a transform's module, whether that is deployed or declared in `settings`.
pub(super) fn module_bytes(settings: &Config, deployment: &Deployment) -> usize {
    let mut declared = settings.transforms.iter();
    let declared = declared.find(|config| config.definition == deployment.definition);
    declared.map_or(deployment.module_bytes, |config| config.file_bytes)
}

/// Checks that these transforms, each with the size of its module, fit beside each other and into
/// a site with `settings`.
pub(super) fn check(
    shard: &Shard,
    settings: &Config,
    transforms: &[(&Definition, usize)],
) -> Result<(), String> {
    let instances = pool_of(shard.process().memory_bytes);
    check_memory(&instances, transforms.iter().copied())?;
    shard.check_pool(settings, needed_bytes(shard, transforms))
}

/// The most that these transforms can use. Their instances share a part of `memory`, and idle ones
/// give way to each other there.
pub(super) fn needed_bytes(shard: &Shard, transforms: &[(&Definition, usize)]) -> u64 {
    let (catalog, shard_count) = (shard.catalog(), usize::from(shard.shard_count()));
    let (mut bytes, mut lane_count) = (0_usize, 0);
    for (definition, module_bytes) in transforms {
        if definition.builtin.is_none() {
            bytes = bytes.saturating_add(Module::compiled_bytes(*module_bytes));
        }
        bytes = bytes.saturating_add(definition.instance_bytes_max().saturating_mul(shard_count));
        let input = catalog.topic(&definition.input_topic);
        let input = input.filter(|_| definition.on == Place::Topic);
        lane_count += input.map_or(0, |topic| topic.partitions.len());
    }
    let bytes = bytes.min(pool_of(shard.process().memory_bytes).limit_bytes());
    bytes as u64 + lane_count as u64 * TRANSFORMED_PARTITION_BYTES
}
