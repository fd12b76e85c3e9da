//! Samples the metrics of this node into the history that the overview plots.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use daemon_node::shard::control::NoAnswer;
use daemon_runtime::lock::lock;
use daemon_runtime::metrics::{Sample, Value};
use health::incidents::Reading;
use health::watch::Watch;
use health::wear::{Life, Writes};
use health::writers::Writers;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use web::history::{Counters, Gauges, History, Link};
use web::limits::{IDLE_SAMPLE_INTERVAL, SAMPLE_INTERVAL};

use crate::{Admin, process_info};

static HISTORY: LazyLock<Mutex<History>> = LazyLock::new(Mutex::default);
static WATCH: LazyLock<Mutex<Watch>> =
    LazyLock::new(|| Mutex::new(Watch::new(daemon_node_base::limit_events::describe)));
static VISITED: Notify = Notify::const_new();

/// Shards read it too, for other nodes.
pub(super) fn history() -> MutexGuard<'static, History> {
    HISTORY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The past for the health checks, up to these samples.
pub(super) fn watch(admin: &Admin, samples: &[Sample]) -> Watch {
    let mut watch = lock(&WATCH);
    if total(samples, "sluice_shards_silent") == 0 {
        (watch.incidents).handle_sample(uptime(admin), readings(samples).into_iter());
    }
    watch.clone()
}

/// `None` unless the data directory is on flash.
pub(crate) fn flash_life(admin: &Admin) -> Option<Life> {
    let card = crate::flash::card(&admin.process)?;
    Some(lock(&WATCH).wear.life(&card))
}

/// The clock of the health checks.
pub(crate) fn uptime(admin: &Admin) -> Duration {
    process_info::uptime() * admin.process.config.timeout_divisor()
}

pub(super) fn readings(samples: &[Sample]) -> Vec<Reading<'_>> {
    let numbers = samples.iter().filter_map(|sample| match sample.value {
        Value::Number(value) => Some(Reading {
            metric: sample.family.name,
            labels: &sample.labels,
            value,
        }),
        Value::Histogram(_) => None,
    });
    numbers.collect()
}

/// Somebody watches, so samples are taken at the full rate.
pub(super) fn handle_visit() {
    VISITED.notify_one();
}

/// Takes the samples, for ever.
pub(super) async fn sample(admin: Arc<Admin>) {
    let (started, divisor) = (Instant::now(), admin.process.config.timeout_divisor());
    loop {
        if let Ok(disk_bytes) = log_bytes(&admin).await {
            let samples = admin.samples().await;
            // The counters of a silent shard are missing from the totals.
            if total(&samples, "sluice_shards_silent") == 0 {
                record(started, &samples, disk_bytes);
                lock(&WATCH).handle_sample(uptime(&admin), &readings(&samples), disk_bytes);
                // The sample is how a flow learns when it last passed a record.
                Box::pin(crate::flows::of_node(&admin)).await;
                if let Some(flash) = &admin.process.flash {
                    let device_bytes = flash.written_bytes().unwrap_or(0);
                    let totals = writes(uptime(&admin), &samples, device_bytes);
                    let writers = take_writers(&admin).await;
                    lock(&WATCH).wear.handle_sample(totals, &writers);
                }
            }
        }
        sleep(SAMPLE_INTERVAL / divisor).await;
        if history().is_idle() {
            let rest = IDLE_SAMPLE_INTERVAL.saturating_sub(SAMPLE_INTERVAL) / divisor;
            let _unvisited: Result<(), _> = timeout(rest, VISITED.notified()).await;
        }
    }
}

/// Unlike the size of the segments, this includes the records that are only in the journal.
async fn log_bytes(admin: &Admin) -> Result<u64, NoAnswer> {
    let mut bytes = 0;
    for id in admin.control.shards() {
        let of_shard = admin.control.ask(id, |shard| {
            let partitions = shard.state().partitions().all();
            partitions.iter().map(|one| one.stored_bytes()).sum::<u64>()
        });
        bytes += of_shard.await?;
    }
    Ok(bytes)
}

/// Who has written since the last call.
async fn take_writers(admin: &Admin) -> Writers {
    let mut writers = Writers::default();
    for id in admin.control.shards() {
        let of_shard = admin
            .control
            .ask(id, |_| daemon_node::cadence::take_writers());
        writers.merge(&of_shard.await.unwrap_or_default());
    }
    writers
}

fn writes(time: Duration, samples: &[Sample], device_bytes: u64) -> Writes {
    Writes {
        time,
        device_bytes,
        written_bytes: total(samples, "sluice_disk_written_bytes_total"),
        programmed_bytes: total(samples, "sluice_disk_programmed_bytes_total"),
        commits: total(samples, "sluice_storage_journal_commits_total"),
        prompt_commits: total(samples, "sluice_storage_journal_prompt_commits_total"),
    }
}

fn record(started: Instant, samples: &[Sample], disk_bytes: u64) {
    let total = |name: &str| total(samples, name);
    let totals = Counters {
        records: total("sluice_produced_records_total"),
        record_bytes: total("sluice_produced_bytes_total"),
        written_bytes: total("sluice_disk_written_bytes_total"),
        lost_records: total("sluice_mirror_missing_records_total"),
        flushes: total("sluice_storage_journal_commits_total"),
        flush_microseconds: total("sluice_storage_journal_commit_microseconds_total"),
    };
    let links = samples
        .iter()
        .filter(|one| one.family.name == "sluice_mirror_link_state");
    let states = links
        .flat_map(|one| &one.labels)
        .filter(|(label, _)| *label == "state");
    let gauges = Gauges {
        lag_records: total("sluice_mirror_lag_records"),
        link: states
            .map(|(_, state)| Link::of(state))
            .max()
            .unwrap_or_default(),
        memory_bytes: total("sluice_resident_memory_bytes"),
        disk_bytes,
    };
    history().handle_sample(started.elapsed(), totals, gauges);
}

/// The sum of a counter or gauge over its labels and shards.
fn total(samples: &[Sample], name: &str) -> u64 {
    let named = samples.iter().filter(|one| one.family.name == name);
    let number = |sample: &Sample| match sample.value {
        Value::Number(number) => number,
        Value::Histogram(_) => 0,
    };
    named.map(number).sum()
}
