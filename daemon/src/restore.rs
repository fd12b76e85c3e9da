//! Writes the data directory of a site that `sluice tier restore` has read from the bucket.
//!
//! Invariant         `sluice.refused` keeps a broker from starting until the directory is complete.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::rc::Rc;
use std::time::Instant;
use std::{fs, io};

use bytes::Bytes;
use cluster::controller::encode_change;
use config::Config;
use kafka_lite::catalog::METADATA_TOPIC;
use node::route::CONTROLLER_KEY;
use runtime::data_directory::{
    Identity, LockedDirectory, clear_refused, is_marked_read_only, mark_read_only, mark_refused,
};
use runtime::io::clock::ShardClock;
use runtime::io::disk::FileDisk;
use runtime::task;
use storage::{AppendError, Engine, Entry, LogConfig, LogEvents, Options, PartitionLog, SideKind};
use tier::restore::{Restored, RestoredLog};

use crate::offline_disk::{Failure, with_disk};

const INCOMPLETE: &str =
    "`sluice tier restore` did not complete it; empty the directory and run the command again";

/// Commands in one batch of the controller's log, which a start reads as a whole.
const COMMANDS_PER_BATCH: usize = 100;

/// Fills the empty directory. It belongs to a single node with a new cluster id.
///
/// # Errors
/// What failed, as one line.
pub fn write(config: &Config, empty: LockedDirectory, restored: &Restored) -> Result<(), String> {
    let write = || -> Result<(), Failure> {
        let data = empty.open(Identity {
            is_format_raised: true,
            ..Identity::new(config.node_id)
        })?;
        mark_refused(data.root(), INCOMPLETE)?;
        if config.tier.is_read_only {
            mark_read_only(data.root())?;
        }
        with_disk(data.root(), config.storage_direct_io, async |disk| {
            write_logs(disk.with_format_of(data.identity()), restored).await
        })?;
        data.mark_clean()?;
        let directory = fs::metadata(data.root())?;
        adopt_files(data.root(), (directory.uid(), directory.gid()))?;
        Ok(clear_refused(data.root())?)
    };
    write().map_err(|error| format!("data directory {}: {error}", config.data_dir.display()))
}

/// The engine's result tells all that matters here.
struct NoEvents;

impl LogEvents for NoEvents {
    fn handle_persisted(&self, _slot: u32, _last_index: u64, _term: u32) {}
    fn handle_hard_state_persisted(&self, _slot: u32, _term: u32, _vote: Option<i32>) {}
    fn handle_failed(&self, _slot: u32, _error: &AppendError) {}
}

/// Writes all logs on one shard; the first start distributes them.
async fn write_logs(disk: FileDisk, restored: &Restored) -> Result<(), Failure> {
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
    Ok(engine.shutdown().await?)
}

async fn fill(
    log: &PartitionLog<FileDisk, ShardClock>,
    wanted: &RestoredLog,
    term: u32,
) -> Result<(), Failure> {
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

/// A rehearsal runs with the site's configuration beside the site. Its mirrors would send records a
/// second time, and its bridges would take the sessions of the real ones.
pub(crate) fn apply_read_only(config: &mut Config) {
    if is_marked_read_only(&config.data_dir) {
        tracing::warn!("this is a read-only restore: no uploads, mirrors or bridges");
        (config.tier.is_read_only, config.tier.link) = (true, None);
        config.is_rehearsal = true;
        config.remove_uplinks();
    }
}

/// Gives what root has restored to the owner of the directory, such as the service's user.
fn adopt_files(directory: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.uid() != user && entry.file_name() != "lost+found" {
            if metadata.is_dir() {
                adopt_files(&entry.path(), (user, group))?;
            }
            lchown(entry.path(), Some(user), Some(group))?;
        }
    }
    Ok(())
}
