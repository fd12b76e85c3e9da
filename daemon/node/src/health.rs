//! What is wrong with a shard, for `/readyz`, `/metrics` and the health checks.
//!
//! What it is not    a cure: a full disk is tried again by the log engine, a failed one ends the
//!                   process (`shard::failure`), a damaged log halts and is counted here.

use std::ops::Range;
use std::rc::Rc;

use daemon_node_base::limits::{
    RECENT_LOSS_AGE_MAX, RECENT_LOSSES_MAX, REPORTED_RANGES_MAX, UNHANDLED_LOSS_AGE_MAX,
};
use daemon_runtime::metrics::{Collector, Family, Kind};
use daemon_runtime::task;
use health::ShardFacts;
use health::cluster::Cluster;
use health::damage::Damage;
use health::flows::Flow;
use health::node::{Repair, Storage};
use kafka_lite::order::{CollectByInsert, StableSort};
use storage_segments::disk::Shortage;

use crate::peers::{self, status::ClusterReport};
use crate::repair::RepairReport;
use crate::shard::Shard;

/// Wakes the control thread when the field of a flow first occurs, is lost or returns.
pub static FIELDS_CHANGED: tokio::sync::Notify = tokio::sync::Notify::const_new();

/// A sentence for the operator if the shard cannot take records now.
pub fn trouble(shard: &Shard) -> Option<String> {
    if let Some(reason) = shard.process().failure.reason() {
        return Some(reason.to_owned());
    }
    let Some(shortage) = shard.state().engine().stats().shortage else {
        return peers::status::trouble(shard);
    };
    let id = shard.id();
    let what = match shortage {
        Shortage::Device | Shortage::AboveReserve => "the disk is full",
        Shortage::ByteBudget => "storage.bytes.max reached",
        Shortage::FileSize => "file size limit reached (ulimit -f)",
        Shortage::OpenFiles => "open file limit reached (ulimit -n)",
    };
    Some(format!(
        "shard {id}: {what}, appends are refused until space is available"
    ))
}

/// What this shard and its services contribute to the health checks.
#[inline(never)]
pub fn facts(shard: Rc<Shard>) -> impl Future<Output = ShardFacts> {
    task::boxed(async move {
        let readers = crate::readers::of_shard(&shard).await;
        let mut facts = node_facts(&shard, readers);
        for service in shard.services() {
            shard.yield_if_due().await;
            service.report_health(&shard, &mut facts);
        }
        facts
    })
}

/// The flows of this shard's services.
#[inline(never)]
pub fn flows(shard: Rc<Shard>) -> impl Future<Output = Vec<Flow>> {
    task::boxed(async move {
        let mut flows = Vec::new();
        for service in shard.services() {
            shard.yield_if_due().await;
            service.report_flows(&shard, &mut flows);
        }
        flows
    })
}

fn order_refusal(shard: &Shard) -> Option<String> {
    let refusal = fleet::refusal::RefusedOrder::stored(&shard.catalog())?;
    (shard.config().takes_orders() && !refusal.is_superseded).then_some(refusal.reason)
}

fn node_facts(shard: &Shard, readers: storage_policy::readers::Report) -> ShardFacts {
    let report = (shard.is_clustered() && shard.id() == 0).then(|| peers::status::report(shard));
    let mut facts = ShardFacts {
        refusal: trouble(shard),
        storage: storage_facts(shard),
        damage: damage_facts(shard),
        is_memory_tight: shard.budgets().requests.is_tight(),
        is_time_confirmed: shard.clock_status().is_confirmed,
        clock_problem: shard.clock_problem(),
        ahead_of_centre_ms: shard.clock_status().disagreement_ms(),
        is_clock_corrected: shard.clock_status().shift_ms != 0,
        marked: crate::clock::marked(shard),
        kafka_connections: shard.metrics().open_connections(),
        repair: report.as_ref().map(|one| repair_facts(shard, &one.repair)),
        cluster: report.map(|report| cluster_facts(shard, report)),
        readers,
        ..ShardFacts::default()
    };
    facts.routes = crate::site::routes::problems(shard);
    facts.moves = crate::site::routes::moves(shard);
    let readers = facts.readers.readers.iter();
    facts.forwarding.waits = readers
        .map(|one| (one.reader.clone(), one.lag.waited_seconds))
        .collect();
    if shard.id() == 0 {
        facts.order_refusal = order_refusal(shard);
        facts.pool = Some(crate::memory::facts(shard));
        facts.losses = crate::losses::report(shard).losses;
        facts.missing_listeners = crate::shared_settings::missing_listeners(shard);
    }
    facts
}

fn storage_facts(shard: &Shard) -> Storage {
    let (engine, mut saved_bytes) = (shard.state().engine(), 0);
    engine.visit_packed(|segment| {
        saved_bytes += u64::from(segment.size_bytes).saturating_sub(segment.stored_bytes());
    });
    let (unavailable_partitions, skipped_batches) = shard.state_logs.fault_counts();
    let stats = engine.stats();
    Storage {
        logs: stats.logs as u64,
        segment_bytes: stats.segment_bytes,
        journal_bytes: stats.append_buffer_bytes as u64,
        saved_bytes,
        halted_partitions: shard.state().partitions().stopped_count() as u64,
        unavailable_partitions,
        skipped_batches,
        is_journal_incomplete: engine.lost_commits().is_some(),
    }
}

fn damage_facts(shard: &Shard) -> Damage {
    let mut losses = shard.state().engine().losses();
    losses.stable_sort_by_key(|one| one.age);
    let recent = losses.iter().filter(|one| one.age < RECENT_LOSS_AGE_MAX);
    let recent = recent.take(RECENT_LOSSES_MAX).map(|one| {
        let offsets = describe_ranges(&one.ranges);
        format!("{}/{} at offset {offsets}", one.topic, one.partition)
    });
    let lost_offsets = (losses.iter()).fold(0, |sum, one| one.count.saturating_add(sum));
    Damage {
        // Skipped offsets are a loss even if their records are estimated as none.
        lost_offsets: lost_offsets.max((!losses.is_empty()).into()),
        partitions: losses.len() as u64,
        recent: recent.collect(),
        repairs: shard.state().engine().repair_count(),
    }
}

fn repair_facts(shard: &Shard, report: &RepairReport) -> Repair {
    let kept = report.rebuilds.iter().filter(|one| one.has_logs);
    Repair {
        is_disk_failing: report.disk_failing,
        corrupt: report.corrupt as u64,
        suspect: report.suspect as u64,
        awaited_nodes: crate::suspects::awaited_down_nodes(shard),
        kept_directories: kept.map(|one| one.directory.clone()).collect(),
        repaired: vec![
            (report.repaired_logs, "log"),
            (report.repaired_indexes, "index file"),
            (report.repaired_journals, "journal"),
            (report.rebuilds.len() as u64, "data directory rebuild"),
        ],
    }
}

fn cluster_facts(shard: &Shard, report: ClusterReport) -> Cluster {
    let clock = shard.clock_status();
    let (node_id, members, health) = (report.node_id, report.members.iter(), report.health);
    Cluster {
        node_id,
        is_standby: (members.clone()).any(|one| one.node_id == node_id && one.role == "standby"),
        hosts: members
            .map(|one| (one.node_id, one.host.clone()))
            .collect_by_insert(),
        unreachable_addresses: (report.members.iter().filter(|member| !member.up))
            .filter_map(|member| member.rpc.clone())
            .collect(),
        has_quorum: health.has_quorum,
        partitions: health.partitions as u64,
        leaderless: health.leaderless as u64,
        problems: health.problems,
        seeds_missing: health.seeds_missing,
        is_time_agreed: health.time_agreed,
        is_timed_by_centre: clock.is_in_doubt
            && clock.is_confirmed
            && clock.ahead_of_centre_ms.is_some(),
        clocks_skewed: health.clocks_skewed,
    }
}

/// Whether the disk takes this many bytes without using its reserve.
pub fn has_space(shard: &Shard, bytes: u64) -> bool {
    let engine = shard.state().engine();
    engine.full_since().is_none() && engine.disk_budget().device_bytes() >= bytes
}

/// The journal commits completed since the start, and whether more are due.
pub fn journal_progress(shard: &Shard) -> (u64, bool) {
    let engine = shard.state().engine();
    (engine.stats().journal.commits, engine.has_due_commits())
}

/// Whether any shard has lost records in this recovery, or shortly before it.
#[inline(never)]
pub fn has_recent_losses(shard: &Rc<Shard>) -> impl Future<Output = bool> {
    task::boxed(async move {
        for target in 0..shard.shard_count() {
            let has_losses = shard.call_async(target, |there| async move {
                there.state().wait_until_open().await;
                let losses = there.state().engine().losses();
                losses.iter().any(|one| one.age < UNHANDLED_LOSS_AGE_MAX)
            });
            if has_losses.await {
                return true;
            }
        }
        false
    })
}

/// Shows the shard's troubles in `/metrics`; called once, when the engine is open.
pub fn register(shard: &Rc<Shard>) {
    let weak = Rc::downgrade(shard);
    shard.register_collector(move |collector: &mut Collector| {
        let Some(shard) = weak.upgrade() else { return };
        let state = shard.state();
        let engine = state.engine();
        let stopped = u64::try_from(state.partitions().stopped_count()).unwrap_or(u64::MAX);
        collector.number(&DISK_FULL, &[], u64::from(engine.stats().disk_full));
        let is_failed = engine.journal_failure().is_some();
        collector.number(&JOURNAL_FAILED, &[], u64::from(is_failed));
        collector.number(&STOPPED, &[], stopped);
        let is_incomplete = engine.lost_commits().is_some();
        collector.number(&JOURNAL_INCOMPLETE, &[], u64::from(is_incomplete));
        shard.state_logs.collect(collector);
    });
}

static DISK_FULL: Family = Family {
    name: "sluice_disk_full",
    help: "1 while the disk is full and appends are refused.",
    kind: Kind::Gauge,
};
static JOURNAL_FAILED: Family = Family {
    name: "sluice_journal_failed",
    help: "1 after a disk failure stopped the journal; the broker exits shortly after.",
    kind: Kind::Gauge,
};
static JOURNAL_INCOMPLETE: Family = Family {
    name: "sluice_journal_incomplete",
    help: "1 if this start found that the journal had lost commits, with acknowledged records.",
    kind: Kind::Gauge,
};
static STOPPED: Family = Family {
    name: "sluice_partitions_stopped",
    help: "Partitions that accept no records because of corruption or a disk failure.",
    kind: Kind::Gauge,
};

/// The highest ranges, such as `...,60,100-120`.
fn describe_ranges(ranges: &[Range<i64>]) -> String {
    let skipped = ranges.len().saturating_sub(REPORTED_RANGES_MAX);
    let named = ranges
        .iter()
        .skip(skipped)
        .map(|range| match range.end - 1 {
            last if last == range.start => last.to_string(),
            last => format!("{}-{last}", range.start),
        });
    let earlier = (skipped > 0).then(|| "...".to_owned());
    earlier
        .into_iter()
        .chain(named)
        .collect::<Vec<_>>()
        .join(",")
}
