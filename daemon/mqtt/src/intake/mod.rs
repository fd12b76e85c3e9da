//! Takes accepted messages into the log, and reports their outcomes.

pub(crate) mod batcher;
pub(crate) mod deletion;
pub(crate) mod direct;
pub(crate) mod exact;
pub(crate) mod faults;
pub(crate) mod own_record;
pub(crate) mod publisher;
pub(crate) mod unstorable;

use std::cell::RefCell;
use std::rc::Rc;

use daemon_node::shard::Shard;

/// What this folder keeps on one shard.
#[derive(Default)]
pub(crate) struct IntakeState {
    pub(crate) batcher: batcher::Batcher,
    pub(crate) drops: RefCell<health::mqtt::Drops>,
    exact: exact::ExactState,
}

impl IntakeState {
    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
