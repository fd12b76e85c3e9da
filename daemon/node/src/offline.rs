//! Uses of the log engine while no shard runs.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use cluster::controller::encode_change;
use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::io::disk::FileDisk;
use daemon_runtime::task;
use kafka_lite::catalog::{METADATA_TOPIC, is_internal};
use storage::{AppendError, Engine, Entry, LogEvents};
use storage_journal::options::{LogConfig, Options};
use storage_journal::side_table::SideKind;
use storage_policy::losses::{Cause, Certainty, Loss, LostFrom, Recipient};
use storage_segments::disk::DiskError;
use tier::restore::{Restored, RestoredLog};

use crate::partition::Log;
use crate::route::CONTROLLER_KEY;

type Failure = Box<dyn std::error::Error>;

/// Commands in one batch of the controller's log, which a start reads as a whole.
const COMMANDS_PER_BATCH: usize = 100;

/// See [`storage::extract_journals`].
///
/// # Errors
/// As there.
#[inline(never)]
pub fn extract_journals(disk: &FileDisk) -> impl Future<Output = Result<(), DiskError>> {
    task::boxed(async move { storage::extract_journals(disk).await })
}

/// The engine's result tells all that matters here.
struct NoEvents;

impl LogEvents for NoEvents {
    fn handle_persisted(&self, _slot: u32, _last_index: u64, _term: u32) {}
    fn handle_hard_state_persisted(&self, _slot: u32, _term: u32, _vote: Option<i32>) {}
    fn handle_failed(&self, _slot: u32, _error: &AppendError) {}
}

/// Writes the logs of a restored site on one shard; the first start distributes them.
///
/// # Errors
/// Those of the engine.
#[inline(never)]
pub fn write_logs(
    disk: FileDisk,
    restored: &Restored,
) -> impl Future<Output = Result<(), Failure>> {
    task::boxed(async move {
        let (clock, options) = (ShardClock::new(Instant::now()), Options::gateway(0));
        storage::prepare_shards(&disk, &clock, &options, 1).await?;
        let opened = Engine::open(disk, clock, options, Rc::new(NoEvents)).await?;
        for worker in opened.workers {
            task::spawn(worker);
        }
        let changes = restored.commands.chunks(COMMANDS_PER_BATCH);
        let batches: Result<_, _> = changes.map(|commands| encode_change(0, commands)).collect();
        let controller = RestoredLog {
            key: CONTROLLER_KEY,
            topic: METADATA_TOPIC.to_owned(),
            home: 0,
            tier: None,
            max_timestamp: None,
            consumed_end: None,
            batches: batches.map_err(|code| format!("failed to encode the catalog: {code:?}"))?,
        };
        let engine = opened.engine;
        for wanted in [&controller].into_iter().chain(&restored.logs) {
            let (home, config) = (wanted.home.into(), LogConfig::default());
            let log = engine.create_log_of(home, wanted.key, &wanted.topic, config);
            engine.journal_hard_state(log.slot(), restored.term, None);
            fill(&log, wanted, restored.term).await?;
        }
        for log in restored.logs.iter().filter(|log| !is_internal(&log.topic)) {
            engine.add_unlisted_loss(&loss_of_old_disk(log));
        }
        Ok(engine.shutdown().await?)
    })
}

/// The records after the last upload. Only the old disk knew their number.
fn loss_of_old_disk(log: &RestoredLog) -> Loss {
    let source = LostFrom {
        key: log.key,
        topic: log.topic.clone(),
    };
    let start = log.local_start();
    let loss = Loss::new(source, Recipient::all(), start..start, Cause::Recovery);
    loss.with_certainty(Certainty::Possible)
}

async fn fill(log: &Log, wanted: &RestoredLog, term: u32) -> Result<(), Failure> {
    log.begin_restored(wanted.local_start());
    let note = wanted
        .tier
        .map(|state| cluster::tiered_note(&state.encode()));
    let note = note.map(|payload| (SideKind::Note, payload));
    for (kind, payload) in [(SideKind::TermStart, Bytes::new())]
        .into_iter()
        .chain(note)
    {
        log.wait_room(payload.len()).await?;
        let index = log.next_index();
        log.append(Entry::Side {
            index,
            term,
            kind,
            payload,
        })?;
    }
    for batch in &wanted.batches {
        log.wait_room(batch.len()).await?;
        let (bytes, first_index) = (batch.clone(), log.next_index());
        log.append(Entry::Batch {
            bytes,
            first_index,
            term,
        })?;
        log.write_back().await?;
    }
    Ok(())
}
