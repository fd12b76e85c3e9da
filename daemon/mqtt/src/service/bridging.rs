//! What the bridges (`daemon/bridge`) share with the listener: they store messages by its rules,
//! and their cursors beside its sessions.

use mqtt::session::Cursor;
use mqtt_mapping::partition::PartitionName;

pub use crate::client::sys::set_bridge_state;
pub use crate::intake::direct::DirectBatch;
pub use crate::intake::faults::is_rejected;
pub use crate::intake::own_record::{OwnRecord, place_of, retaining};

/// The index of desired state.
pub mod desired {}

/// The index of retained messages.
pub mod retained {}

/// The topic `__mqtt_sessions`.
pub mod sessions {}

/// The topics that messages are stored in.
pub mod topics {}

/// Holds the bridges' records of `__mqtt_sessions` on one shard.
pub trait CursorStore {
    /// Takes a record that was loaded or committed; `None` is a tombstone.
    fn receive(&self, bridge: &str, name: PartitionName, value: Option<&[u8]>);

    /// Forgets the loaded records.
    fn unload(&self);

    /// The stored cursors of the bridges whose names this shard owns.
    fn cursors(&self) -> Vec<Cursor>;
}
