//! The scrub of the checkpoint and the journal.
//!
//! Only recovery reads these files, and then it is too late. While the engine runs, memory holds
//! all that they say, so a write-back and a new checkpoint make a corrupt one unnecessary.

use std::time::Duration;

use storage_journal::checkpoint::{Checkpoint, CheckpointError, checkpoint_path};
use storage_journal::journal::format::FoundCommit;
use storage_journal::journal::ring_path;
use storage_journal::journal::scan::{ScanError, scan_ring};
use storage_journal::options::OnCorruption;
use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::error::Corrupt;

use crate::engine::Engine;
use crate::engine::recovery::replay_start;
use crate::engine::redistribute::restore_layout;
use crate::errors::ChangeError;

/// How often, and at which interval, a repair checks for a moment without a commit in flight.
const IDLE_ATTEMPTS: u32 = 1_000;
const IDLE_PAUSE: Duration = Duration::from_millis(1);

impl<D: Disk, C: Clock> Engine<D, C> {
    /// Verifies what a recovery would read of the checkpoint and the journal, and supersedes them
    /// if they are corrupt. Returns the corruption that it has repaired.
    ///
    /// # Errors
    /// The failure of the disk, or corruption that remains: a full disk or a halted log may keep
    /// records from being written back.
    pub async fn scrub_journal(&self) -> Result<Option<Corrupt>, ChangeError> {
        let shared = &self.shared;
        if shared.options.store_nothing {
            return Ok(None);
        }
        let restored = self.restore_copies().await?;
        let damage = self.repair_journal().await?.or(restored);
        if let Some(damage) = damage
            .as_ref()
            .filter(|_| !shared.options.is_cluster_member)
        {
            shared.record_repair(damage);
        }
        Ok(damage)
    }

    /// Restores a damaged checkpoint or layout from its other copy.
    async fn restore_copies(&self) -> Result<Option<Corrupt>, ChangeError> {
        let (disk, options) = (&self.shared.disk, &self.shared.options);
        if options.on_corruption == OnCorruption::Halt {
            return Ok(None);
        }
        let _no_checkpoint = self.shared.write_back_gate.enter().await;
        self.shared.check_open().map_err(|_| ChangeError::Closed)?;
        let layout = restore_layout(disk, options).await?;
        let files = Checkpoint::files(disk, options);
        match files
            .read(|found: Option<&Checkpoint>| found.is_some())
            .await
        {
            Ok((_, Some(restore))) => Ok(restore.apply(disk).await?.or(layout)),
            // Without a valid copy, a new checkpoint follows.
            Ok((_, None)) | Err(_) => Ok(layout),
        }
    }

    async fn repair_journal(&self) -> Result<Option<Corrupt>, ChangeError> {
        if self.verify_journal().await.is_ok() {
            return Ok(None);
        }
        // A checkpoint may have freed a ring file under the first attempt.
        let damage = match self.verify_journal_exclusively().await {
            Ok(()) => return Ok(None),
            Err(ChangeError::Corrupt(damage)) => damage,
            Err(error) => return Err(error),
        };
        self.supersede_journal().await?;
        self.verify_journal_exclusively().await?;
        Ok(Some(damage))
    }

    /// Writes everything back, and then a checkpoint whose replay begins after all of it.
    async fn supersede_journal(&self) -> Result<(), ChangeError> {
        let (shared, journal) = (&self.shared, &self.shared.journal);
        // A replay can begin inside a file only where no commit was in flight. A journal that is
        // never idle soon moves on to its next file anyway.
        let mut point = None;
        for _ in 0..IDLE_ATTEMPTS {
            let next = journal.replay_point(u64::MAX, true);
            point = next.filter(|next| next.number > journal.acknowledged());
            if point.is_some() {
                break;
            }
            shared.clock.sleep(IDLE_PAUSE).await;
        }
        shared.write_back_to(journal.open_number()).await?;
        let _turn = shared.write_back_gate.enter().await;
        shared.check_open().map_err(|_| ChangeError::Closed)?;
        let oldest = shared.dirty.borrow().first().map(|(commit, _)| *commit);
        if let Some(point) = point.filter(|one| oldest.is_none_or(|oldest| oldest >= one.number)) {
            journal.skip_to(point);
        }
        Ok(shared.checkpoint(false).await?)
    }

    async fn verify_journal_exclusively(&self) -> Result<(), ChangeError> {
        let _no_checkpoint = self.shared.write_back_gate.enter().await;
        self.shared.check_open().map_err(|_| ChangeError::Closed)?;
        self.verify_journal().await
    }

    async fn verify_journal(&self) -> Result<(), ChangeError> {
        let (disk, directory) = (&self.shared.disk, self.shared.options.journal_directory());
        let unreadable = |file: String, error: DiskError| match error {
            DiskError::Io { reason, .. } => ChangeError::Corrupt(Corrupt {
                file,
                position: 0,
                expected: "a readable file".to_owned(),
                got: reason,
            }),
            DiskError::Full { .. } | DiskError::NotFound { .. } => ChangeError::Disk(error),
        };
        let acknowledged = self.shared.journal.acknowledged();
        let checkpoint = Checkpoint::read(disk, &self.shared.options).await;
        let checkpoint = checkpoint.map_err(|error| match error {
            CheckpointError::Disk(error) => unreadable(checkpoint_path(&directory), error),
            CheckpointError::Damaged(damage) => ChangeError::Corrupt(damage),
            CheckpointError::Newer { file, found } => rewritten(file, found),
        })?;
        let start = checkpoint.map(|one| replay_start(&one)).unwrap_or_default();
        let mut next_number = start.number;
        // Later commits may be in flight, so the scan stops before them.
        let mut count = |commit: &FoundCommit<'_>| {
            next_number = commit.header.number + 1;
            next_number <= acknowledged
        };
        if start.number > acknowledged {
            return Ok(());
        }
        let scanned = scan_ring(disk, &directory, start, &mut count).await;
        match scanned {
            _ if next_number > acknowledged => Ok(()),
            Err(ScanError::Damaged(damage)) => Err(damage.into()),
            Err(ScanError::Newer { file, found }) => Err(rewritten(file, found)),
            Err(ScanError::Disk(error)) => Err(unreadable(directory, error)),
            Ok(ring) => Err(ChangeError::Corrupt(Corrupt {
                file: ring_path(
                    &directory,
                    ring.files.get(ring.end.0).map_or(0, |file| file.index),
                ),
                position: ring.end.1,
                expected: format!("acknowledged commit {next_number}"),
                got: "corrupt or missing data".to_owned(),
            })),
        }
    }
}

/// A later format is corruption in a file that this process has read or written.
fn rewritten(file: String, got: String) -> ChangeError {
    ChangeError::Corrupt(Corrupt {
        file,
        position: 0,
        expected: "the format of this release".to_owned(),
        got,
    })
}
