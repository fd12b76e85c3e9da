//! The stored state of the broker: sessions, retained messages and desired state.

pub(crate) mod desired;
pub(crate) mod host;
pub(crate) mod owner;
pub(crate) mod retained;
pub(crate) mod sessions;

use std::cell::RefCell;
use std::rc::Rc;

use mqtt::packed::Packer;
use node::shard::Shard;

use self::desired::DesiredIndex;
use self::retained::RetainedIndex;
use self::sessions::{SessionEvents, Sessions};

/// What this folder keeps on one shard.
pub(crate) struct StoredState {
    pub(crate) sessions: Sessions,
    pub(crate) retained: RetainedIndex,
    desired: DesiredIndex,
    /// Copies the messages that are retained or wait for their intent.
    pub(crate) packer: RefCell<Packer>,
    session_events: &'static dyn SessionEvents,
}

impl StoredState {
    pub(crate) fn new(shard: &Shard, session_events: &'static dyn SessionEvents) -> Self {
        Self {
            sessions: Sessions::default(),
            retained: RetainedIndex::new(shard.process().memory_bytes),
            desired: DesiredIndex::new(),
            packer: RefCell::default(),
            session_events,
        }
    }

    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
