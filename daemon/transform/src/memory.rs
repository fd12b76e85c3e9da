//! How much of `memory` the transforms take from the other budgets.

use config::transform::pool_of;
use node::shard::Shard;
use transform::Definition;

/// The most that transforms can use, from each definition and the bytes of its compiled module.
pub(super) fn needed_bytes<'a>(
    shard: &Shard,
    transforms: impl Iterator<Item = (&'a Definition, usize)>,
) -> u64 {
    let shards = usize::from(shard.shard_count());
    let each = transforms.map(|(definition, code_bytes)| {
        let instance_bytes = definition.instance_bytes_max();
        code_bytes.saturating_add(instance_bytes.saturating_mul(shards))
    });
    let limit_bytes = pool_of(shard.process().memory_bytes).limit_bytes();
    let bytes = each.fold(0, usize::saturating_add).min(limit_bytes);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
