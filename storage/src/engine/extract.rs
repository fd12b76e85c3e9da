//! Before a rebuild, copies the batches in a member's journals to segment files, from which other
//! replicas can repair themselves.
//!
//! Invariant         the journals and the existing segments stay unchanged.
//! Layout            docs/formats/data-directory.md

use storage_journal::options::{OnCorruption, Options};
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OpenMode};
use storage_segments::segment::{FileKind, file_path};

use crate::engine::redistribute::JOURNALS;
use crate::engine::replay::{Candidate, ReplayedLog};
use crate::engine::salvage::replay_survivors;
use crate::errors::OpenError;

/// No log reaches this generation, so the files get a directory of their own.
const GENERATION: u32 = u32::MAX;

/// Writes the intact batches of all journals to segment files. A journal without a usable
/// checkpoint is skipped, because nothing says to which logs its batches belong.
///
/// # Errors
/// The failure of the disk.
pub async fn extract_journals<D: Disk>(disk: &D) -> Result<(), DiskError> {
    for entry in disk.list(JOURNALS).await? {
        let digits = entry.name.strip_prefix("shard-");
        let Some(shard) = digits.and_then(|digits| digits.parse().ok()) else {
            continue;
        };
        let options = Options {
            on_corruption: OnCorruption::Continue,
            keeps_head: true,
            ..Options::gateway(shard)
        };
        match replay_survivors(disk, &options).await {
            Ok(replay) => {
                for log in replay.logs.values() {
                    extract_log(disk, log).await?;
                }
            }
            Err(OpenError::Disk(error)) if error.damage().is_none() => return Err(error),
            Err(error) => tracing::warn!(shard, %error, "the old journal has no usable records"),
        }
    }
    Ok(())
}

/// One file for each run of consecutive batches: a gap inside a file would mean compaction.
async fn extract_log<D: Disk>(disk: &D, log: &ReplayedLog) -> Result<(), DiskError> {
    let directory = log.directory_of(GENERATION);
    let batches: Vec<&Candidate> = log.candidates.values().collect();
    for run in batches.chunk_by(|one, next| one.header.next_offset() == next.header.base_offset) {
        let base_offset = run.first().map_or(0, |first| first.header.base_offset);
        let mut buffer = AlignedBuffer::with_capacity(run.iter().map(|one| one.bytes.len()).sum());
        for batch in run {
            buffer.extend_from_slice(&batch.bytes);
        }
        let mode = OpenMode {
            create: true,
            write: true,
            durable: false,
            direct: false,
        };
        let file = disk
            .open(&file_path(&directory, base_offset, FileKind::Log), mode)
            .await?;
        disk.write(&file, 0, buffer).await.0?;
        disk.sync(&file).await?;
    }
    Ok(())
}
