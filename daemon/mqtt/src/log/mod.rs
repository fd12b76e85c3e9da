//! Reads of partitions and appends to them, and the rules that choose a message's partition.

pub(crate) mod appender;
pub(crate) mod commands;
pub(crate) mod fetch;
pub(crate) mod forward;
pub(crate) mod leader_reads;
pub(crate) mod offsets;
pub mod rules;
pub(crate) mod topics;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_lite::catalog::TopicId;
use node::shard::Shard;

/// What this folder keeps on one shard.
#[derive(Default)]
pub(crate) struct LogState {
    pub(crate) rules: rules::RuleState,
    /// The results of [`topics::accepted_bytes_max`] since the catalog last changed.
    pub(crate) batch_limits: RefCell<BTreeMap<TopicId, usize>>,
    withheld: commands::Withheld,
    watches: leader_reads::Watches,
    offsets: offsets::RecentOffsets,
}

impl LogState {
    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
