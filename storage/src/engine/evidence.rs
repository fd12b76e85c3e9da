//! Compares what recovery has found with what the journal head says there was.
//!
//! What it is not    a reaction: `recovery.rs` refuses the start, or reports the loss.
//! Source            docs/formats/journal-head.md

use storage_journal::checkpoint::checkpoint_path;
use storage_journal::journal::head::{CheckpointId, Head};
use storage_journal::journal::ring_path;
use storage_journal::journal::scan::{ReplayStart, ScannedRing};
use storage_journal::options::Options;
use storage_segments::error::Corrupt;
use storage_segments::limits;

use crate::engine::replay::Replay;

/// The commits that the ring has lost, or may have lost together with a part of a file.
pub(super) fn lost_commits<F>(
    head: &Head,
    (start, scanned): (&ReplayStart, &ScannedRing<F>),
    options: &Options,
) -> Option<Corrupt> {
    let directory = options.journal_directory();
    let last = scanned.files.get(scanned.end.0);
    let length_of = |index: u32| {
        let file = scanned.files.iter().find(|file| file.index == index);
        file.map(|file| file.bytes)
    };
    // A later run that wrote no head may have removed files.
    let mut known = head
        .ring
        .iter()
        .filter(|_| head.incarnation >= start.incarnation);
    let shortened = known.find(|(index, bytes)| length_of(*index).unwrap_or(0) < *bytes);
    // While the largest commit fits after the last one, no later commit went to another file.
    let commit_bytes = u64::from(options.commit_bytes) + limits::COMMIT_PADDING_BYTES_MAX;
    let is_end_certain = length_of(start.file_index).is_some()
        && last.is_some_and(|file| scanned.end.1 + commit_bytes <= file.bytes);
    let (first, end) = (scanned.next_number, head.acknowledged);
    match shortened {
        Some((index, bytes)) if first <= end || !is_end_certain => Some(Corrupt {
            file: ring_path(&directory, *index),
            position: length_of(*index).unwrap_or(0),
            expected: match first <= end {
                true => format!("{bytes} bytes with the acknowledged commits {first} to {end}"),
                false => format!("{bytes} bytes, which may have held commits from {first} on"),
            },
            got: length_of(*index)
                .map_or_else(|| "no file".to_owned(), |length| format!("{length} bytes")),
        }),
        _ if first <= end => Some(Corrupt {
            file: ring_path(&directory, last.map_or(start.file_index, |file| file.index)),
            position: scanned.end.1,
            expected: format!("the acknowledged commits {first} to {end}"),
            got: "corrupt or missing data".to_owned(),
        }),
        _ => None,
    }
}

/// Says so if the checkpoint is missing or older than one that was written. Only a replica needs
/// the newest: the journal does not record that a copy has replaced a log.
pub(super) fn lost_checkpoint(
    head: &Head,
    found: CheckpointId,
    options: &Options,
) -> Option<Corrupt> {
    (found < head.checkpoint).then(|| Corrupt {
        file: checkpoint_path(&options.journal_directory()),
        position: 0,
        expected: "the newest checkpoint".to_owned(),
        got: "an older one, or none".to_owned(),
    })
}

/// Raises the offset that each log must reach to its acknowledged end in the head, unless it may
/// have been cut or replaced since.
pub(super) fn raise_marks(head: &Head, start: &ReplayStart, replay: &mut Replay) {
    if start.number > head.acknowledged + 1 {
        return;
    }
    for end in &head.logs {
        if let Some(log) = replay.logs.get_mut(&end.slot)
            && log.replica.generation == end.generation
            && log.last_cut_commit <= head.acknowledged
        {
            log.marked_end_offset = log.marked_end_offset.max(end.end_offset);
        }
    }
}
