//! `GET /mirrors`
//!
//! Each node reports its own part. The node that responds merges the reports field by field, so
//! that a counter of a newer release passes through it.

use serde::{Deserialize, Serialize};

/// The response to `GET /mirrors`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mirrors {
    /// The mirrors, by name.
    pub mirrors: Vec<Mirror>,
    /// Only in a cluster: the nodes that did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes_missing: Option<Vec<i32>>,
}

/// One mirror. Of one that only absent nodes have, just the name and `month_bytes` are known.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mirror {
    /// The name in the settings.
    pub name: String,
    /// The state of its link, and its counters.
    #[serde(flatten)]
    pub totals: Totals,
    /// What it forwards.
    #[serde(default)]
    pub lanes: Vec<Lane>,
    /// The oldest open transaction of each shard.
    #[serde(default)]
    pub open_transactions: Vec<OpenTransaction>,
    /// The private topics that only a wildcard matches.
    #[serde(default)]
    pub left_out: Vec<LeftOut>,
    /// What it brings from the centre, if anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downlink: Option<Downlink>,
}

/// The state of a mirror's link, and its counters. `None` means that no node has reported one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    /// The worst state of any shard's link, such as `up` or `paused`.
    pub link: Option<String>,
    /// Why the link does not work.
    pub link_fault: Option<String>,
    /// Present if the centre was reached, and the connection has failed after that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_refusal: Option<LinkRefusal>,
    /// The time until a link that is down or waits is tried again; 0 during an attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_attempt_seconds: Option<u64>,
    /// The records that the centre does not have yet.
    pub lag_records: Option<u64>,
    /// Their stored size.
    pub lag_bytes: Option<u64>,
    /// The age of the oldest of them.
    pub oldest_unmirrored_age_seconds: Option<u64>,
    /// The time of the last acknowledgement, since 1970.
    pub last_success_time_seconds: Option<u64>,
    /// The records that the centre has acknowledged.
    pub records: Option<u64>,
    /// The batches that held them.
    pub batches: Option<u64>,
    /// The size of those batches.
    pub batch_bytes: Option<u64>,
    /// All bytes sent on the link.
    pub sent_bytes: Option<u64>,
    /// All bytes received on the link.
    pub received_bytes: Option<u64>,
    /// The bytes that count towards `month.bytes.max`.
    pub month_bytes: Option<u64>,
    /// The batches that were sent again.
    pub retries: Option<u64>,
    /// The times that the target had records from another copy of this data directory.
    pub conflicts: Option<u64>,
    /// The reads of the centre's log that looked for a batch in doubt.
    pub tail_checks: Option<u64>,
    /// The records that were deleted before they were mirrored, or that the centre has lost.
    pub missing_records: Option<u64>,
    /// The ranges of such records.
    pub gaps: Option<u64>,
    /// The records that the centre has rejected.
    pub dead_letters: Option<u64>,
    /// The batches that the centre may have twice.
    pub possible_duplicate_batches: Option<u64>,
    /// The size of the mirrored records that are exempt from retention.
    pub kept_bytes: Option<u64>,
    /// The records that wait for an open transaction. The lag does not count them.
    pub held_back_records: Option<u64>,
}

/// The way from a local partition to one partition at the centre.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lane {
    /// The local topic.
    pub topic: String,
    /// The local partition.
    pub partition: i32,
    /// The number of the lane among those of the partition.
    pub lane: i32,
    /// The topic at the centre.
    pub target_topic: String,
    /// The partition at the centre, once it is chosen.
    pub target_partition: Option<i32>,
    /// The first offset that the centre has not acknowledged.
    pub cursor: i64,
    /// The end of the local partition.
    pub high_watermark: i64,
    /// The records between the two.
    pub lag_records: u64,
    /// The records that the centre has acknowledged.
    pub mirrored_records: u64,
    /// The records that were deleted before they were mirrored.
    pub missing_records: u64,
    /// Why the lane does not advance.
    pub fault: Option<String>,
    /// Present if the fault is a missing right.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denial: Option<Denial>,
    /// What the centre has lost.
    pub centre_lost: Option<CentreLoss>,
    /// The replay in progress.
    pub replay: Option<ReplayProgress>,
    /// Only in a cluster: the node that forwards it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<i32>,
}

/// A connection that has reached the centre, and has then failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkRefusal {
    /// `tls`, `login` or `missing_login`.
    pub step: String,
    /// The mirror's `sasl.username`.
    pub user: Option<String>,
}

/// Rights that the mirror's user lacks at the centre.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Denial {
    /// The mirror's `sasl.username`.
    pub user: Option<String>,
    /// Their names, as `sluice acl create --allow` takes them.
    pub rights: String,
    /// What Kafka before 2.8 also needs on the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_rights: Option<String>,
    /// The topic at the centre.
    pub topic: String,
}

/// Local offsets whose records the centre has lost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CentreLoss {
    /// The first of the offsets.
    pub first_offset: i64,
    /// Their exclusive end.
    pub end_offset: i64,
    /// The command that sends them again.
    pub command: String,
}

/// How far a replay is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReplayProgress {
    /// The first offset that is sent again.
    pub first_offset: i64,
    /// The first offset that the centre has not acknowledged again.
    pub next_offset: i64,
    /// The exclusive end of the replay.
    pub end_offset: i64,
}

/// A transaction that holds later records back.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// The local topic.
    pub topic: String,
    /// The local partition.
    pub partition: i32,
    /// The id of its producer.
    pub producer_id: i64,
    /// The offset of its first record.
    pub first_offset: i64,
    /// How long it has been open.
    pub age_seconds: u64,
}

/// A private topic that a mirror does not forward.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeftOut {
    /// The name of the topic.
    pub topic: String,
    /// What kind of private topic it is.
    pub reason: String,
}

/// What a mirror brings from the centre.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Downlink {
    /// The worst state of any shard's link.
    pub link: Option<String>,
    /// Why the link does not work.
    pub link_fault: Option<String>,
    /// Present if the centre was reached, and the connection has failed after that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_refusal: Option<LinkRefusal>,
    /// The centre's records that the site does not have yet.
    pub lag_records: u64,
    /// The records that wait for an open transaction at the centre. The lag does not count them.
    pub held_back_records: Option<u64>,
    /// The time of the last successful fetch, since 1970.
    pub last_success_time_seconds: i64,
    /// The records that were stored.
    pub records: u64,
    /// The records that were skipped because they came from this site.
    pub loops: u64,
    /// The records of aborted transactions, which were skipped.
    pub aborted_records: u64,
    /// The fetches that were repeated.
    pub retries: u64,
    /// The records that the centre deleted before they were fetched.
    pub missing_records: u64,
    /// The ranges of such records.
    pub gaps: u64,
    /// The records that the site has rejected.
    pub dead_letters: u64,
    /// The times that a topic was deleted and created again at the centre.
    pub recreations: u64,
    /// The partitions that it reads.
    pub lanes: Vec<DownlinkLane>,
}

/// One partition that a downlink reads. The counters are as in [`Downlink`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DownlinkLane {
    /// The topic at the centre.
    pub topic: String,
    /// The partition, on both sides.
    pub partition: i32,
    /// The topic at the site.
    pub local_topic: String,
    /// The centre's offset that is fetched next.
    pub next_offset: Option<i64>,
    /// The end of the partition at the centre.
    pub centre_end: Option<i64>,
    /// The records between the two.
    pub lag_records: u64,
    /// The records that were stored.
    pub records: u64,
    /// The records that the centre deleted before they were fetched.
    pub missing_records: u64,
    /// The ranges of such records.
    pub gaps: u64,
    /// The records that the site has rejected.
    pub dead_letters: u64,
    /// The times that the topic was created again.
    pub recreations: u64,
    /// Why the lane does not advance.
    pub fault: Option<String>,
    /// Present if the fault is a missing right.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denial: Option<Denial>,
}

impl ReplayProgress {
    /// The offsets that the centre has acknowledged again.
    pub fn sent(&self) -> u64 {
        u64::try_from(
            self.next_offset
                .min(self.end_offset)
                .saturating_sub(self.first_offset),
        )
        .unwrap_or(0)
    }

    /// The offsets that are still to be sent.
    pub fn remaining(&self) -> u64 {
        u64::try_from(self.end_offset.saturating_sub(self.next_offset)).unwrap_or(0)
    }
}
