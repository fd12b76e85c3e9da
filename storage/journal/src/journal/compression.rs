//! Compressed commits: one entry that holds all others as a zstd frame.
//!
//! Layout: docs/formats/journal.md "Compressed commits".

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::limits::COMMIT_BYTES_MAXIMUM;
use zstd::zstd_safe::{CCtx, CParameter};

use super::format::{COMMIT_HEADER_BYTES, ENTRY_HEADER_BYTES, Reader};

/// The kind of that entry, its padding, and the slot of no log.
const ENTRY_START: [u8; 8] = [16, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];

/// The two lengths in front of the frame.
const LENGTHS_BYTES: usize = 8;

/// The bytes of the smallest record. A salvage assumes one record at most for each lost byte, so a
/// commit that shrinks further is filled up.
const RATIO_MAX: usize = 7;

/// Unlike zeros, it does not look like a sector that was never written.
const FILLER: u8 = 0x55;

/// A window of 32 KiB holds a hundred readings, and keeps the context near 250 KB.
const WINDOW_LOG: u32 = 15;

/// Compresses the commits of one journal. It takes memory from its first use on.
#[derive(Default)]
pub(super) struct Compressor {
    context: Option<CCtx<'static>>,
    frame: Vec<u8>,
}

impl Compressor {
    /// Replaces the entries of an unsealed commit if that saves a sixteenth of them.
    pub(super) fn compress(&mut self, commit: &mut AlignedBuffer) -> Option<()> {
        let entries = commit.as_slice().get(COMMIT_HEADER_BYTES..)?;
        if self.context.is_none() {
            let mut context = CCtx::try_create()?;
            context
                .set_parameter(CParameter::CompressionLevel(1))
                .ok()?;
            context
                .set_parameter(CParameter::WindowLog(WINDOW_LOG))
                .ok()?;
            self.context = Some(context);
        }
        let entry_bytes = entries.len();
        self.frame.clear();
        self.frame.reserve_exact(entry_bytes.next_power_of_two());
        let frame_bytes = self
            .context
            .as_mut()?
            .compress2(&mut self.frame, entries)
            .ok()?;
        self.frame
            .resize(frame_bytes.max(entry_bytes.div_ceil(RATIO_MAX)), FILLER);
        let body_bytes = LENGTHS_BYTES + self.frame.len();
        if ENTRY_HEADER_BYTES + body_bytes > entry_bytes - (entry_bytes >> 4) {
            return None;
        }
        let narrow = |bytes| u32::try_from(bytes).ok();
        let lengths = [
            narrow(body_bytes)?,
            narrow(entry_bytes)?,
            narrow(frame_bytes)?,
        ];
        commit.set_len(COMMIT_HEADER_BYTES);
        commit.extend_from_slice(&ENTRY_START);
        commit.extend_from_slice(lengths.map(u32::to_le_bytes).as_flattened());
        commit.extend_from_slice(&self.frame);
        Some(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.frame.capacity() + self.context.as_ref().map_or(0, CCtx::sizeof)
    }
}

impl std::fmt::Debug for Compressor {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Compressor").finish_non_exhaustive()
    }
}

/// The entries of a compressed commit; `None` for any other, and for a malformed one.
pub(super) fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(stored.strip_prefix(&ENTRY_START)?);
    let (body_bytes, entry_bytes, frame_bytes) = (reader.u32()?, reader.u32()?, reader.u32()?);
    if body_bytes as usize != stored.len() - ENTRY_HEADER_BYTES
        || entry_bytes > COMMIT_BYTES_MAXIMUM
    {
        return None;
    }
    let entries = zstd::bulk::decompress(reader.take(frame_bytes as usize)?, entry_bytes as usize);
    entries
        .ok()
        .filter(|entries| entries.len() == entry_bytes as usize)
}

#[cfg(test)]
mod tests {
    use super::{AlignedBuffer, COMMIT_HEADER_BYTES, Compressor, RATIO_MAX, decompress};

    fn stored(compressor: &mut Compressor, entries: &[u8]) -> Vec<u8> {
        let mut commit = AlignedBuffer::with_capacity(COMMIT_HEADER_BYTES + entries.len());
        commit.set_len(COMMIT_HEADER_BYTES);
        commit.extend_from_slice(entries);
        compressor.compress(&mut commit);
        commit.as_slice()[COMMIT_HEADER_BYTES..].to_vec()
    }

    #[test]
    fn entries_shrink_within_bounds_or_stay_as_they_are() {
        let mut compressor = Compressor::default();
        let noise = (0..1024_u32).flat_map(|n| crc32c::crc32c(&n.to_le_bytes()).to_le_bytes());
        let noise: Vec<u8> = noise.collect();
        assert_eq!(stored(&mut compressor, &noise), noise);
        assert_eq!(decompress(&noise), None);
        let entries = b"reading".repeat(30_000);
        let mut small = stored(&mut compressor, &entries);
        assert!((entries.len()..entries.len() + 200).contains(&(small.len() * RATIO_MAX)));
        assert!(compressor.memory_bytes() < 600_000);
        assert_eq!(decompress(&small), Some(entries));
        for position in 0..20 {
            small[position] ^= 0x40;
            assert_eq!(decompress(&small), None, "byte {position}");
            small[position] ^= 0x40;
        }
    }
}
