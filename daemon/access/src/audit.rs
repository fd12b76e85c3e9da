//! Takes the audit events of all threads and stores them in the audit topic, from shard 0.
//!
//! Invariants        1. there is an audit trail only if the node takes orders, or if some listener
//!                      authenticates, here or on a node that relays clients to this one.
//!                   2. a record leaves memory when it is committed. A batch whose outcome is
//!                      unknown is sent again, so a record may be stored twice.

use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use daemon_node::shard::Shard;
use daemon_node::{controller, peers};
use daemon_node_base::append::Author;
use daemon_runtime::task;
use kafka_lite::catalog::AUDIT_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use security::audit::{AuditLog, Event, Kind};
use storage_segments::disk::Clock;
use tracing::warn;

use super::limits::{
    AUDIT_APPEND, AUDIT_BATCH_BYTES_MAX, AUDIT_BATCH_PAUSE, AUDIT_STOP_TIMEOUT, RETRY_PAUSE,
};
use super::{AccessService, lock};

static LOG: Mutex<Option<AuditLog>> = Mutex::new(None);

/// The writer has been woken and has not looked yet, so a flood sends it no further messages.
static IS_SIGNALLED: AtomicBool = AtomicBool::new(false);

/// Another node has relayed a client of an authenticating listener.
static HAS_RELAYED_LOGINS: AtomicBool = AtomicBool::new(false);

/// Starts the audit trail on a node whose own listeners need none.
pub fn enable() {
    HAS_RELAYED_LOGINS.store(true, Ordering::Relaxed);
}

/// Records an event.
pub(super) fn record(shard: &Rc<Shard>, event: &Event<'_>) {
    let (now, time_ms) = (shard.clock().now(), shard.wall_clock_ms());
    update(shard, |log| log.handle_event(now, time_ms, event));
}

/// Counts events that are not described one by one.
pub fn record_omitted(shard: &Rc<Shard>, kind: Kind, count: usize) {
    if count > 0 {
        update(shard, |log| {
            log.handle_omitted(kind, u64::try_from(count).unwrap_or(u64::MAX))
        });
    }
}

fn update(shard: &Rc<Shard>, change: impl FnOnce(&mut AuditLog)) {
    if !shard.config().has_audit_trail() && !HAS_RELAYED_LOGINS.load(Ordering::Relaxed) {
        return;
    }
    with_log(shard, change);
    if !IS_SIGNALLED.swap(true, Ordering::AcqRel) {
        shard.send(0, |zero| {
            zero.service::<AccessService>().audit_pending.notify()
        });
    }
}

fn with_log<T>(shard: &Shard, step: impl FnOnce(&mut AuditLog) -> T) -> T {
    step(lock(&LOG).get_or_insert_with(|| AuditLog::new(shard.node_id())))
}

/// Stores records for as long as the shard runs.
pub(super) async fn write_records(shard: Rc<Shard>) {
    loop {
        IS_SIGNALLED.store(false, Ordering::Release);
        let (now, time_ms) = (shard.clock().now(), shard.wall_clock_ms());
        let (batch, due) = with_log(&shard, |log| {
            log.handle_timeout(now, time_ms);
            (next_batch(log, time_ms), log.poll_timeout())
        });
        let Some((count, batch)) = batch else {
            let left = due.map(|due| due.saturating_sub(now));
            shard
                .service::<AccessService>()
                .audit_pending
                .wait_at_most(left)
                .await;
            continue;
        };
        match store(&shard, batch).await {
            Ok(()) => with_log(&shard, |log| log.handle_stored(count)),
            Err(code) => {
                AUDIT_APPEND.reached(code.name());
                task::sleep(RETRY_PAUSE).await;
            }
        }
        if !shard.is_stopping() {
            task::sleep(AUDIT_BATCH_PAUSE).await;
        }
    }
}

/// The oldest records as a batch, and their number.
fn next_batch(log: &AuditLog, time_ms: i64) -> Option<(usize, Vec<u8>)> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let mut count = 0;
    for record in log.records() {
        if builder.uncompressed_bytes() >= AUDIT_BATCH_BYTES_MAX {
            break;
        }
        builder
            .append(time_ms, None, Some(record.as_bytes()), &[])
            .ok()?;
        count += 1;
    }
    (count > 0).then(|| Some((count, builder.finish().ok()?)))?
}

async fn store(shard: &Rc<Shard>, batch: Vec<u8>) -> Result<(), ErrorCode> {
    controller::ensure_internal_topic(shard, AUDIT_TOPIC).await?;
    let topic = shard.catalog().topic(AUDIT_TOPIC).cloned();
    let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let appended = peers::append_to_leader(
        shard,
        &topic,
        0,
        Author::Broker,
        batch,
        storage_journal::flush::Urgency::Prompt,
    )
    .await;
    appended.map(drop).map_err(|fault| fault.error)
}

/// At the stop: waits until the last records are stored. Every shard does, because the topic's
/// partition has to stay open until then.
pub async fn flush(shard: &Rc<Shard>) {
    update(shard, |log| log.report_omitted(shard.wall_clock_ms()));
    let deadline = Instant::now() + AUDIT_STOP_TIMEOUT;
    while let waiting @ 1.. = with_log(shard, |log| log.records().count()) {
        if Instant::now() >= deadline {
            return warn!(records = waiting, "failed to store the last audit records");
        }
        task::sleep(Duration::from_millis(5)).await;
    }
}
