//! Reads of partitions and appends to them, and the rules that choose a message's partition.

pub mod appender;
pub mod commands;
pub mod device_time;
pub mod fetch;
pub mod flows;
pub mod forward;
pub mod leader_reads;
pub mod messages;
pub mod offsets;
pub mod rules;
pub mod topics;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use daemon_node::shard::Shard;
use kafka_lite::catalog::TopicId;
use mqtt_mapping::partition::PartitionName;

/// Finds the subscribers that have missed the offsets which a read has found missing.
type ReportGone = fn(&Rc<Shard>, PartitionName, &messages::Gone);

/// What this folder keeps on one shard.
pub struct LogState {
    /// The mapping rules in force.
    pub rules: rules::RuleState,
    /// The results of [`topics::accepted_bytes_max`] since the catalog last changed.
    pub batch_limits: RefCell<BTreeMap<TopicId, usize>>,
    /// What decides whether a device's time is used.
    pub time_bounds: device_time::KnownBounds,
    /// The decoded reads that subscribers share.
    pub reads: messages::SharedReads,
    report_gone: ReportGone,
    withheld: commands::Withheld,
    publish_counts: flows::PublishCounts,
    watches: leader_reads::Watches,
    offsets: offsets::RecentOffsets,
}

impl LogState {
    /// The state of a shard that starts.
    pub fn new(report_gone: ReportGone) -> Self {
        Self {
            rules: rules::RuleState::default(),
            batch_limits: RefCell::default(),
            time_bounds: device_time::KnownBounds::default(),
            reads: messages::SharedReads::default(),
            report_gone,
            withheld: commands::Withheld::default(),
            publish_counts: flows::PublishCounts::default(),
            watches: leader_reads::Watches::default(),
            offsets: offsets::RecentOffsets::default(),
        }
    }

    /// The state of this shard.
    #[inline]
    pub fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }
}
