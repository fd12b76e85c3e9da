//! The segment files that a start finds in the directory of a log.
//!
//! Checkpoint and journal know a segment by the bytes of its batches. This lists a packed file with
//! that length too, and clears away what an interrupted packing or unpacking has left.

use std::collections::BTreeMap;
use std::rc::Rc;

use storage_segments::disk::Disk;
use storage_segments::error::Corrupt;
use storage_segments::segment::{
    ClosedSegment, FileKind, PACKED_HEADER_BYTES, SegmentError, SegmentStore, file_path,
    parse_file_name,
};

/// The segments in a directory.
#[derive(Debug, Default)]
pub(super) struct LogFiles {
    /// Base offset and length of each, in order. A packed one has the length of its batches.
    pub(super) lengths: Vec<(i64, u64)>,
    /// The lengths of the packed files, by base offset.
    pub(super) packed: BTreeMap<i64, u32>,
}

impl LogFiles {
    /// Lists `directory`. Only packed files of segments that are not `known` are opened. If
    /// recovery `salvages`, damage in a packed file or in its source is no error.
    pub(super) async fn list<D: Disk>(
        store: &SegmentStore<D>,
        directory: &Rc<str>,
        known: &[ClosedSegment],
        salvages: bool,
    ) -> Result<Self, SegmentError> {
        let (mut lengths, mut found) = (BTreeMap::new(), Vec::new());
        for entry in store.disk().list(directory).await? {
            match parse_file_name(&entry.name) {
                Some((base, FileKind::Log)) => lengths.extend([(base, entry.length_bytes)]),
                Some((base, FileKind::Packed)) => found.push((base, entry.length_bytes)),
                // Interrupted before it had anything to replace.
                Some((
                    base,
                    kind @ (FileKind::Cleaned | FileKind::NewPacked | FileKind::NewLog),
                )) => {
                    store
                        .disk()
                        .remove(&file_path(directory, base, kind))
                        .await?;
                }
                Some((_, FileKind::OffsetIndex | FileKind::TimeIndex | FileKind::Swap)) | None => {}
            }
        }
        let mut packed = BTreeMap::new();
        for (base, file_bytes) in found {
            if let Some(log_bytes) = lengths.get(&base) {
                match remove_duplicate(store, directory, base, *log_bytes).await {
                    Ok(()) => continue,
                    // The packed file was verified, so the log file is the one whose length is
                    // wrong.
                    Err(SegmentError::Corrupt(damage)) if salvages => {
                        store.disk().remove(&damage.file).await?
                    }
                    Err(error) if salvages && error.damage().is_some() => {
                        store
                            .disk()
                            .remove(&file_path(directory, base, FileKind::Packed))
                            .await?;
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            let place = known.binary_search_by_key(&base, |one| one.base_offset);
            let listed = place.ok().and_then(|place| known.get(place));
            let length = match listed.filter(|_| file_bytes > PACKED_HEADER_BYTES.into()) {
                Some(listed) => Some(listed.size_bytes.into()),
                None => match unpacked_bytes(store, directory, base).await {
                    Err(error) if salvages && error.damage().is_some() => None,
                    length => length?,
                },
            };
            // A corrupt file counts as empty, which is an error if the log needs it.
            lengths.insert(base, length.unwrap_or(0));
            packed.insert(base, u32::try_from(file_bytes.max(1)).unwrap_or(u32::MAX));
        }
        let lengths = lengths.into_iter().collect();
        Ok(Self { lengths, packed })
    }

    /// The path of the segment that begins at `base_offset`.
    pub(super) fn path(&self, directory: &str, base_offset: i64) -> String {
        match self.packed.contains_key(&base_offset) {
            true => file_path(directory, base_offset, FileKind::Packed),
            false => file_path(directory, base_offset, FileKind::Log),
        }
    }

    /// Marks the packed ones among segments that the budget has counted by their batches.
    pub(super) fn mark_packed<D: Disk>(
        &self,
        store: &SegmentStore<D>,
        closed: &mut [ClosedSegment],
    ) {
        for segment in closed {
            if let Some(packed_bytes) = self.packed.get(&segment.base_offset) {
                store.set_packed_bytes(segment, *packed_bytes);
            }
        }
    }
}

/// `None` if the file is corrupt.
async fn unpacked_bytes<D: Disk>(
    store: &SegmentStore<D>,
    directory: &Rc<str>,
    base_offset: i64,
) -> Result<Option<u64>, SegmentError> {
    match store
        .open_packed(directory, base_offset, FileKind::Packed)
        .await
    {
        Ok(source) => Ok(source.packed.map(|file| file.size_bytes().into())),
        Err(SegmentError::Corrupt(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Removes a packed file beside a log file that has the same batches.
async fn remove_duplicate<D: Disk>(
    store: &SegmentStore<D>,
    directory: &Rc<str>,
    base_offset: i64,
    log_bytes: u64,
) -> Result<(), SegmentError> {
    let path = |kind| file_path(directory, base_offset, kind);
    match unpacked_bytes(store, directory, base_offset).await? {
        Some(bytes) if bytes != log_bytes => Err(SegmentError::Corrupt(Corrupt {
            file: path(FileKind::Log),
            position: log_bytes.min(bytes),
            expected: format!("no file, or the {bytes} bytes of the packed one beside it"),
            got: format!("{log_bytes} bytes"),
        })),
        Some(_) | None => Ok(store.disk().remove(&path(FileKind::Packed)).await?),
    }
}
