//! What the bridges (`daemon/bridge`) share with the listener: they store messages by its rules,
//! and their cursors beside its sessions.

use mqtt::session::{Cursor, PartitionName};

pub use crate::base::partitions::PartitionRef;
pub use crate::client::sys::set_bridge_state;
pub use crate::intake::direct::DirectBatch;
pub use crate::intake::faults::is_rejected;
pub use crate::intake::own_record::{OwnRecord, place_of, retaining};
pub use crate::log::commands::{awaits_time, withhold_restored};
pub use crate::log::messages::{Deliverable, Tail};
pub use crate::state::owner::owner_of;

/// The index of desired state.
pub mod desired {
    pub use crate::state::desired::{are_replaced, current, ownership};
}

/// The index of retained messages.
pub mod retained {
    pub use crate::state::retained::{
        Admission, Admitted, Retaining, Ticket, admit, list_retained, read, retain,
        wait_until_loaded, write_ahead,
    };
}

/// The topic `__mqtt_sessions`.
pub mod sessions {
    pub use crate::state::sessions::{is_corrupt, receive, wait_until_loaded, write_with};
}

/// The topics that messages are stored in.
pub mod topics {
    pub use crate::log::topics::{Found, find, is_limit_too_low, make, raise_limit};
}

/// Holds the bridges' records of `__mqtt_sessions` on one shard.
pub trait CursorStore {
    /// Takes a record that was loaded or committed; `None` is a tombstone.
    fn receive(&self, bridge: &str, name: PartitionName, value: Option<&[u8]>);

    /// Forgets the loaded records.
    fn unload(&self);

    /// The stored cursors of the bridges whose names this shard owns.
    fn cursors(&self) -> Vec<Cursor>;
}
