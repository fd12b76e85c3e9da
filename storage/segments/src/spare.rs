//! The spare file, which keeps freed disk space from other programs until new records need it.
//!
//! On a full disk, a removed segment makes space for hours of slow writes, and a program that keeps
//! filling the disk would take it at once. So the file grows by what a removal has freed, and
//! shrinks just before each allocation. It has no content, and all shards share it.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::disk::{Disk, DiskError, OVERWRITE_MODE, OpenMode, Resize};
use crate::limits::SEGMENT_BLOCK_BYTES;

/// Its name in the data directory.
const SPARE_FILE_NAME: &str = "sluice.spare";

/// What a process knows of its spare file. A wrong size only delays a write.
#[derive(Debug, Default)]
pub struct SpareFile {
    bytes: AtomicU64,
    goal_bytes: AtomicU64,
    failure_count: AtomicU64,
}

impl SpareFile {
    /// Takes over the file of an earlier run.
    pub async fn load(&self, disk: &impl Disk) {
        let mut entries = disk.list("").await.into_iter().flatten();
        if let Some(entry) = entries.find(|entry| entry.name == SPARE_FILE_NAME) {
            self.bytes.store(entry.length_bytes, Ordering::Relaxed);
        }
    }

    /// The bytes that it keeps.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// It takes the space of removed segments while it has less than `bytes`.
    pub fn set_goal(&self, bytes: u64) {
        self.goal_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether it has less than its goal.
    pub fn wants_space(&self) -> bool {
        self.bytes() < self.goal_bytes.load(Ordering::Relaxed)
    }

    /// How often the space of a removed segment was gone before the file could take it.
    pub fn failure_count(&self) -> u64 {
        self.failure_count.load(Ordering::Relaxed)
    }

    /// Takes the space that a removal has just freed, or as much of it as is left.
    pub async fn keep(&self, disk: &impl Disk, freed_bytes: u64) {
        if freed_bytes < u64::from(SEGMENT_BLOCK_BYTES) {
            return;
        }
        // The segment's file may still be closing at the first attempt.
        for bytes in [freed_bytes, freed_bytes, freed_bytes >> 1, freed_bytes >> 2] {
            // Counted first, so that a concurrent release does not cut the new blocks off.
            let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
            if resize(disk, Resize::Reserve(before + bytes)).await.is_ok() {
                return;
            }
            self.subtract(bytes);
        }
        self.failure_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns up to `bytes` to the file system, for an allocation that follows at once.
    pub async fn release(&self, disk: &impl Disk, bytes: u64) {
        if self.bytes() > 0 {
            let length = Resize::SetLength(self.subtract(bytes));
            // After a failure, the allocation reports the full disk.
            drop(Box::pin(resize(disk, length)).await);
        }
    }

    /// Returns the bytes that remain.
    fn subtract(&self, bytes: u64) -> u64 {
        let less = |before: u64| Some(before.saturating_sub(bytes));
        let (Ok(before) | Err(before)) =
            (self.bytes).try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        before.saturating_sub(bytes)
    }
}

async fn resize(disk: &impl Disk, how: Resize) -> Result<(), DiskError> {
    let mode = OpenMode {
        create: true,
        ..OVERWRITE_MODE
    };
    let file = match disk.open(SPARE_FILE_NAME, OVERWRITE_MODE).await {
        // A creation is flushed, which would leave other programs time to take the space.
        Err(DiskError::NotFound { .. }) => disk.open(SPARE_FILE_NAME, mode).await?,
        opened => opened?,
    };
    disk.resize(&file, how).await
}
