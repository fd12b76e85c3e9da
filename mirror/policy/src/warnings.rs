//! Warnings for the operator's log, rate-limited, and counts of the limits that were reached.
//!
//! Invariants        1. the same text is reported once in [`WARNING_INTERVAL`].
//!                   2. a kind has at most [`WARNINGS_PER_KIND_MAX`] texts in that time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::limits::{WARNING_INTERVAL, WARNINGS_PER_KIND_MAX};
use crate::time::Now;

/// A limit that delays or drops records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// `month.bytes.max`.
    Month,
    /// `rate.bytes.per.second`.
    Rate,
    /// The memory for unacknowledged batches.
    BatchMemory,
    /// The memory for partitions.
    Partitions,
    /// The target partitions that one source partition can be spread over.
    TargetPartitions,
    /// A quota of the centre.
    CentreQuota,
}

impl Limit {
    /// Every limit.
    pub const ALL: [Self; 6] = [
        Self::Month,
        Self::Rate,
        Self::BatchMemory,
        Self::Partitions,
        Self::TargetPartitions,
        Self::CentreQuota,
    ];

    /// Its label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Month => "month_bytes",
            Self::Rate => "rate",
            Self::BatchMemory => "batch_memory",
            Self::Partitions => "partitions",
            Self::TargetPartitions => "target_partitions",
            Self::CentreQuota => "centre_quota",
        }
    }

    const fn warning(self) -> &'static str {
        match self {
            Self::Month => "mirror.month.bytes.max reached: records wait for the next month",
            Self::Rate => "mirror.rate.bytes.per.second reached: records are delayed",
            Self::BatchMemory => {
                "backpressure: the memory for unacknowledged batches is used up and records are \
                 delayed; raise memory or lower mirror.batch.bytes"
            }
            Self::Partitions => {
                "the mirror's partition limit is reached: further partitions are not mirrored; \
                 raise memory or narrow mirror.topics and mirror.downlink.topics"
            }
            Self::TargetPartitions => {
                "memory does not suffice for all partitions of a target topic, so only the first \
                 64 are used; see `sluice status`"
            }
            Self::CentreQuota => {
                "the centre throttles this gateway and records are delayed; raise the centre's \
                 quota (producer_byte_rate) or set mirror.rate.bytes.per.second"
            }
        }
    }
}

/// What a warning is about. Each kind has a rate limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A failed connection.
    Connection,
    /// A partition that does not advance.
    Partition,
    /// The codec of a target.
    Compression,
    /// A change of the centre's cluster id.
    Cluster,
    /// Records that the centre has lost.
    CentreLoss,
    /// A change of a target.
    Destination,
    /// The configs of a target topic.
    Settings,
    /// A pattern that matches no topic.
    Pattern,
    /// Records that were deleted before they were forwarded.
    Gap,
    /// A log that differs from what was read earlier.
    Diverged,
    /// Records that have returned to where they came from.
    Loop,
    /// A warning of the daemon.
    Caller,
    /// The status record.
    Status,
    /// A limit that was reached.
    Limit(Limit),
}

/// The warnings of one link.
#[derive(Debug, Default)]
pub struct Warnings {
    /// Per kind: when the interval ends, and the texts reported in it.
    recent: BTreeMap<Kind, (Duration, Vec<String>)>,
    queue: VecDeque<String>,
    /// How often each limit was reached.
    pub limits_reached: BTreeMap<Limit, u64>,
}

impl Warnings {
    /// Reports a text unless the rate limit forbids it.
    pub fn warn(&mut self, now: &Now, kind: Kind, text: &str) {
        let (until, texts) = self.recent.entry(kind).or_default();
        if now.monotonic >= *until {
            *until = now.monotonic + WARNING_INTERVAL;
            texts.clear();
        }
        if texts.len() < WARNINGS_PER_KIND_MAX && texts.iter().all(|known| known != text) {
            texts.push(text.to_owned());
            self.queue.push_back(text.to_owned());
        }
    }

    /// Counts that a limit was reached, and warns of it.
    pub fn reach(&mut self, now: &Now, limit: Limit) {
        *self.limits_reached.entry(limit).or_default() += 1;
        self.warn(now, Kind::Limit(limit), limit.warning());
    }

    /// The next line for the log.
    pub fn poll(&mut self) -> Option<String> {
        self.queue.pop_front()
    }
}
