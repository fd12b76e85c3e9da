//! Writes the packed file of a closed segment, and a log file out of a packed one.
//!
//! What it is not    the choice of the segment, nor its turn in the log (`partition/pack.rs`).
//! Invariants        1. a file gets its final name only when it is durable, and a packed one only
//!                   when it has been read back.
//!                   2. the old file goes after that, so a crash leaves one or both, and both hold
//!                   the same batches.
//! Layout            docs/formats/packed-segment.md.

use std::rc::Rc;

use kafka_lite::record_batch::BatchHeader;

use crate::aligned_buffer::AlignedBuffer;
use crate::block::{BLOCK_BYTES, BlockIndex, BlockWriter};
use crate::compaction::BatchStream;
use crate::disk::{Disk, DiskError, OpenMode, Operation, Resize, Shortage};
use crate::index::SegmentIndex;
use crate::limits::{
    PACKED_BATCH_BYTES_MAX, PACKED_INDEX_INTERVAL_BYTES, SCAN_WINDOW_BYTES, SEGMENT_BLOCK_BYTES,
};
use crate::segment::packed::{PACKED_HEADER_BYTES, PackedHeader, encode_footer, position};
use crate::segment::store::remove_if_there;
use crate::segment::{
    ClosedSegment, FileKind, SegmentError, SegmentReader, SegmentStore, file_path,
    remove_index_files,
};

const PAGE_BYTES: usize = SEGMENT_BLOCK_BYTES as usize;

/// About what the header and the footer of a small file take.
const FRAMING_BYTES: u64 = 128;

/// What a step of a [`Packer`] has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More blocks follow.
    More,
    /// All batches are in blocks.
    Done,
    /// The blocks so far shrink by less than a third, or a batch is too large for one.
    NotWorthwhile,
}

/// Compresses a segment, one block at a time.
pub struct Packer<'a, D: Disk> {
    batches: BatchStream<'a, D>,
    writer: BlockWriter,
    blocks: BlockIndex,
    index: SegmentIndex,
    /// CRC-32C of all batches so far.
    crc: u32,
    /// Bytes of the file that the output has not taken yet.
    pending: Vec<u8>,
}

impl<'a, D: Disk> Packer<'a, D> {
    pub fn new(store: &'a SegmentStore<D>, reader: &'a SegmentReader<D>) -> Self {
        Self {
            batches: BatchStream::new(reader, store.pacer(), 0),
            writer: BlockWriter::new(),
            blocks: BlockIndex::default(),
            index: SegmentIndex::new(reader.source.base_offset, PACKED_INDEX_INTERVAL_BYTES),
            crc: 0,
            pending: vec![0; PACKED_HEADER_BYTES as usize],
        }
    }

    /// Reads and verifies batches until a block is complete. It writes nothing.
    pub async fn step(&mut self) -> Result<Progress, SegmentError> {
        let mut progress = Progress::Done;
        while let Some((position, batch)) = self.batches.next().await? {
            let header = BatchHeader::decode(&batch).ok();
            let Some(header) = header.filter(|_| batch.len() <= PACKED_BATCH_BYTES_MAX as usize)
            else {
                return Ok(Progress::NotWorthwhile);
            };
            if !self.writer.fits(batch.len()) {
                self.finish_block()?;
                self.index.force_entry();
                progress = Progress::More;
            }
            self.index.note_batch(position, &header);
            self.writer.push(&header, &batch);
            self.crc = crc32c::crc32c_append(self.crc, &batch);
            if progress == Progress::More {
                break;
            }
        }
        if progress == Progress::Done && !self.writer.is_empty() {
            self.finish_block()?;
        }
        let stored_bytes = self.blocks.stored_bytes() + FRAMING_BYTES;
        // A short block before a large batch says nothing about the segment.
        let is_telling =
            progress == Progress::Done || self.blocks.unpacked_bytes() >= BLOCK_BYTES as u64 >> 1;
        match is_telling && stored_bytes * 3 > self.blocks.unpacked_bytes() * 2 {
            true => Ok(Progress::NotWorthwhile),
            false => Ok(progress),
        }
    }

    fn finish_block(&mut self) -> Result<(), DiskError> {
        let entry = self.writer.finish(&mut self.pending);
        self.blocks.push(entry.map_err(|error| DiskError::Io {
            operation: Operation::Other("pack"),
            path: "a segment".to_owned(),
            code: None,
            reason: error.to_string(),
        })?);
        Ok(())
    }

    /// Hands the blocks so far to `output`.
    pub async fn write(&mut self, output: &mut NewFile<D>) -> Result<(), DiskError> {
        output.append(&self.pending).await?;
        self.pending.clear();
        Ok(())
    }

    /// Completes the file after [`Progress::Done`], and reads it back. Returns its length.
    pub async fn finish(mut self, output: &mut NewFile<D>) -> Result<u32, SegmentError> {
        self.write(output).await?;
        drop(self.writer);
        self.index.note_largest_timestamp();
        let footer = encode_footer(&self.blocks, &self.index);
        let header = PackedHeader::encode(position(output.length_bytes), &footer);
        output.append(&footer).await?;
        output.first_page.splice(..header.len(), header);
        output.finish().await?;
        let expected = (position(self.blocks.unpacked_bytes()), self.crc);
        let reason = match output.read_back().await {
            Ok(found) if found == expected => return Ok(position(output.length_bytes)),
            Ok(_) => "it holds other bytes than were written".to_owned(),
            // Not an error of the log, whose own file is intact.
            Err(error) => error.to_string(),
        };
        Err(SegmentError::Disk(DiskError::Io {
            operation: Operation::Other("verify"),
            path: output.path(),
            code: None,
            reason,
        }))
    }
}

/// A file of a segment under a name that no reader opens. Its space may come from the reserve.
pub struct NewFile<D: Disk> {
    store: SegmentStore<D>,
    directory: Rc<str>,
    base_offset: i64,
    kind: FileKind,
    file: D::File,
    /// Written last, because a header is known only then.
    first_page: Vec<u8>,
    /// The bytes from `rest_position` on.
    rest: Vec<u8>,
    rest_position: u64,
    length_bytes: u64,
    scratch_bytes: u64,
}

impl<D: Disk> NewFile<D> {
    /// Creates the file, or empties a leftover.
    pub async fn create(
        store: &SegmentStore<D>,
        directory: &Rc<str>,
        base_offset: i64,
        kind: FileKind,
    ) -> Result<Self, DiskError> {
        let mode = OpenMode {
            create: true,
            write: true,
            durable: false,
            direct: true,
        };
        let path = file_path(directory, base_offset, kind);
        let file = store.disk().open(&path, mode).await?;
        store.disk().resize(&file, Resize::SetLength(0)).await?;
        Ok(Self {
            store: store.clone(),
            directory: Rc::clone(directory),
            base_offset,
            kind,
            file,
            first_page: Vec::new(),
            rest: Vec::new(),
            rest_position: PAGE_BYTES as u64,
            length_bytes: 0,
            scratch_bytes: 0,
        })
    }

    fn path(&self) -> String {
        file_path(&self.directory, self.base_offset, self.kind)
    }

    async fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        if !self.store.budget().take_scratch(bytes.len() as u64, true) {
            return Err(DiskError::Full {
                shortage: Shortage::Device,
                operation: Operation::Write,
                path: self.path(),
            });
        }
        self.scratch_bytes += bytes.len() as u64;
        self.length_bytes += bytes.len() as u64;
        let (first, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - self.first_page.len()));
        self.first_page.extend_from_slice(first);
        self.rest.extend_from_slice(rest);
        self.write_rest(false).await
    }

    /// Writes whole pieces, and the last partial one if `is_last`.
    async fn write_rest(&mut self, is_last: bool) -> Result<(), DiskError> {
        loop {
            let piece_bytes = self.store.pacer().limit_bytes(SCAN_WINDOW_BYTES as usize);
            let length = piece_bytes.min(self.rest.len());
            if length == 0 || length < piece_bytes && !is_last {
                return Ok(());
            }
            let piece = self.rest.get(..length).unwrap_or_default();
            self.write_at(self.rest_position, piece).await?;
            self.rest.drain(..length);
            self.rest_position += length as u64;
        }
    }

    async fn write_at(&self, position: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let mut buffer = AlignedBuffer::with_capacity(bytes.len().next_multiple_of(PAGE_BYTES));
        buffer.extend_from_slice(bytes);
        buffer.pad_to(PAGE_BYTES);
        let _disk_turn = self.store.pacer().turn().await;
        self.store
            .disk()
            .write(&self.file, position, buffer)
            .await
            .0
    }

    async fn finish(&mut self) -> Result<(), DiskError> {
        self.write_rest(true).await?;
        self.write_at(0, &self.first_page).await?;
        let (disk, length) = (self.store.disk(), Resize::SetLength(self.length_bytes));
        let _disk_turn = self.store.pacer().turn().await;
        disk.resize(&self.file, length).await?;
        disk.sync(&self.file).await
    }

    /// The length and the CRC-32C of the batches in the packed file.
    async fn read_back(&self) -> Result<(u32, u32), SegmentError> {
        let store = &self.store;
        let source = store.open_packed(&self.directory, self.base_offset, self.kind);
        let source = source.await?;
        let size_bytes = source.packed.as_ref().map_or(0, |file| file.size_bytes());
        let (mut start, mut crc) = (0, 0);
        while start < size_bytes {
            let _disk_turn = store.pacer().turn().await;
            let end = size_bytes.min(start + SCAN_WINDOW_BYTES);
            let bytes = source.read_range(start, end).await?;
            crc = crc32c::crc32c_append(crc, &bytes);
            start += position(bytes.len() as u64);
        }
        Ok((size_bytes, crc))
    }

    /// Gives the finished file its name as a `kind`.
    pub async fn publish(&self, kind: FileKind) -> Result<(), DiskError> {
        let path = file_path(&self.directory, self.base_offset, kind);
        self.store.disk().rename(&self.path(), &path).await
    }

    /// Removes a file that was not published. If that fails, the next start does it.
    pub async fn discard(self) {
        if let Err(error) = remove_if_there(self.store.disk(), &self.path()).await {
            tracing::debug!(%error, "failed to remove an unfinished file");
        }
    }
}

impl<D: Disk> Drop for NewFile<D> {
    fn drop(&mut self) {
        self.store.budget().give_back_scratch(self.scratch_bytes);
    }
}

impl<D: Disk> SegmentStore<D> {
    /// Removes the log file and the index files of a segment that has a packed file.
    pub async fn remove_unpacked(
        &self,
        directory: &str,
        base_offset: i64,
    ) -> Result<(), DiskError> {
        remove_index_files(self.disk(), directory, base_offset).await?;
        let path = file_path(directory, base_offset, FileKind::Log);
        remove_if_there(self.disk(), &path).await
    }

    /// Writes the log file of a packed segment. The caller removes the packed one.
    pub async fn unpack(
        &self,
        directory: &Rc<str>,
        segment: &ClosedSegment,
    ) -> Result<(), SegmentError> {
        let reader = self.reader(directory, segment).await?;
        let (base_offset, kind) = (segment.base_offset, FileKind::NewLog);
        let mut output = NewFile::create(self, directory, base_offset, kind).await?;
        let copy = async {
            while output.length_bytes < u64::from(segment.size_bytes) {
                let bytes = reader.read(position(output.length_bytes), SCAN_WINDOW_BYTES);
                output.append(&bytes.await?).await?;
            }
            output.finish().await?;
            Ok(output.publish(FileKind::Log).await?)
        };
        let copied = copy.await;
        if copied.is_err() {
            output.discard().await;
        }
        copied
    }
}

/// Removes the packed file of a segment, if it has one.
pub async fn remove_packed_file<D: Disk>(
    disk: &D,
    directory: &str,
    base_offset: i64,
) -> Result<(), DiskError> {
    remove_if_there(disk, &file_path(directory, base_offset, FileKind::Packed)).await
}
