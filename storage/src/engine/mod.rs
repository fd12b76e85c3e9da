//! The engine of one shard: open, create and find logs, hard states and cursors, stop.
//!
//! What it is        the handle that the shard keeps, and the futures that do its work.
//! What it is not    an executor: the owner spawns what [`Engine::open`] returns.
//! Invariants        1. a `RefCell` is never borrowed across an await. 2. events come only from
//!                   workers.
//! Reading order     [`Engine::open`], `recovery.rs`, then `write_back.rs`.

mod announcements;
mod contacts;
mod early;
mod evidence;
mod extract;
mod head_writer;
mod log_files;
mod losses;
mod recovered_logs;
mod recovery;
mod redistribute;
pub(crate) mod replay;
mod salvage;
mod scrub;
mod shortage;
mod state;
mod stats;
mod suspicion;
mod tails;
#[cfg(test)]
pub(crate) mod tests;
mod write;
mod write_back;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

pub use contacts::NodeSet;
pub use extract::extract_journals;
use kafka_lite::producer::ProducerTable;
pub use losses::LogLosses;
pub use redistribute::prepare_shards;
pub(crate) use state::EngineState;
pub use stats::EngineStats;
use storage_journal::journal::Release;
use storage_journal::journal::format::JournalEntry;
use storage_journal::options::{LogConfig, Options};
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::disk_budget::DiskBudget;
use storage_segments::error::Corrupt;
use storage_segments::limits;
use storage_segments::log_key::LogKey;
use storage_segments::shared_disk::{OtherShards, SharedDisk};
pub use suspicion::{Exposure, Suspicion};
pub(crate) use write_back::log_checkpoint;

use crate::errors::OpenError;
use crate::events::LogEvents;
use crate::partition::PartitionLog;
use crate::partition::state::{Log, LogState};

/// A future that the owner of the engine runs until it ends.
pub type Worker = Pin<Box<dyn Future<Output = ()>>>;

/// What recovery knows of one log.
#[derive(Clone, Debug)]
pub struct RecoveredLog {
    /// Key of the log.
    pub key: LogKey,
    /// Topic name.
    pub name: Rc<str>,
    /// Number that events use for it.
    pub slot: u32,
    /// Raft's term.
    pub term: u32,
    /// Raft's vote in that term.
    pub vote: Option<i32>,
    /// The side entries.
    pub side_table: SideTable,
    /// Index of the record at the log start offset.
    pub first_index: u64,
    /// Index of the last entry; `first_index - 1` when there is none.
    pub last_index: u64,
    /// First readable offset.
    pub log_start_offset: i64,
    /// Offset of the next record (exclusive).
    pub log_end_offset: i64,
    /// The damage that halted the log, if any: it reads what is good and refuses appends.
    pub damaged: Option<Corrupt>,
}

/// An opened engine with what it found and what must be run.
pub struct Opened<D: Disk, C: Clock> {
    /// The handle.
    pub engine: Engine<D, C>,
    /// Every log of the shard.
    pub logs: Vec<RecoveredLog>,
    /// Futures that the owner spawns; they end after [`Engine::shutdown`] or a failure of the
    /// journal.
    pub workers: Vec<Worker>,
}

/// The log engine of one shard; clones share it.
pub struct Engine<D: Disk, C: Clock> {
    pub(crate) shared: Rc<EngineState<D, C>>,
}

impl<D: Disk, C: Clock> Clone for Engine<D, C> {
    fn clone(&self) -> Self {
        Self {
            shared: Rc::clone(&self.shared),
        }
    }
}

impl<D: Disk, C: Clock> std::fmt::Debug for Engine<D, C> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Engine")
            .field("shard", &self.shared.options.shard)
            .finish_non_exhaustive()
    }
}

impl<D: Disk, C: Clock> Engine<D, C> {
    /// Opens the shard's journal and logs; creates them when there are none.
    ///
    /// Cost: reads the checkpoint and the used part of the ring; logs that the journal does not
    /// mention are not touched.
    ///
    /// # Errors
    /// [`OpenError`]; no record on the disk was changed then.
    pub async fn open(
        disk: D,
        clock: C,
        options: Options,
        events: Rc<dyn LogEvents>,
    ) -> Result<Opened<D, C>, OpenError> {
        let options = options.checked();
        let recovered = recovery::recover(disk, clock, options, events).await?;
        let engine = Self {
            shared: recovered.shared,
        };
        engine.shared.prune_losses();
        let mut workers = engine.workers();
        if !recovered.with_remnants.is_empty() {
            let (shared, logs) = (Rc::clone(&engine.shared), recovered.with_remnants);
            workers.push(Box::pin(async move { shared.cut_remnants(logs).await }));
        }
        Ok(Opened {
            engine,
            logs: recovered.logs,
            workers,
        })
    }

    fn workers(&self) -> Vec<Worker> {
        let mut workers: Vec<Worker> = Vec::new();
        for _ in 0..self.shared.options.commits_in_flight {
            let shared = Rc::clone(&self.shared);
            workers.push(Box::pin(async move {
                shared.journal.run_writer(&*shared).await;
            }));
        }
        let shared = Rc::clone(&self.shared);
        workers.push(Box::pin(async move {
            shared.journal.run_ring_keeper(&*shared).await;
        }));
        let shared = Rc::clone(&self.shared);
        workers.push(Box::pin(async move { shared.run_write_back().await }));
        let shared = Rc::clone(&self.shared);
        workers.push(Box::pin(async move { shared.run_early().await }));
        if self.shared.options.keeps_head {
            let shared = Rc::clone(&self.shared);
            workers.push(Box::pin(async move { shared.run_head_writer().await }));
        }
        for _ in 0..self.shared.options.segment_writers {
            let shared = Rc::clone(&self.shared);
            workers.push(Box::pin(async move { shared.run_segment_writer().await }));
        }
        workers
    }

    /// Creates a log; its first entry makes it durable. An existing log of that key is returned as
    /// it is.
    ///
    /// # Panics
    /// When the topic name is longer than Kafka allows.
    pub fn create_log(&self, key: LogKey, name: &str, config: LogConfig) -> PartitionLog<D, C> {
        self.create_log_of(self.shared.options.shard, key, name, config)
    }

    /// The same for a log that belongs to shard `home` when there are as many: the number of shards
    /// may have changed between the decision to make it and this moment.
    ///
    /// # Panics
    /// When the topic name is longer than Kafka allows.
    pub fn create_log_of(
        &self,
        home: u32,
        key: LogKey,
        name: &str,
        config: LogConfig,
    ) -> PartitionLog<D, C> {
        assert!(name.len() <= limits::TOPIC_NAME_BYTES_MAXIMUM, "checked");
        if let Some(log) = self.log(key) {
            log.apply_config(config);
            // An earlier version noted the shard that made it: the next checkpoint corrects that.
            log.log.state.borrow_mut().home = home;
            return log;
        }
        let slot = self.shared.next_slot.get();
        self.shared.next_slot.set(slot + 1);
        let elsewhere = (home != self.shared.options.shard).then_some(home);
        let entry = JournalEntry::Created {
            key,
            home: elsewhere,
            name,
        };
        // Refused only when poisoned; then the log's appends say so.
        let _ignored = self.shared.journal.add(slot, &entry, None, true);
        let state = LogState {
            config,
            home,
            is_fresh: true,
            producers: ProducerTable::new(self.shared.options.producer_options()),
            ..LogState::default()
        };
        let log = Rc::new(Log::new(slot, key, name, state));
        self.shared.add_log(Rc::clone(&log));
        self.shared.inherit_suspicion(&log);
        self.shared.hasten_head_for_new_log();
        if self.lost_commits().is_some() {
            // If its first creation is lost, a writer sets the segments from that time aside.
            self.shared.queue_write(&log, &mut log.state.borrow_mut());
        }
        PartitionLog {
            shared: Rc::clone(&self.shared),
            log,
        }
    }

    /// The log of that key.
    pub fn log(&self, key: LogKey) -> Option<PartitionLog<D, C>> {
        let slot = self.shared.slots.borrow().get(&key).copied()?;
        self.log_by_slot(slot)
    }

    /// The log that events call `slot`.
    pub fn log_by_slot(&self, slot: u32) -> Option<PartitionLog<D, C>> {
        Some(PartitionLog {
            log: self.shared.log(slot)?,
            shared: Rc::clone(&self.shared),
        })
    }

    /// Keys of all logs in their order.
    pub fn keys(&self) -> Vec<LogKey> {
        self.shared.slots.borrow().keys().copied().collect()
    }

    /// Makes term and vote of a log durable; `LogEvents::handle_hard_state_persisted` tells when
    /// they are.
    pub fn journal_hard_state(&self, slot: u32, term: u32, vote: Option<i32>) {
        if let Some(log) = self.shared.log(slot) {
            let mut state = log.state.borrow_mut();
            state.term = term;
            state.vote = vote;
        }
        let entry = JournalEntry::HardState { term, vote };
        let release = Release::HardState { slot, term, vote };
        let _ignored = self.shared.journal.add(slot, &entry, Some(release), true);
    }

    /// Makes a named value durable before it returns; an empty value removes the name.
    ///
    /// # Errors
    /// The failure of the disk that stopped the journal.
    ///
    /// # Panics
    /// When name or value is longer than [`limits::CURSOR_BYTES_MAXIMUM`].
    pub async fn journal_cursor(&self, key: &[u8], value: &[u8]) -> Result<(), DiskError> {
        assert!(key.len() <= limits::CURSOR_BYTES_MAXIMUM, "short name");
        assert!(value.len() <= limits::CURSOR_BYTES_MAXIMUM, "short value");
        let number = self.shared.queue_cursor(key, value);
        self.shared.journal.wait_released(number).await
    }

    /// Makes `wanted` the only cursors that begin with `prefix`, durably. It writes only changes:
    /// new values in the order of their names, then the removals.
    ///
    /// # Errors
    /// The failure of the disk that stopped the journal.
    ///
    /// # Panics
    /// As [`Self::journal_cursor`].
    pub async fn replace_cursors(
        &self,
        prefix: &[u8],
        mut wanted: std::collections::BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Result<(), DiskError> {
        let mut removals = Vec::new();
        for (name, value) in self.shared.cursors.borrow().iter() {
            match wanted.get(name) {
                Some(new) if new == value => drop(wanted.remove(name)),
                None if name.starts_with(prefix) => removals.push((name.clone(), Vec::new())),
                Some(_) | None => {}
            }
        }
        for (name, value) in wanted.into_iter().chain(removals) {
            assert!(
                name.len().max(value.len()) <= limits::CURSOR_BYTES_MAXIMUM,
                "short cursor"
            );
            self.shared.queue_cursor(&name, &value);
        }
        self.shared.journal.flush().await
    }

    /// The named values in the order of their names.
    pub fn cursors(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let cursors = self.shared.cursors.borrow();
        cursors
            .iter()
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Deletes a log with its files; the deletion is durable when it returns.
    ///
    /// # Errors
    /// The failure of the disk: of the journal, then the log is still there; of a removal, then the
    /// next start removes the rest.
    pub async fn delete_log(&self, key: LogKey) -> Result<(), DiskError> {
        self.delete_logs(&BTreeSet::from([key])).await
    }

    /// As [`Self::delete_log`], with one flush for all. Write-back waits until it returns.
    ///
    /// # Errors
    /// As there. A failed removal does not stop the others.
    pub async fn delete_logs(&self, keys: &BTreeSet<LogKey>) -> Result<(), DiskError> {
        let logs: Vec<_> = keys.iter().filter_map(|key| self.log(*key)).collect();
        if logs.is_empty() {
            return Ok(());
        }
        let (shared, mut guards) = (&self.shared, Vec::new());
        for log in &logs {
            guards.push(log.log.install_gate().enter().await);
        }
        // No checkpoint in between: it would bring a log back without its deletion.
        guards.push(shared.write_back_gate.enter().await);
        for log in &logs {
            shared.close_log(&log.log);
            guards.push(log.log.gate.enter().await);
        }
        let mut number = 0;
        for log in &logs {
            let added = shared
                .journal
                .add(log.slot(), &JournalEntry::Deleted, None, true);
            number = added.unwrap_or_else(|_| shared.journal.open_number());
        }
        shared.journal.wait_released(number).await?;
        let mut result = Ok(());
        for log in &logs {
            // Until its files are gone checkpoints have it, so that a start tries again.
            if let Err(error) = log.remove_files().await {
                result = Err(error);
                continue;
            }
            shared.forget_log(&log.log);
            shared.clear_suspicion(log.key());
            shared.clear_losses(log.key());
        }
        guards.into_iter().rev().for_each(drop);
        result
    }

    /// Tells that space was freed on the device: writers that met a full disk try again at once.
    pub fn handle_space_freed(&self) {
        self.shared.set_disk_full(false);
        self.shared.space_freed.notify();
        self.shared.journal.ring_changed.notify();
        self.shared.write_queue_changed.notify();
        self.shared.write_back.notify();
    }

    /// While the memory of the process is critical, each call lowers the budget of the append
    /// buffers towards a quarter, as far as write-back has emptied them.
    pub fn set_memory_critical(&self, is_critical: bool) {
        self.shared.set_memory_critical(is_critical);
    }

    /// Forgets the idempotent producers that have not appended for the expiration time; returns how
    /// many.
    pub fn expire_producers(&self) -> usize {
        self.shared.expire_producers()
    }

    /// The acknowledged commits that recovery has found to be lost. Only a single node starts
    /// without them.
    pub fn lost_commits(&self) -> Option<&Corrupt> {
        self.shared.lost_commits.get()
    }

    /// The disk budget of the shard's segments, to set device figures and limits.
    pub fn disk_budget(&self) -> &DiskBudget {
        self.shared.store.budget()
    }

    /// Paces background work with the other engines that share `disk`.
    ///
    /// # Panics
    /// When it is called twice.
    pub fn share_disk(&self, disk: &SharedDisk) {
        let (shard, clock) = (self.shared.options.shard, self.shared.clock.clone());
        let other_shards = OtherShards::new(disk, shard, clock);
        self.shared.journal.pacer.share_disk(other_shards);
    }

    /// Refuses further appends, writes everything to segments and a last checkpoint, and lets the
    /// workers end. What takes longer than [`limits::FINISH_TIME_MAX`] stays in the journal.
    ///
    /// # Errors
    /// The failure of the disk; nothing that was acknowledged is lost.
    pub async fn shutdown(&self) -> Result<(), DiskError> {
        self.shutdown_within(limits::FINISH_TIME_MAX).await
    }

    async fn shutdown_within(&self, time_max: Duration) -> Result<(), DiskError> {
        self.shared.closing.set(true);
        self.shared.update_pacing();
        self.shared.journal.ring_changed.notify();
        let finished = self.shared.finish(time_max).await;
        if finished.is_ok()
            && let Err(error) = self.shared.write_head(true).await
        {
            tracing::warn!(%error, "failed to write the journal head");
        }
        self.shared.stop();
        finished
    }
}
