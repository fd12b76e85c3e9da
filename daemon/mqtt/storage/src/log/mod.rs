//! Reads of partitions and appends to them, and the rules that choose a message's partition.

pub(crate) mod appender;
pub(crate) mod commands;
pub(crate) mod fetch;
pub(crate) mod forward;
pub(crate) mod leader_reads;
pub(crate) mod messages;
pub(crate) mod offsets;
pub mod rules;
pub(crate) mod topics;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_lite::catalog::TopicId;
use mqtt::session::PartitionName;
use node::shard::Shard;

/// Finds the subscribers that have missed the offsets which a read has found missing.
type ReportGone = fn(&Rc<Shard>, PartitionName, &messages::Gone);

/// What this folder keeps on one shard.
pub(crate) struct LogState {
    pub(crate) rules: rules::RuleState,
    /// The results of [`topics::accepted_bytes_max`] since the catalog last changed.
    pub(crate) batch_limits: RefCell<BTreeMap<TopicId, usize>>,
    pub(crate) reads: messages::SharedReads,
    report_gone: ReportGone,
    withheld: commands::Withheld,
    watches: leader_reads::Watches,
    offsets: offsets::RecentOffsets,
}

impl LogState {
    pub(crate) fn new(report_gone: ReportGone) -> Self {
        Self {
            rules: rules::RuleState::default(),
            batch_limits: RefCell::default(),
            reads: messages::SharedReads::default(),
            report_gone,
            withheld: commands::Withheld::default(),
            watches: leader_reads::Watches::default(),
            offsets: offsets::RecentOffsets::default(),
        }
    }

    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
