//! Finds intact batches where ordinary reads cannot: in a halted log, and in the directories that a
//! rebuild has set aside. An offset and a term identify a record on any node (Raft §5.3).

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use storage_segments::disk::{Clock, Disk, DiskError};
use storage_segments::segment::{FileKind, Holding, IntactFile, SegmentFile, parse_file_name};

use crate::errors::ChangeError;
use crate::partition::PartitionLog;
use crate::partition::change::remove_log_files;

/// Remembers the file that was read last, because opening one reads all of it.
pub struct IntactCache<D: Disk>(Option<Box<IntactFile<D>>>);

impl<D: Disk> Default for IntactCache<D> {
    fn default() -> Self {
        Self(None)
    }
}

impl<D: Disk> std::fmt::Debug for IntactCache<D> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.as_ref().map(|open| &open.file).fmt(formatter)
    }
}

/// Kind and length of the file at each base offset.
type Listing = BTreeMap<i64, Option<(FileKind, u64)>>;

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// The term of the record at `offset`, and the offset of the next side entry or `i64::MAX`.
    pub fn term_run(&self, offset: i64) -> Option<(u32, i64)> {
        self.with_stored_side_table(|side| {
            let next = side.entries().iter().find(|entry| entry.offset > offset);
            Some((
                side.term_at_offset(offset)?,
                next.map_or(i64::MAX, |entry| entry.offset),
            ))
        })
    }

    /// What this halted log has at the start of `wanted`, whose records are all of `term` here.
    ///
    /// # Errors
    /// A failure that is no lasting damage; the call may be repeated.
    pub async fn read_intact(
        &self,
        cache: &mut IntactCache<D>,
        wanted: Range<i64>,
        term: u32,
    ) -> Result<Holding, ChangeError> {
        match self.read_buffered(&wanted, term) {
            Holding::Missing(end) => {
                let files = self.segment_files().await?;
                self.read_files(cache, files, wanted.start..end, term).await
            }
            found @ (Holding::Batches(..) | Holding::Deleted(_)) => Ok(found),
        }
    }

    /// The same for the files in a `directory` that was set aside.
    ///
    /// # Errors
    /// As [`Self::read_intact`].
    pub async fn read_set_aside(
        &self,
        cache: &mut IntactCache<D>,
        directory: &str,
        (wanted, term): (Range<i64>, u32),
    ) -> Result<Holding, ChangeError> {
        let listing = list(&self.shared.disk, directory).await?;
        let files = in_order(&directory.into(), &listing);
        self.read_files(cache, files, wanted, term).await
    }

    /// Whether `path` ends with the name that this log's directory has in some generation.
    pub fn is_own_directory(&self, path: &str) -> bool {
        let name = path.rsplit('/').next().unwrap_or(path);
        let generation = name
            .rsplit_once('.')
            .and_then(|(_, digits)| digits.parse().ok());
        let own = self.log.directory_of(generation.unwrap_or(0));
        own.rsplit('/').next() == Some(name)
    }

    /// Removes the segments in a `directory` that was set aside.
    ///
    /// # Errors
    /// The failure of the disk.
    pub async fn remove_set_aside(&self, directory: &str) -> Result<(), DiskError> {
        remove_log_files(&self.shared.disk, directory).await
    }

    async fn read_files(
        &self,
        cache: &mut IntactCache<D>,
        files: Vec<SegmentFile>,
        wanted: Range<i64>,
        term: u32,
    ) -> Result<Holding, ChangeError> {
        let file = match files
            .into_iter()
            .find(|file| file.offsets.end > wanted.start)
        {
            Some(file) if file.offsets.start <= wanted.start => file,
            Some(file) => return Ok(Holding::Missing(file.offsets.start.min(wanted.end))),
            None => return Ok(Holding::Missing(wanted.end)),
        };
        let mut open = match cache.0.take().filter(|open| open.file == file) {
            Some(open) => open,
            None => Box::new(IntactFile::open(&self.shared.store, file).await?),
        };
        let found = open.read(wanted, term).await?;
        cache.0 = Some(open);
        Ok(found)
    }

    /// The batch of the append buffer at the start of `wanted`.
    pub(super) fn read_buffered(&self, wanted: &Range<i64>, term: u32) -> Holding {
        let state = self.log.state.borrow();
        let is_placeholder = |bytes: &[u8]| {
            kafka_lite::record_batch::BatchHeader::decode(bytes)
                .is_ok_and(|one| one.is_placeholder())
        };
        let batch = state.buffer.iter().find(|one| {
            wanted.contains(&one.last_offset) && one.term == term && !is_placeholder(&one.bytes)
        });
        match batch {
            Some(one) if one.base_offset <= wanted.start => {
                Holding::Batches(one.contiguous(), one.last_offset + 1)
            }
            Some(one) => Holding::Missing(one.base_offset),
            None => Holding::Missing(wanted.end),
        }
    }

    /// The segments that the log knows or its directory has. Where neither has one, a segment
    /// without a file fills the offsets.
    pub(super) async fn segment_files(&self) -> Result<Vec<SegmentFile>, DiskError> {
        let directory = self.log.directory();
        let mut listing = list(&self.shared.disk, &directory).await?;
        let state = self.log.state.borrow();
        // Recovery ends the active segment at the first damage.
        let active = state.segments.active.as_ref();
        let active = active.filter(|one| state.lasting_side.is_none() && one.end_position() > 0);
        let active = active.map(|active| active.closed_facts());
        let mut sizes = BTreeMap::new();
        for known in state.segments.closed.iter().chain(&active) {
            let size = u64::from(known.size_bytes);
            let agrees = match *listing.entry(known.base_offset).or_default() {
                Some((FileKind::Packed, _)) => known.is_packed(),
                Some((_, length)) if Some(*known) == active => length >= size,
                Some((_, length)) => length == size && !known.is_packed(),
                None => false,
            };
            sizes.insert(
                known.base_offset,
                (known.next_offset, agrees.then_some(known.size_bytes)),
            );
            listing.entry(known.next_offset).or_default();
        }
        // The sources that an interrupted compaction has left.
        listing.retain(|base, _| {
            sizes
                .range(..base)
                .next_back()
                .is_none_or(|(_, (end, _))| end <= base)
        });
        if sizes.is_empty() && listing.keys().all(|base| *base > state.log_start_offset) {
            listing.insert(state.log_start_offset, None);
        }
        let mut files = in_order(&directory, &listing);
        for file in &mut files {
            file.size_bytes = sizes.get(&file.offsets.start).and_then(|(_, size)| *size);
        }
        Ok(files)
    }
}

async fn list<D: Disk>(disk: &D, directory: &str) -> Result<Listing, DiskError> {
    let mut listing = Listing::new();
    for entry in disk.list(directory).await? {
        // A log file sorts before a packed one, and readers prefer it too.
        if let Some((base, kind @ (FileKind::Log | FileKind::Packed))) =
            parse_file_name(&entry.name)
        {
            listing
                .entry(base)
                .or_insert(Some((kind, entry.length_bytes)));
        }
    }
    Ok(listing)
}

fn in_order(directory: &Rc<str>, listing: &Listing) -> Vec<SegmentFile> {
    let ends = listing.keys().copied().skip(1).chain([i64::MAX]);
    let files = listing
        .iter()
        .zip(ends)
        .map(|((base, found), end)| SegmentFile {
            directory: Rc::clone(directory),
            offsets: *base..end,
            found: *found,
            size_bytes: None,
        });
    files.collect()
}
