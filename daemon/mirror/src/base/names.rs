//! The names of renamed mirrors.

use daemon_node::readers::names::Table;
use daemon_node::shard::Shard;
use mirror_state::MirrorNames;

pub(crate) fn load(shard: &Shard) -> MirrorNames {
    Table::Mirrors.load(&shard.catalog())
}

/// The name under which a mirror's state is stored.
pub(crate) fn stored_name(shard: &Shard, name: &str) -> String {
    load(shard).stored(name).to_owned()
}
