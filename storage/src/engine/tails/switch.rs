//! Ends an interrupted compaction whose output may be damaged, or whose journal entry may be lost.
//!
//! Source            docs/formats/segment.md "Compaction: how sources are replaced".

use std::rc::Rc;

use storage_segments::compaction::replace_sources;
use storage_segments::disk::Disk;
use storage_segments::segment::{
    FileKind, SegmentError, SegmentStore, file_path, note_all_batches, parse_file_name,
};

use crate::engine::replay::ReplayedLog;

/// Returns the offset below which closed segments may differ from the checkpoint's.
pub(super) async fn end_switch<D: Disk>(
    store: &SegmentStore<D>,
    directory: &Rc<str>,
    replayed: &ReplayedLog,
) -> Result<Option<i64>, SegmentError> {
    let mut compacted_end = replayed.compacted_end;
    if compacted_end.is_none() && replayed.gaps.is_none() {
        return Ok(None);
    }
    let entries = store.disk().list(directory).await?;
    let of_kind = |wanted: FileKind| -> Vec<(i64, u64)> {
        let files = entries.iter().filter_map(|entry| {
            let (base_offset, kind) = parse_file_name(&entry.name)?;
            (kind == wanted).then_some((base_offset, entry.length_bytes))
        });
        files.collect()
    };
    let logs = of_kind(FileKind::Log);
    for output in of_kind(FileKind::Swap) {
        let end = end_output((store, directory), replayed, output, &logs).await?;
        compacted_end = compacted_end.max(Some(end));
    }
    // Compacted logs are not packed.
    if replayed.gaps.is_some() && of_kind(FileKind::Packed).is_empty() {
        compacted_end = compacted_end.max(changed_end(replayed, &logs));
    }
    Ok(compacted_end)
}

/// Lets an output replace its sources, or removes it while all of them exist. Returns its end.
async fn end_output<D: Disk>(
    (store, directory): (&SegmentStore<D>, &Rc<str>),
    replayed: &ReplayedLog,
    (base_offset, length): (i64, u64),
    logs: &[(i64, u64)],
) -> Result<i64, SegmentError> {
    let record = replayed.switch.as_ref();
    let end = match record.filter(|record| record.output.base_offset == base_offset) {
        Some(record) if record.has_all_sources(logs) => {
            let path = file_path(directory, base_offset, FileKind::Swap);
            store.disk().remove(&path).await?;
            return Ok(base_offset);
        }
        Some(record) => record.output.next_offset,
        None => {
            let size = u32::try_from(length).unwrap_or(u32::MAX);
            // No CRC covers the offsets in the output, so they must not decide alone what goes.
            let bound = replayed.compacted_end.filter(|_| replayed.gaps.is_none());
            match note_all_batches(store, directory, base_offset, FileKind::Swap, size).await {
                Ok(end) if bound.is_none_or(|bound| end <= bound) => end,
                Err(error) if error.damage().is_none() => return Err(error),
                // The sources that are left stay, and the output ends where they begin.
                Ok(_) | Err(_) => base_offset + 1,
            }
        }
    };
    let bases: Vec<i64> = logs.iter().map(|(base, _)| *base).collect();
    replace_sources(store.disk(), directory, base_offset..end, &bases).await?;
    Ok(end)
}

/// The offset above the last of the checkpoint's segments that a compaction has changed. Its output
/// has the name of its first source, so a missing file alone is damage.
fn changed_end(replayed: &ReplayedLog, logs: &[(i64, u64)]) -> Option<i64> {
    let checkpoint = &replayed.checkpoint;
    let closed = checkpoint.closed.iter().map(|one| {
        let size = u64::from(one.size_bytes);
        (one.base_offset, size..=size, one.next_offset)
    });
    let active = checkpoint
        .active
        .map(|(base, bytes, _)| (base, u64::from(bytes)..=u64::MAX, base + 1));
    let mut changed_end = None;
    for (base_offset, lengths, end) in closed.chain(active) {
        let found = logs.binary_search_by_key(&base_offset, |(base, _)| *base);
        let is_changed = match found.ok().and_then(|at| logs.get(at)) {
            Some((_, length)) => !lengths.contains(length),
            None => changed_end == Some(base_offset),
        };
        if is_changed {
            changed_end = Some(end);
        }
    }
    changed_end
}
