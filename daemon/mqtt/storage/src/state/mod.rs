//! The stored state of the broker: sessions, retained messages and desired state.

pub mod desired;
pub mod host;
pub mod owner;
pub mod retained;
pub mod sessions;

use std::cell::RefCell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use mqtt_mapping::packed::Packer;

use self::desired::DesiredIndex;
use self::retained::RetainedIndex;
use self::sessions::{SessionEvents, Sessions};

/// What this folder keeps on one shard.
pub struct StoredState {
    /// The sessions that this shard owns.
    pub sessions: Sessions,
    /// Its part in keeping the retained messages.
    pub retained: RetainedIndex,
    desired: DesiredIndex,
    /// Copies the messages that are retained or wait for their intent.
    pub packer: RefCell<Packer>,
    session_events: &'static dyn SessionEvents,
}

impl StoredState {
    /// The state of a shard that starts.
    pub fn new(shard: &Shard, session_events: &'static dyn SessionEvents) -> Self {
        Self {
            sessions: Sessions::default(),
            retained: RetainedIndex::new(),
            desired: DesiredIndex::new(shard.process().memory_bytes),
            packer: RefCell::default(),
            session_events,
        }
    }

    /// The state of this shard.
    #[inline]
    pub fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
