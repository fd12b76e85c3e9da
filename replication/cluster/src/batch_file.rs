//! A file of record batches outside the log engine: the form of a single node's second copies.
//!
//! Layout            docs/formats/second-copies.md

use bytes::{Bytes, BytesMut};
use kafka_lite::record_batch::{BatchError, BatchView, DecompressLimits, Record};
use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::disk::{Disk, DiskError, OpenMode, Resize};
use storage_segments::error::Corrupt;

/// Bytes that are read at a time.
const READ_BYTES: u32 = 64 << 10;

/// A longer batch has a corrupt length: internal topics accept far less.
const BATCH_BYTES_MAX: usize = 16 << 20;

const READ: OpenMode = OpenMode {
    create: false,
    write: false,
    durable: false,
    direct: false,
};
const CREATE: OpenMode = OpenMode {
    create: true,
    write: true,
    ..READ
};

/// Reads the intact batches of a file. A missing file has none.
pub(crate) struct BatchReader<D: Disk> {
    disk: D,
    path: String,
    /// `None` once nothing more can be read.
    file: Option<D::File>,
    buffer: BytesMut,
    /// Where `buffer` begins in the file.
    pub(crate) position: u64,
    /// The first corrupt batch or failed read.
    pub(crate) damage: Option<Corrupt>,
}

impl<D: Disk> BatchReader<D> {
    pub(crate) async fn open(disk: &D, path: &str) -> Self {
        let mut reader = Self {
            disk: disk.clone(),
            path: path.to_owned(),
            file: None,
            buffer: BytesMut::new(),
            position: 0,
            damage: None,
        };
        match disk.open(path, READ).await {
            Ok(file) => reader.file = Some(file),
            Err(DiskError::NotFound { .. }) => {}
            Err(error) => reader.note_damage(&error),
        }
        reader
    }

    /// The next batch with a valid checksum.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            match BatchView::split_first(&self.buffer) {
                Ok(Some((view, _))) => {
                    let (size, checked) = (view.header().size_bytes, view.check_crc());
                    let checked = checked.inspect_err(|error| self.note_damage(error));
                    let batch = self.buffer.split_to(size).freeze();
                    self.position += size as u64;
                    if checked.is_ok() {
                        return Some(batch);
                    }
                }
                Ok(None) | Err(BatchError::Truncated { .. }) => self.read_more().await?,
                Err(error) => {
                    self.note_damage(&error);
                    return None;
                }
            }
        }
    }

    /// Whether the file was read to its end and held only whole, intact batches.
    pub(crate) fn was_intact(&self) -> bool {
        self.file.is_none() && self.damage.is_none() && self.buffer.is_empty()
    }

    async fn read_more(&mut self) -> Option<()> {
        let file = self
            .file
            .take()
            .filter(|_| self.buffer.len() < BATCH_BYTES_MAX)?;
        let position = self.position + self.buffer.len() as u64;
        let buffer = AlignedBuffer::with_capacity(READ_BYTES as usize);
        let (count, buffer) = self.disk.read(&file, position, buffer, READ_BYTES).await;
        let count = count.inspect_err(|error| self.note_damage(error)).ok()?;
        self.buffer.extend_from_slice(buffer.as_slice());
        self.file = (count == READ_BYTES).then_some(file);
        Some(())
    }

    fn note_damage(&mut self, error: &dyn std::error::Error) {
        self.damage.get_or_insert_with(|| Corrupt {
            file: self.path.clone(),
            position: self.position,
            expected: "a valid record batch".to_owned(),
            got: error.to_string(),
        });
    }
}

/// Replaces a file completely or not at all, with new blocks.
pub(crate) struct Replacement<'a, D: Disk> {
    disk: &'a D,
    path: &'a str,
    file: D::File,
    length: u64,
}

impl<'a, D: Disk> Replacement<'a, D> {
    pub(crate) async fn begin(disk: &'a D, path: &'a str) -> Result<Self, DiskError> {
        let file = disk.open(&format!("{path}.new"), CREATE).await?;
        disk.resize(&file, Resize::SetLength(0)).await?;
        Ok(Self {
            disk,
            path,
            file,
            length: 0,
        })
    }

    /// See [`Disk::reserve_own_pages`]. It precedes the first append.
    pub(crate) async fn reserve_own_pages(&self) {
        self.disk.reserve_own_pages(&self.file, 0).await;
    }

    pub(crate) async fn append(&mut self, batch: &[u8]) -> Result<(), DiskError> {
        let mut buffer = AlignedBuffer::with_capacity(batch.len());
        buffer.extend_from_slice(batch);
        self.disk.write(&self.file, self.length, buffer).await.0?;
        self.length += batch.len() as u64;
        Ok(())
    }

    /// Returns the length of the file, which is durable.
    pub(crate) async fn finish(self) -> Result<u64, DiskError> {
        self.disk.sync(&self.file).await?;
        self.disk
            .rename(&format!("{}.new", self.path), self.path)
            .await?;
        Ok(self.length)
    }
}

/// Removes a file that may be missing.
pub(crate) async fn remove(disk: &impl Disk, path: &str) -> Result<(), DiskError> {
    match disk.remove(path).await {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

/// The first result of `find` among the records of a batch, if that is intact.
pub(crate) fn find_record<T>(batch: &[u8], find: impl FnMut(Record<'_>) -> Option<T>) -> Option<T> {
    let (view, mut scratch) = (BatchView::new(batch).ok()?, Vec::new());
    view.check_crc().ok()?;
    let records = view.records(&DecompressLimits::default(), &mut scratch);
    records.ok()?.map_while(Result::ok).find_map(find)
}
