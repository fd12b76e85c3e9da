//! A single node's second copy of the controller's log. Each restores the other at a start.
//!
//! Invariants        1. a change is in the log first, and in the copy before it takes effect.
//!                   2. the copy names the last term in which that held. Only up to that term does
//!                      its end prove that a lost end of the log had no further change.
//!                   3. the log is deleted only while the copy has every change.
//! Layout            docs/formats/second-copies.md

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BatchView, patch_base_offset_and_leader_epoch,
};
use storage::{Engine, PartitionLog, join_parts};
use storage_journal::options::OnCorruption;
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk, DiskError, overwrite};
use storage_segments::error::Corrupt;
use tracing::warn;

use super::apply::READ_BYTES;
use crate::batch_file::{self, BatchReader, Replacement, find_record};
use crate::host::Host;
use crate::replica::Replica;

const PATH: &str = "sluice.catalog";

/// The key of the first record, with the version of the format. Its value is the term.
const TITLE: &[u8] = b"sluice catalog 1";

/// Why the catalog cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Neither copy has a change.
    #[error(
        "controller log is corrupt at offset {0}, and {PATH} has no intact, current copy of that \
         part; users, ACLs and transforms are never guessed, so restore a backup"
    )]
    BothLost(i64),
    /// A write has failed; the next start continues.
    #[error("failed to restore the catalog: {0}")]
    Disk(#[from] DiskError),
    /// The new log has refused a change; the next start continues.
    #[error("failed to restore the controller log: {0}")]
    Append(String),
}

/// The file `sluice.catalog`. One call at a time.
pub struct CatalogCopy<D: Disk> {
    disk: D,
    /// Its length; `None` while it lacks a change.
    length: Cell<Option<u64>>,
    /// What was wrong with the log that was deleted, and the end offset of the new one.
    deleted_log: Option<(Corrupt, i64)>,
}

impl<D: Disk> CatalogCopy<D> {
    /// Compares both copies before the replica is opened, and restores the file. A log that lacks
    /// a change is deleted: create it again, open its replica, and call [`Self::restore_log`].
    ///
    /// # Errors
    /// The node must not start.
    pub async fn open<C: Clock>(
        disk: D,
        engine: &Engine<D, C>,
        log: &PartitionLog<D, C>,
        policy: OnCorruption,
    ) -> Result<Self, RestoreError> {
        let mut merge = Merge::open(&disk, log).await;
        while merge.next().await.is_some() {}
        let mut copy = Self {
            disk,
            length: Cell::new(None),
            deleted_log: None,
        };
        if merge.is_log_damaged && policy == OnCorruption::Halt {
            // The replay reports it.
            return Ok(copy);
        }
        let missing = merge.first_missing_in_log()?;
        // Before the election, so that no crash leaves the log in a later term.
        let term = log.hard_state().0.saturating_add(1);
        let is_whole = merge.is_copy_whole();
        copy.length.set(is_whole.then_some(merge.file.position));
        match (copy.update(log, term).await, &merge.file.damage) {
            (Ok(()), Some(damage)) => engine.record_repair(damage),
            (Err(error), _) if missing.is_some() && !is_whole => return Err(error),
            (Ok(()), None) | (Err(_), _) => {}
        }
        if let Some(offset) = missing {
            let damage = Corrupt {
                file: "the controller log".to_owned(),
                position: 0,
                expected: format!("a change of the catalog at offset {offset}"),
                got: "damaged or missing records".to_owned(),
            };
            copy.deleted_log = Some((damage, merge.offset));
            engine.delete_log(log.key()).await?;
        }
        Ok(copy)
    }

    /// Fills the log if [`Self::open`] has deleted it. The replica leads.
    ///
    /// # Errors
    /// The node must not start.
    pub async fn restore_log<H: Host<Disk = D>>(
        &self,
        engine: &Engine<D, H::Clock>,
        replica: &Replica<H>,
    ) -> Result<(), RestoreError> {
        let Some((damage, end)) = &self.deleted_log else {
            return Ok(());
        };
        let (log, mut file) = (replica.log(), BatchReader::open(&self.disk, PATH).await);
        let failed = |error: storage::AppendError| RestoreError::Append(error.to_string());
        let _title = file.next().await;
        while log.log_end_offset() < *end {
            let offset = log.log_end_offset();
            let change = file.next().await.and_then(Change::new);
            let change = change.filter(|one| one.header.base_offset == offset);
            let batch = change.ok_or(RestoreError::BothLost(offset))?.batch;
            log.wait_room(batch.len()).await.map_err(failed)?;
            let appended = replica.append(batch);
            appended.map_err(|refusal| RestoreError::Append(format!("{refusal:?}")))?;
        }
        let is_decided = || replica.high_watermark() >= *end || replica.failure().is_some();
        replica.until(is_decided).await;
        replica.failure().map(failed).map_or(Ok(()), Err)?;
        engine.record_repair(damage);
        // The terms of the new log begin again.
        self.retry(log).await;
        Ok(())
    }

    /// Adds the change that the log has just committed at `offset`. A failure does not fail the
    /// change, which may be the deletion that a full disk needs.
    ///
    /// # Panics
    /// If `batch` is shorter than a header.
    pub async fn append(&self, offset: i64, batch: &[u8]) {
        let Some(length) = self.length.take() else {
            return;
        };
        let mut batch = batch.to_vec();
        let patched = patch_base_offset_and_leader_epoch(&mut batch, offset, 0);
        assert!(patched.is_ok(), "a committed batch has a header");
        match overwrite(&self.disk, PATH, length, &batch).await {
            Ok(()) => self.length.set(Some(length + batch.len() as u64)),
            Err(error) => self.mark_stale(&error).await,
        }
    }

    /// Whether a write has failed, so that [`Self::retry`] is due.
    pub fn is_stale(&self) -> bool {
        self.length.get().is_none()
    }

    /// Brings the file up to date with a log whose changes are all committed.
    pub async fn retry<C: Clock>(&self, log: &PartitionLog<D, C>) {
        let _logged: Result<(), _> = self.update(log, log.hard_state().0).await;
    }

    /// Removes the file, for a node that has become a member of a cluster.
    ///
    /// # Errors
    /// Those of the disk.
    pub async fn remove(disk: &D) -> Result<(), DiskError> {
        batch_file::remove(disk, PATH).await
    }

    /// Whether there is such a file.
    pub async fn exists(disk: &D) -> bool {
        BatchReader::open(disk, PATH).await.next().await.is_some()
    }

    async fn update<C: Clock>(
        &self,
        log: &PartitionLog<D, C>,
        term: u32,
    ) -> Result<(), RestoreError> {
        if !self.is_stale() && self.write_title(term).await.is_ok() {
            return Ok(());
        }
        self.length.set(None);
        let rewritten = self.rewrite(log, term).await;
        if let Err(error) = &rewritten {
            warn!(%error, "failed to write {PATH}; the catalog has no current second copy");
        }
        rewritten
    }

    async fn rewrite<C: Clock>(
        &self,
        log: &PartitionLog<D, C>,
        term: u32,
    ) -> Result<(), RestoreError> {
        let mut merge = Merge::open(&self.disk, log).await;
        let mut file = Replacement::begin(&self.disk, PATH).await?;
        file.reserve_own_pages().await;
        file.append(&title(term)).await?;
        while let Some(batch) = merge.next().await {
            file.append(&batch).await?;
        }
        merge.first_missing_in_log()?;
        self.length.set(Some(file.finish().await?));
        Ok(())
    }

    async fn mark_stale(&self, error: &DiskError) {
        warn!(%error, "failed to write {PATH}; the catalog has no current second copy");
        // Neither needs free space.
        if self.write_title(0).await.is_err()
            && let Err(error) = Self::remove(&self.disk).await
        {
            warn!(%error, "failed to remove the outdated {PATH}");
        }
    }

    async fn write_title(&self, term: u32) -> Result<(), DiskError> {
        overwrite(&self.disk, PATH, 0, &title(term)).await
    }
}

/// The first batch of the file, whose length is constant.
#[expect(clippy::expect_used, reason = "only the size of a batch can fail")]
fn title(term: u32) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let added = builder.append(0, Some(TITLE), Some(&term.to_be_bytes()), &[]);
    added
        .and_then(|()| builder.finish())
        .expect("a few bytes fit a batch")
}

fn term_of(title: &[u8]) -> Option<u32> {
    find_record(title, |record| {
        let value = record.value.filter(|_| record.key == Some(TITLE))?;
        value.try_into().ok().map(u32::from_be_bytes)
    })
}

/// An intact batch of commands.
struct Change {
    header: BatchHeader,
    batch: Bytes,
}

impl Change {
    fn new(batch: Bytes) -> Option<Self> {
        let view = BatchView::new(&batch).ok()?;
        let header = *view.header();
        let is_intact = view.check_crc().is_ok() && header.records_count > 0;
        is_intact.then_some(Self { header, batch })
    }
}

/// Reads both copies side by side, and takes each change from one that has it.
struct Merge<'a, D: Disk, C: Clock> {
    log: &'a PartitionLog<D, C>,
    from_log: VecDeque<Change>,
    log_read_offset: i64,
    /// The log has more wrong with it than being short.
    is_log_damaged: bool,
    file: BatchReader<D>,
    from_file: Option<Change>,
    file_term: Option<u32>,
    /// Offset of the next change.
    offset: i64,
    first_only_in_file: Option<i64>,
    has_change_only_in_log: bool,
    /// The file has another change than the log at some offset, so it proves nothing.
    has_conflict: bool,
}

impl<'a, D: Disk, C: Clock> Merge<'a, D, C> {
    async fn open(disk: &D, log: &'a PartitionLog<D, C>) -> Self {
        let mut file = BatchReader::open(disk, PATH).await;
        let first = file.next().await;
        let file_term = first.as_deref().and_then(term_of);
        Self {
            log,
            from_log: VecDeque::new(),
            log_read_offset: log.log_start_offset(),
            is_log_damaged: log.failure().is_some(),
            file,
            from_file: first.filter(|_| file_term.is_none()).and_then(Change::new),
            file_term,
            offset: 0,
            first_only_in_file: None,
            has_change_only_in_log: false,
            has_conflict: false,
        }
    }

    /// The next change; `None` if neither copy has it.
    async fn next(&mut self) -> Option<Bytes> {
        let change = match (self.next_in_log().await, self.next_in_file().await) {
            (Some(logged), copied) => {
                self.has_change_only_in_log |= copied.is_none();
                self.has_conflict |= copied.is_some_and(|one| one.header.crc != logged.header.crc);
                logged
            }
            (None, Some(copied)) if !self.has_conflict => {
                self.first_only_in_file.get_or_insert(self.offset);
                copied
            }
            (None, _) => return None,
        };
        self.offset = change.header.next_offset();
        Some(change.batch)
    }

    async fn next_in_file(&mut self) -> Option<Change> {
        let offset = self.offset;
        while self
            .from_file
            .as_ref()
            .is_none_or(|one| one.header.base_offset < offset)
        {
            self.from_file = Change::new(self.file.next().await?);
        }
        self.from_file
            .take_if(|one| one.header.base_offset == offset)
    }

    async fn next_in_log(&mut self) -> Option<Change> {
        loop {
            match self.from_log.front().map(|one| one.header.base_offset) {
                Some(base) if base == self.offset => return self.from_log.pop_front(),
                Some(base) if base < self.offset => drop(self.from_log.pop_front()),
                None if self.log_read_offset < self.log.log_end_offset() => self.read_log().await,
                Some(_) | None => {
                    self.is_log_damaged |= self.offset < self.log.log_end_offset();
                    return None;
                }
            }
        }
    }

    /// After a failed read, the rest of the log counts as damaged.
    async fn read_log(&mut self) {
        let (start, end) = (self.log_read_offset, self.log.log_end_offset());
        let pieces = self.log.read(start, end, READ_BYTES, true).await;
        for mut piece in join_parts(pieces.unwrap_or_default()) {
            while let Ok(header) = BatchView::new(&piece).map(|view| *view.header()) {
                self.log_read_offset = header.next_offset();
                self.from_log
                    .extend(Change::new(piece.split_to(header.size_bytes)));
            }
        }
        if self.log_read_offset <= start {
            self.log_read_offset = end;
        }
    }

    /// After the last change: whether the file has them all, and nothing else.
    fn is_copy_whole(&self) -> bool {
        self.file_term.is_some()
            && self.file.was_intact()
            && self.from_file.is_none()
            && !self.has_change_only_in_log
            && !self.has_conflict
    }

    /// After the last change: from where on the log must be restored, if at all.
    fn first_missing_in_log(&self) -> Result<Option<i64>, RestoreError> {
        if let Some(offset) = self.first_only_in_file.filter(|_| self.has_conflict) {
            return Err(RestoreError::BothLost(offset));
        }
        if self.offset == self.log.log_end_offset() && self.log.failure().is_none() {
            return Ok(self.first_only_in_file);
        }
        // The log does not show where the changes end. One that only the log has is the last:
        // the process ended before it was copied.
        let last_term = self.log.with_side_table(SideTable::last_term);
        let is_current = self.file_term >= last_term.max(Some(1));
        let is_exhausted = self.from_log.is_empty() && self.from_file.is_none();
        match is_current && is_exhausted && self.file.was_intact() && !self.has_conflict {
            true => Ok(self.first_only_in_file.or(Some(self.offset))),
            false => Err(RestoreError::BothLost(self.offset)),
        }
    }
}
