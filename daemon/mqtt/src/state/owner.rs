//! Which shard keeps a session, a will or a shared subscription.

use node::shard::{Shard, ShardId};

/// The shard that owns a client identifier.
pub fn owner_of(shard: &Shard, client_id: &str) -> ShardId {
    let hash = crc32c::crc32c(client_id.as_bytes());
    let count = u32::from(shard.shard_count()).max(1);
    ShardId::try_from(hash.rem_euclid(count)).unwrap_or(0)
}
