//! The modules that orders name, as records at the centre.
//!
//! A module is split into chunks, which a site stores one by one. Each chunk is compressed alone
//! and cut into pieces. The pieces are in a partition of their own, because a gateway reads its
//! orders from the start after each restart. An [`Index`] among the orders says where they are.
//!
//! Invariant         none of these records is signed: a module counts only if it has the hash that
//!                   a signed order names.
//! Layout            docs/formats/fleet-orders.md

mod download;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use admin_api::site::ApplyRequest;
use serde::{Deserialize, Serialize};

pub use self::download::{Download, Fault, Turn};
use crate::limits::{MODULE_BYTES_MAX, MODULE_CHUNK_BYTES, MODULE_INDEXES_MAX, MODULE_PIECE_BYTES};
use crate::order::{Order, OrderResult, Slot, split_signature};

/// The partition of a topic of orders that has the pieces.
pub const PARTITION: i32 = 1;

const INDEX_PREFIX: &str = "module.";

/// The operator's machine compresses once, and every site's link gains from it.
const ZSTD_LEVEL: i32 = 19;

/// Where the centre has a module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// The size of the module.
    pub bytes: usize,
    /// The offset of the first piece. The others follow without a gap.
    pub offset: u32,
    /// The number of pieces of each chunk.
    pub pieces: Vec<u8>,
}

impl Index {
    /// The key of the record for the module with this SHA-256.
    pub fn key(hash: &str) -> String {
        format!("{INDEX_PREFIX}{hash}")
    }

    /// The value of that record.
    pub fn encode(&self) -> Vec<u8> {
        admin_api::to_json(self).into_bytes()
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let index: Self = serde_json::from_slice(value).ok()?;
        // Bytes that do not compress need one more.
        let counts = 1..=MODULE_CHUNK_BYTES.div_ceil(MODULE_PIECE_BYTES) + 1;
        let is_valid = (1..=MODULE_BYTES_MAX).contains(&index.bytes)
            && index.pieces.len() == index.bytes.div_ceil(MODULE_CHUNK_BYTES)
            && (index.pieces.iter()).all(|count| counts.contains(&usize::from(*count)));
        is_valid.then_some(index)
    }

    /// The number of all its pieces.
    pub fn piece_count(&self) -> u32 {
        self.pieces.iter().copied().map(u32::from).sum()
    }

    /// The offsets of those.
    pub fn offsets(&self) -> Range<i64> {
        let first = i64::from(self.offset);
        first..first + i64::from(self.piece_count())
    }
}

/// The key of the record with the piece of this number.
pub fn piece_key(hash: &str, number: u32) -> String {
    format!("{hash}.{number}")
}

/// A module that is ready to be sent.
#[derive(Clone, Debug)]
pub struct Compressed {
    bytes: usize,
    chunks: Vec<Vec<u8>>,
}

impl Compressed {
    /// Compresses a module.
    ///
    /// # Errors
    /// Those of the library.
    pub fn new(module: &[u8]) -> io::Result<Self> {
        let chunks = module.chunks(MODULE_CHUNK_BYTES);
        let chunks = chunks.map(|chunk| zstd::bulk::compress(chunk, ZSTD_LEVEL));
        Ok(Self {
            bytes: module.len(),
            chunks: chunks.collect::<io::Result<_>>()?,
        })
    }

    /// The values of its records.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        (self.chunks.iter()).flat_map(|chunk| chunk.chunks(MODULE_PIECE_BYTES))
    }

    /// Its index, if the first piece is at `offset`.
    pub fn index(&self, offset: u32) -> Index {
        let counts = (self.chunks.iter()).map(|chunk| chunk.len().div_ceil(MODULE_PIECE_BYTES));
        Index {
            bytes: self.bytes,
            offset,
            pieces: Vec::from_iter(counts.map(|count| u8::try_from(count).unwrap_or(u8::MAX))),
        }
    }
}

/// The indexes in a topic of orders, by the hash of their module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(BTreeMap<String, Index>);

impl Indexes {
    /// Takes the next record of the topic. An invalid index counts as none.
    pub(crate) fn handle_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        let hash = str::from_utf8(key).ok();
        let hash = hash.and_then(|key| key.strip_prefix(INDEX_PREFIX));
        let Some(hash) = hash.filter(|hash| hash.len() == 64) else {
            return;
        };
        self.0.remove(hash);
        if let Some(index) = value.and_then(Index::decode)
            && self.0.len() < MODULE_INDEXES_MAX
        {
            self.0.insert(hash.to_owned(), index);
        }
    }

    /// The index of the module with this hash.
    pub fn get(&self, hash: &str) -> Option<&Index> {
        self.0.get(hash)
    }
}

/// The modules in the topic of one site, as the command sees them.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// Where they are.
    pub indexes: Indexes,
    /// The file in the newest order for settings, whoever has signed it.
    pub newest_text: String,
    /// The file in the order in force, which a new card restores.
    pub text_in_force: String,
}

/// The file in the record of an order. The signature is not checked.
fn text_of(value: &[u8]) -> Option<String> {
    let order: Order = serde_json::from_slice(split_signature(value)?.1).ok()?;
    let request: ApplyRequest = serde_json::from_str(&order.body).ok()?;
    Some(request.text)
}

impl Inventory {
    pub(crate) fn handle_record(&mut self, key: &[u8], value: &[u8]) {
        self.indexes.handle_record(key, Some(value));
        if key == Slot::Settings.key().as_bytes() {
            self.newest_text = text_of(value).unwrap_or_default();
        } else if key == Slot::Settings.result_key().as_bytes()
            && let Some(result) = OrderResult::decode(value)
            && let Some(order) = result.in_force.and_then(|report| report.order_value())
        {
            self.text_in_force = text_of(&order).unwrap_or_default();
        }
    }

    /// The modules that the site cannot need once it gets an order with `next_text`.
    pub fn unused(&self, next_text: &str) -> Vec<(String, Index)> {
        let orders = [next_text, &self.newest_text, &self.text_in_force];
        let mut unused = self.indexes.0.clone();
        unused.retain(|hash, _| !orders.iter().any(|order| order.contains(hash)));
        unused.into_iter().collect()
    }
}
