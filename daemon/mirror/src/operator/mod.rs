//! What an operator sees of the mirrors, and asks of them.

pub mod control;
pub(crate) mod facts;
pub(crate) mod fleet;
pub(crate) mod flows;
pub(crate) mod metrics;
pub mod replay;
pub mod report;
mod targets;
pub mod verify;

use std::cell::Cell;
use std::rc::Rc;

use daemon_node::shard::Shard;

use self::report::Months;

/// The state of this folder on one shard.
#[derive(Default)]
pub(crate) struct OperatorState {
    /// What the nodes last reported of their months.
    months: Months,
    /// What the node wrote to its disk while it started.
    startup_bytes: Cell<u64>,
}

impl OperatorState {
    fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
