//! The blocks of an object, in the format of packed segments.

use bytes::Bytes;
use kafka_lite::record_batch::BatchView;
use storage_segments::block;
use storage_segments::block::{BLOCK_BYTES, BlockEntry, BlockWriter};

use crate::footer::{Block, Footer, ObjectRef};
use crate::limits::{OBJECT_ABORTED_MAX, OBJECT_BLOCKS_MAX, UNPACKED_BYTES_MAX};

/// An object that is being built.
pub(crate) struct ObjectWriter {
    pub(crate) footer: Footer,
    target_bytes: usize,
    body: Vec<u8>,
    block: BlockWriter,
}

impl ObjectWriter {
    /// Continues `footer`, which has no blocks and ends where the first one will begin.
    pub(crate) fn new(footer: Footer, target_bytes: usize) -> Self {
        Self {
            footer,
            target_bytes,
            body: Vec::new(),
            block: BlockWriter::new(),
        }
    }

    /// How many bytes of batches the next block should get.
    pub(crate) fn block_bytes(&self) -> usize {
        BLOCK_BYTES.min(self.target_bytes)
    }

    /// Whether another block like the last one would exceed a limit.
    pub(crate) fn is_full(&self) -> bool {
        let last_bytes = self
            .footer
            .blocks
            .last()
            .map_or(0, |last| last.size_bytes as usize);
        self.body.len() + last_bytes > self.target_bytes
            || self.footer.blocks.len() >= OBJECT_BLOCKS_MAX
            || self.footer.aborted.len() >= OBJECT_ABORTED_MAX
    }

    /// Verifies the batches of one read and adds them as one or more blocks.
    pub(crate) fn add(&mut self, pieces: &[Bytes]) -> Result<(), String> {
        for mut rest in pieces.iter().map(Bytes::as_ref) {
            while !rest.is_empty() {
                let offset = self.footer.id.end_offset;
                let corrupt = |reason| format!("the local batch at offset {offset} {reason}");
                let split = BatchView::split_first(rest).ok().flatten();
                let (batch, after) = split.ok_or_else(|| corrupt("is malformed"))?;
                batch
                    .check_crc()
                    .map_err(|_| corrupt("has a wrong checksum"))?;
                let header = batch.header();
                // Only the first batch may begin below the log start.
                let is_first = self.footer.blocks.is_empty() && self.block.is_empty();
                if header.next_offset() <= offset || header.base_offset < offset && !is_first {
                    return Err(corrupt("has a wrong base offset"));
                }
                if !self.block.fits(header.size_bytes) {
                    self.finish_block()?;
                }
                self.block.push(header, batch.bytes());
                self.footer.id.end_offset = header.next_offset();
                self.footer.last_batch = (header.crc, header.partition_leader_epoch);
                rest = after;
            }
        }
        self.finish_block()
    }

    fn finish_block(&mut self) -> Result<(), String> {
        if self.block.is_empty() {
            return Ok(());
        }
        let entry = self.block.finish(&mut self.body);
        let entry = entry.map_err(|error| format!("failed to compress a block: {error}"))?;
        self.footer.total_bytes += u64::from(entry.unpacked_bytes);
        self.footer.blocks.push(Block {
            base_offset: entry.base_offset,
            end_offset: entry.next_offset,
            max_timestamp: entry.max_timestamp,
            size_bytes: entry.stored_bytes,
            unpacked_bytes: entry.unpacked_bytes,
            crc: entry.crc,
        });
        Ok(())
    }

    /// The whole object.
    pub(crate) fn finish(mut self) -> (ObjectRef, Footer, Bytes) {
        let encoded = self.footer.encode();
        self.body.reserve_exact(encoded.len());
        self.body.extend_from_slice(&encoded);
        let object = ObjectRef {
            id: self.footer.id,
            size_bytes: u32::try_from(self.body.len()).unwrap_or(u32::MAX),
            footer_bytes: u32::try_from(encoded.len()).unwrap_or(u32::MAX),
        };
        (object, self.footer, self.body.into())
    }
}

/// The batches of a block.
pub(crate) fn unpack(stored: &[u8], block: &Block) -> Result<Vec<u8>, String> {
    let entry = BlockEntry {
        base_offset: block.base_offset,
        next_offset: block.end_offset,
        max_timestamp: block.max_timestamp,
        stored_bytes: block.size_bytes,
        unpacked_bytes: block.unpacked_bytes.min(UNPACKED_BYTES_MAX),
        crc: block.crc,
    };
    let mut batches = Vec::new();
    let unpacked = block::unpack(&entry, stored, &mut batches);
    unpacked.map_err(|error| format!("at offset {} it has {error}", block.base_offset))?;
    Ok(batches)
}
