//! What the tier reports: its status, its problems and its metrics.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_outbound::bucket::Traffic;
use daemon_runtime::metrics::{Collector, Family, Kind};
use health::tier::{PartitionError, Problems};
use kafka_lite::order::StableSort;
use serde::Serialize;
use storage_segments::disk::Clock;
use tier::TierError;

use crate::site::{self, ClaimState};
use crate::{Late, Led, TierService};

/// The tier of one node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TierStatus {
    /// Whether the node has `[tier]`.
    pub is_configured: bool,
    /// What the site's keys begin with.
    pub site: Option<String>,
    /// The name that the configuration gives the site.
    pub configured_site: Option<String>,
    /// Of the confirmed claim.
    pub generation: Option<u32>,
    /// Why the site is not this broker's.
    pub fenced: Option<String>,
    /// Why the bucket cannot be used.
    pub error: Option<String>,
    /// On the controller, when the bucket last had its current state, ms since 1970.
    pub state_saved_at_ms: Option<i64>,
    /// Why the controller's last attempt to save it failed.
    pub state_error: Option<String>,
    /// On the controller, why old states or the objects of deleted topics remain.
    pub deletion_error: Option<String>,
    /// The most overdue upload.
    pub late: Option<Late>,
    /// The tiered partitions that the node leads.
    pub partitions: Vec<PartitionStatus>,
}

/// One tiered partition, on its leader.
#[derive(Clone, Debug, Serialize)]
pub struct PartitionStatus {
    /// Its topic.
    pub topic: String,
    /// Its number.
    pub partition: i32,
    /// First offset in either tier.
    pub log_start: i64,
    /// First offset on the disk.
    pub local_start: i64,
    /// Records below it are in the bucket, or deleted.
    pub uploaded_end: i64,
    /// End of the committed records.
    pub high_watermark: i64,
    /// Uncompressed bytes in the bucket; 0 until the leader has reached it.
    pub remote_bytes: u64,
    /// Local bytes that wait for their upload.
    pub pending_bytes: u64,
    /// The part of them that the bucket has lost.
    pub repair_bytes: u64,
    /// Whether the last flush is complete.
    pub is_flushed: bool,
    /// Why uploaded records cannot be read back, which keeps them on the disk.
    pub verification_error: Option<String>,
    /// Why expired objects stay in the bucket.
    pub deletion_error: Option<String>,
    /// Why its uploads fail.
    pub error: Option<String>,
    /// Why a recent download has failed.
    pub download_error: Option<String>,
    /// Which records cannot be read, and why.
    pub unreadable: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    traffic: Cell<Traffic>,
    pub(crate) failures: Cell<u64>,
}

impl Counters {
    pub(crate) fn requests(&self) -> u64 {
        self.traffic.get().requests
    }

    pub(crate) fn add_traffic(&self, more: Traffic) {
        self.traffic.update(|traffic| Traffic {
            sent: traffic.sent + more.sent,
            received: traffic.received + more.received,
            requests: traffic.requests + more.requests,
        });
    }
}

impl TierStatus {
    /// The facts for the health checks.
    pub fn problems(&self) -> Problems {
        let first = |field: fn(&PartitionStatus) -> Option<&String>| {
            self.partitions.iter().find_map(|status| {
                field(status).map(|error| PartitionError {
                    topic: status.topic.clone(),
                    partition: status.partition,
                    error: error.clone(),
                })
            })
        };
        Problems {
            fenced: self.fenced.clone(),
            bucket_error: self.error.clone(),
            state_error: self.state_error.clone(),
            purge_error: self.deletion_error.clone(),
            late: self.late.clone().map(|late| (late.partition, late.seconds)),
            upload_error: first(|status| status.error.as_ref()),
            download_error: first(|status| status.download_error.as_ref()),
            verification_error: first(|status| status.verification_error.as_ref()),
            deletion_error: first(|status| status.deletion_error.as_ref()),
            unreadable: first(|status| status.unreadable.as_ref()),
        }
    }
}

/// The status of all shards of this node.
pub async fn status(shard: &Rc<Shard>) -> TierStatus {
    let mut status = TierStatus {
        is_configured: shard.config().tier.is_configured(),
        ..TierStatus::default()
    };
    if let Ok((ownership, site)) = site::stored(shard) {
        status.site = Some(site.root().to_owned());
        status.configured_site = Some(shard.config().tier.site_name());
        status.generation = ownership.confirmed.map(|claim| claim.generation);
    } else if !shard.catalog().has_used_tiers() {
        return status;
    }
    let shards = 0..shard.shard_count();
    let parts: Vec<_> = shards
        .map(|id| shard.call(id, |there| of_shard(there)))
        .collect();
    for part in parts {
        let mut part = part.await;
        status.fenced = status.fenced.or(part.fenced);
        status.error = status.error.or(part.error);
        status.state_saved_at_ms = status.state_saved_at_ms.or(part.state_saved_at_ms);
        status.state_error = status.state_error.or(part.state_error);
        status.deletion_error = status.deletion_error.or(part.deletion_error);
        status.late = status.late.max(part.late);
        status.partitions.append(&mut part.partitions);
    }
    (status.partitions)
        .stable_sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    status
}

fn of_shard(shard: &Shard) -> TierStatus {
    let service = shard.service::<TierService>();
    let bucket = crate::bucket_state::get();
    let (mut fenced, mut error) = (bucket.fenced().cloned(), bucket.error.clone());
    drop(bucket);
    match service.claim.borrow().clone() {
        ClaimState::Failed(cause @ TierError::Fenced(_)) => fenced = Some(cause),
        ClaimState::Failed(cause) => error = Some(cause),
        ClaimState::Pending | ClaimState::Claimed | ClaimState::NotResponsible => {}
    }
    let partitions: Vec<_> = service
        .led
        .borrow()
        .values()
        .map(|led| of_partition(led, shard.clock().now()))
        .collect();
    if !shard.config().tier.is_configured() {
        error = site::stored(shard).err().filter(|_| !partitions.is_empty());
    }
    let (backup, purge_error) = (service.backup.borrow(), service.site.purge_error.borrow());
    TierStatus {
        deletion_error: purge_error
            .as_ref()
            .or(backup.deletion_error.as_ref())
            .map(ToString::to_string),
        late: service.late.borrow().clone(),
        state_saved_at_ms: backup.saved_at_ms,
        state_error: backup.error.as_ref().map(ToString::to_string),
        fenced: fenced.as_ref().map(ToString::to_string),
        error: error.as_ref().map(ToString::to_string),
        partitions,
        ..TierStatus::default()
    }
}

pub(crate) fn of_partition(led: &Led, now: Duration) -> PartitionStatus {
    let download_error = led
        .download_error
        .borrow()
        .clone()
        .filter(|(until, _)| now < *until);
    let (partition, log_start) = (&led.partition, led.partition.first_offset());
    let committed = partition.tier_state().map_or(0, |state| state.end_offset());
    let uploaded_end = led.uploaded_end.get().max(committed).max(log_start);
    let unreadable = led
        .unreadable
        .borrow()
        .clone()
        .filter(|(offset, _)| *offset >= log_start);
    let objects = led.objects.borrow();
    let absent = objects
        .absent_end
        .filter(|end| *end > log_start)
        .map(|end| {
            let (topic, index) = (partition.topic(), partition.index());
            format!(
                "the bucket lacks all below offset {end}, which \
             `sluice topic trim {topic} --partition {index} --offset {end}` gives up"
            )
        });
    PartitionStatus {
        topic: partition.topic().to_string(),
        partition: partition.index(),
        log_start,
        local_start: partition.local_start_offset(),
        uploaded_end,
        high_watermark: partition.high_watermark(),
        remote_bytes: led.remote_bytes.get(),
        pending_bytes: partition.local_bytes_from(uploaded_end) + objects.repair_bytes,
        repair_bytes: objects.repair_bytes,
        is_flushed: objects.is_flushed && !led.wants_flush.get(),
        verification_error: objects.verification_error.as_ref().map(ToString::to_string),
        deletion_error: objects.deletion_error.as_ref().map(ToString::to_string),
        error: led.error.borrow().as_ref().map(ToString::to_string),
        download_error: download_error.map(|(_, error)| error.to_string()),
        unreadable: absent
            .or_else(|| unreadable.map(|(offset, error)| format!("at offset {offset}, {error}"))),
    }
}

/// Exports the metrics of a shard, once tiers are configured or used.
pub(crate) fn register(shard: &Rc<Shard>) {
    let weak = Rc::downgrade(shard);
    shard.register_collector(move |collector| {
        let is_used = |shard: &Rc<Shard>| {
            shard.config().tier.is_configured() || shard.catalog().has_used_tiers()
        };
        if let Some(shard) = weak.upgrade().filter(is_used) {
            collect(&shard, collector);
        }
    });
}

fn collect(shard: &Shard, collector: &mut Collector) {
    let (service, status) = (shard.service::<TierService>(), of_shard(shard));
    let (counters, traffic) = (&service.counters, service.counters.traffic.get());
    let sum = |field: fn(&PartitionStatus) -> u64| status.partitions.iter().map(field).sum();
    let warnings = health::tier::examine(&status.problems());
    for (family, value) in [
        (&REQUESTS, traffic.requests),
        (&FAILURES, counters.failures.get()),
        (&SENT, traffic.sent),
        (&RECEIVED, traffic.received),
        (
            &LOST,
            daemon_node::losses::shard_count(
                shard,
                storage_policy::losses::RecipientKind::Upload,
                "",
            ),
        ),
        (&REMOTE, sum(|one| one.remote_bytes)),
        (&PENDING, sum(|one| one.pending_bytes)),
        (&CACHE, service.cache.borrow().used_bytes() as u64),
        (&LATE, status.late.as_ref().map_or(0, |late| late.seconds)),
        (&FENCED, status.fenced.is_some().into()),
        (&WARNINGS, warnings.len() as u64),
    ] {
        collector.number(family, &[], value);
    }
}

static REQUESTS: Family = Family {
    name: "sluice_tier_requests_total",
    help: "Requests to the bucket, with retries.",
    kind: Kind::Counter,
};
static FAILURES: Family = Family {
    name: "sluice_tier_request_failures_total",
    help: "Requests to the bucket that failed after their retries.",
    kind: Kind::Counter,
};
static SENT: Family = Family {
    name: "sluice_tier_sent_bytes_total",
    help: "Bytes sent to the bucket.",
    kind: Kind::Counter,
};
static RECEIVED: Family = Family {
    name: "sluice_tier_received_bytes_total",
    help: "Bytes received from the bucket.",
    kind: Kind::Counter,
};
static LOST: Family = Family {
    name: "sluice_tier_lost_records_total",
    help: "Offsets of tiered topics that are in neither tier; counted when uploads resume.",
    kind: Kind::Counter,
};
static REMOTE: Family = Family {
    name: "sluice_tier_remote_bytes",
    help: "Uncompressed bytes in the bucket, of the partitions that this node leads.",
    kind: Kind::Gauge,
};
static PENDING: Family = Family {
    name: "sluice_tier_pending_bytes",
    help: "Local bytes of those partitions that wait for their upload.",
    kind: Kind::Gauge,
};
static CACHE: Family = Family {
    name: "sluice_tier_cache_bytes",
    help: "Memory that holds downloaded blocks.",
    kind: Kind::Gauge,
};
static LATE: Family = Family {
    name: "sluice_tier_upload_late_seconds",
    help: "By how much the most overdue upload is late.",
    kind: Kind::Gauge,
};
static FENCED: Family = Family {
    name: "sluice_tier_fenced",
    help: "1 while another broker has claimed this site in the bucket.",
    kind: Kind::Gauge,
};
static WARNINGS: Family = Family {
    name: "sluice_tier_warnings",
    help: "Warnings about tiered storage that `sluice status` shows.",
    kind: Kind::Gauge,
};
