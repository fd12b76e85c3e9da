//! What a mirror says of itself.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use mirror_client::LinkState;
use mirror_policy::fault::{FailedStep, Right};
use mirror_policy::warnings::Limit;
use mirror_state::progress::LaneKey;

/// What a mirror counts since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Records that the centre acknowledged.
    pub records: u64,
    /// Batches that the centre acknowledged.
    pub batches: u64,
    /// Bytes of the acknowledged batches as sent.
    pub batch_bytes: u64,
    /// Bytes sent on connections, with TLS's own, without those of TCP and IP.
    pub sent_bytes: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Connections that were opened.
    pub connects: u64,
    /// Batches sent again.
    pub retries: u64,
    /// Tail checks.
    pub tail_checks: u64,
    /// Records passed over since they were here or at the centre before.
    pub loops: u64,
    /// Times that the target had records from another copy of this data directory.
    pub conflicts: u64,
    /// Times that the watchdog opened everything anew.
    pub watchdog_resets: u64,
}

/// One lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaneStatus {
    /// Which one.
    pub key: LaneKey,
    /// Source topic.
    pub topic: String,
    /// Target topic.
    pub target_topic: String,
    /// Target partition, once it is known.
    pub target_partition: Option<i32>,
    /// First offset not acknowledged.
    pub cursor: i64,
    /// First offset that is still there and not acknowledged.
    pub waits_from: i64,
    /// Committed end of the source.
    pub high_watermark: i64,
    /// Wall clock of the last acknowledgement in this process, ms.
    pub last_success_ms: Option<i64>,
    /// Records acknowledged in all.
    pub mirrored_records: u64,
    /// Records that were gone before they were mirrored, announced or not yet, and those that the
    /// centre has lost again.
    pub missing_records: u64,
    /// Gaps announced, each with the record after it.
    pub gaps: u64,
    /// Records in the dead-letter topic.
    pub dead_letters: u64,
    /// Batches that may stand twice at the centre.
    pub possible_duplicates: u64,
    /// What keeps it, if something does.
    pub fault: Option<String>,
    /// The right that the centre has denied, if that is the fault.
    pub missing_right: Option<Right>,
    /// A replay that is not complete.
    pub replay: Option<ReplayStatus>,
    /// Offsets that the centre has acknowledged and lost, and that [`resend_command`] sends again.
    pub centre_lost: Option<Range<i64>>,
}

/// The command that sends again what the centre has lost of a topic, or of its retried dead
/// letters.
#[must_use]
pub fn resend_command(mirror: &str, topic: &str, is_retry: bool) -> String {
    match is_retry {
        true => format!("sluice mirror retry {mirror} --topic {topic}"),
        false => format!("sluice mirror replay {mirror} --topic {topic} --from lost"),
    }
}

/// How far the replay of a lane is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayStatus {
    /// First offset that is sent again.
    pub first_offset: i64,
    /// First offset that the centre has not acknowledged again.
    pub next_offset: i64,
    /// Exclusive end of the offsets that are sent again.
    pub end_offset: i64,
}

impl LaneStatus {
    /// Records that are there and not acknowledged.
    #[must_use]
    pub fn lag_records(&self) -> u64 {
        u64::try_from(self.high_watermark.saturating_sub(self.waits_from)).unwrap_or(0)
    }
}

/// A mirror on one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorStatus {
    /// Its name.
    pub name: String,
    /// State of the link.
    pub link: LinkState,
    /// The last failure of a connection, or else why some partition does not advance.
    pub link_fault: Option<String>,
    /// Where the last connection has failed, if it reached the centre.
    pub failed_step: Option<FailedStep>,
    /// When a link that is down or waits is tried next, in monotonic time.
    pub next_attempt_at: Option<Duration>,
    /// How often each limit was reached.
    pub limits_reached: BTreeMap<Limit, u64>,
    /// Counters.
    pub counters: Counters,
    /// Records that will never reach the centre. The mirror itself knows only those of topics that
    /// an older release has deleted; the daemon adds the loss list.
    pub missing_records: u64,
    /// Bytes of the present month.
    pub month_bytes: u64,
    /// In a cluster with a monthly cap: what all other shards have stored of theirs, those of nodes
    /// that are down included.
    pub others_month_bytes: u64,
    /// Its lanes.
    pub lanes: Vec<LaneStatus>,
}
