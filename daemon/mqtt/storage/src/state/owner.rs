//! Which shard keeps a session, a will or a shared subscription.

use daemon_node::shard::{ConnectionId, Shard};
use daemon_node_base::ShardId;

/// The shard that owns a client identifier.
pub fn owner_of(shard: &Shard, client_id: &str) -> ShardId {
    let hash = crc32c::crc32c(client_id.as_bytes());
    let count = u32::from(shard.shard_count()).max(1);
    ShardId::try_from(hash.rem_euclid(count)).unwrap_or(0)
}

/// A connection, wherever it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The shard of the connection.
    pub shard: ShardId,
    /// Its id on that shard.
    pub connection: ConnectionId,
    /// A hash of its user, if it has logged in.
    pub user: Option<u64>,
    /// It has proved a name, on a `[[listener]]` or against the password file.
    pub has_login: bool,
}
