//! A gateway's download of one module, and which node of a site does it.

use std::time::Duration;

use thiserror::Error;

use super::{Index, piece_key};
use crate::limits::{MODULE_CHUNK_BYTES, MODULE_PIECE_BYTES};

/// Why a module cannot be downloaded until it is sent again. The centre recognises these texts in
/// the results of its sites, so they are part of that format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Fault {
    /// Its index or one of its pieces is gone.
    #[error("the centre does not have it")]
    Missing,
    /// The pieces do not give the module that the order names.
    #[error("the centre's copy is corrupt")]
    Corrupt,
}

/// How far a download is. The site stores whole chunks, so a restart costs at most one.
#[derive(Debug)]
pub struct Download {
    hash: String,
    index: Index,
    /// The first chunk that the site may lack.
    chunk: u16,
    /// The pieces of that chunk that have arrived.
    pieces: Vec<Vec<u8>>,
    /// It relies on a chunk that it has not fetched.
    has_skipped: bool,
    /// Such chunks have given a wrong hash.
    must_fetch_all: bool,
}

impl Download {
    /// A download from the start.
    pub fn new(hash: &str, index: Index) -> Self {
        Self {
            hash: hash.to_owned(),
            index,
            chunk: 0,
            pieces: Vec::new(),
            has_skipped: false,
            must_fetch_all: false,
        }
    }

    /// The number of the next chunk; `None` once the site has all.
    pub fn next_chunk(&self) -> Option<u16> {
        (usize::from(self.chunk) < self.index.pieces.len()).then_some(self.chunk)
    }

    /// The number of pieces before the next one.
    fn done_count(&self) -> u32 {
        let chunks = self.index.pieces.iter().take(self.chunk.into());
        let arrived = u32::try_from(self.pieces.len()).unwrap_or(0);
        chunks.copied().map(u32::from).sum::<u32>() + arrived
    }

    /// The part that has arrived.
    pub fn percent(&self) -> u32 {
        (100 * self.done_count()).div_euclid(self.index.piece_count().max(1))
    }

    fn chunk_bytes(&self) -> usize {
        let before = usize::from(self.chunk) * MODULE_CHUNK_BYTES;
        (self.index.bytes.saturating_sub(before)).min(MODULE_CHUNK_BYTES)
    }

    /// The site has so many bytes stored as the next chunk, from an earlier run or another node.
    /// Returns whether the download skips it.
    pub fn handle_stored(&mut self, bytes: usize) -> bool {
        let is_skipped = !self.must_fetch_all && bytes == self.chunk_bytes();
        if is_skipped {
            self.has_skipped = true;
            self.finish_chunk();
        }
        is_skipped
    }

    fn finish_chunk(&mut self) {
        self.chunk += 1;
        self.pieces.clear();
    }

    /// The offset and the key of the next piece.
    pub fn next_piece(&self) -> (i64, String) {
        let number = self.done_count();
        let offset = self.index.offsets().start + i64::from(number);
        (offset, piece_key(&self.hash, number))
    }

    /// Takes that piece. Returns the chunk that it completes, which the caller must store.
    ///
    /// # Errors
    /// The pieces are not those of a chunk.
    pub fn handle_piece(&mut self, piece: Vec<u8>) -> Result<Option<Vec<u8>>, Fault> {
        if piece.len() > MODULE_PIECE_BYTES {
            return Err(Fault::Corrupt);
        }
        self.pieces.push(piece);
        let count = self.index.pieces.get(usize::from(self.chunk));
        if count.is_some_and(|count| self.pieces.len() < usize::from(*count)) {
            return Ok(None);
        }
        let chunk = zstd::bulk::decompress(&self.pieces.concat(), self.chunk_bytes()).ok();
        let chunk = chunk.filter(|chunk| chunk.len() == self.chunk_bytes());
        self.finish_chunk();
        chunk.map(Some).ok_or(Fault::Corrupt)
    }

    /// All chunks are stored, and do not give the hash. Those of an earlier download may be the
    /// cause, so they are replaced once.
    ///
    /// # Errors
    /// All chunks are of this download.
    pub fn handle_wrong_hash(&mut self) -> Result<(), Fault> {
        if !std::mem::take(&mut self.has_skipped) {
            return Err(Fault::Corrupt);
        }
        (self.chunk, self.must_fetch_all) = (0, true);
        Ok(())
    }
}

/// Lets one node of a site download. The first one may have no link, so each further node takes
/// over if no chunk arrives for a longer time.
#[derive(Debug)]
pub struct Turn {
    takeover_time: Duration,
    /// When another node was last seen to make progress, or could not have.
    idle_since: Duration,
}

impl Turn {
    /// A node waits for `takeover_time` for each node before it.
    pub const fn new(now: Duration, takeover_time: Duration) -> Self {
        Self {
            takeover_time,
            idle_since: now,
        }
    }

    /// Another node has stored a chunk, or the link is closed for all of them.
    pub const fn wait_again(&mut self, now: Duration) {
        self.idle_since = now;
    }

    /// Whether a node downloads that has `rank` running data nodes before it.
    pub fn is_due(&self, now: Duration, rank: u32) -> bool {
        now.saturating_sub(self.idle_since) >= self.takeover_time.saturating_mul(rank)
    }
}
