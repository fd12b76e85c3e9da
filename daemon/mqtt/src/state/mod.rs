//! The stored state of the broker: sessions and retained messages.

pub(crate) mod host;
pub(crate) mod owner;
pub(crate) mod retained;
pub(crate) mod sessions;

use std::cell::RefCell;
use std::rc::Rc;

use mqtt::packed::Packer;
use node::shard::Shard;

use self::retained::RetainedIndex;
use self::sessions::{SessionEvents, Sessions};

/// What this folder keeps on one shard.
pub(crate) struct StoredState {
    pub(crate) sessions: Sessions,
    pub(crate) retained: RetainedIndex,
    /// Copies the messages that are retained or wait for their intent.
    pub(crate) packer: RefCell<Packer>,
    session_events: &'static dyn SessionEvents,
}

impl StoredState {
    pub(crate) fn new(shard: &Shard, session_events: &'static dyn SessionEvents) -> Self {
        Self {
            sessions: Sessions::default(),
            retained: RetainedIndex::new(shard.process().memory_bytes),
            packer: RefCell::default(),
            session_events,
        }
    }

    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
