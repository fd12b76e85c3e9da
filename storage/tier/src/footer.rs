//! The footer of an object: its own blocks, and an index of all earlier objects.
//!
//! The index lists runs of objects, oldest first. A run of level 0 is one object; a run of level
//! n + 1 replaces [`INDEX_FANOUT`] runs of level n. An entry names the last object of its run,
//! whose footer lists the run in more detail. An entry is responsible only for the offsets above
//! the previous entry's end and below the footer's own blocks, which lets a repair replace a part.

use bytes::BufMut;
use kafka_lite::serialize::to_postcard;
use serde::{Deserialize, Serialize};

use crate::key::ObjectId;
use crate::limits::{FOOTER_BYTES_MAX, FOOTER_GUESS_BYTES, INDEX_FANOUT};
use crate::planted::{Bug, is_planted};

/// The last bytes of every object.
const MAGIC: [u8; 4] = *b"SLTO";

const VERSION: u32 = 1;

/// Checksum, size, version and magic.
const TRAILER_BYTES: usize = 16;

/// What is needed to read an object's footer with one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    /// The object.
    pub id: ObjectId,
    /// Its size.
    pub size_bytes: u32,
    /// The size of its footer, with the trailer.
    pub footer_bytes: u32,
}

/// A run of consecutive objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Its last object.
    pub last: ObjectRef,
    /// 0 for a single object.
    pub level: u8,
    /// Its largest timestamp, or -1; `i64::MAX` if that was lost with a footer.
    pub max_timestamp: i64,
    /// Uncompressed bytes of the chain up to its end.
    pub total_bytes: u64,
}

/// One block. Blocks follow each other from the start of the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The offset of its first record.
    pub base_offset: i64,
    /// The offset after its last record.
    pub end_offset: i64,
    /// Its largest timestamp, or -1.
    pub max_timestamp: i64,
    /// Its size in the object.
    pub size_bytes: u32,
    /// The size of its batches.
    pub unpacked_bytes: u32,
    /// CRC-32C of its bytes in the object.
    pub crc: u32,
}

/// An aborted transaction that has records in the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Aborted {
    /// Offset of its first record, which may be in an earlier object.
    pub first_offset: i64,
    /// Offset of its marker, which may be in a later object.
    pub last_offset: i64,
    /// Its producer.
    pub producer_id: i64,
    /// The producer's epoch.
    pub epoch: i16,
}

/// The footer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footer {
    /// The object itself.
    pub id: ObjectId,
    /// The committed head when it was written. It descends from that one.
    pub base: Option<ObjectId>,
    /// The committed log start when it was written.
    pub log_start: i64,
    /// CRC and leader epoch of the chain's last batch, which identify the log's history.
    pub last_batch: (u32, i32),
    /// Uncompressed bytes of the chain, with this object.
    pub total_bytes: u64,
    /// Its blocks; none if it only publishes a log start.
    pub blocks: Vec<Block>,
    /// Ascending.
    pub aborted: Vec<Aborted>,
    /// The earlier objects that end above `log_start`.
    pub index: Vec<Run>,
}

impl ObjectRef {
    /// An object that a listing has named. The size of its footer is a guess.
    pub(crate) fn listed(id: ObjectId, size_bytes: u64) -> Self {
        Self {
            id,
            size_bytes: u32::try_from(size_bytes).unwrap_or(u32::MAX),
            footer_bytes: FOOTER_GUESS_BYTES,
        }
    }
}

impl Run {
    /// The whole chain up to an object whose footer has not been read.
    pub(crate) const fn unknown(last: ObjectRef, total_bytes: u64) -> Self {
        Self {
            last,
            level: 1,
            max_timestamp: i64::MAX,
            total_bytes,
        }
    }
}

impl Footer {
    /// The offset of its own first record, or its end.
    pub(crate) fn first_offset(&self) -> i64 {
        let first = self.blocks.first();
        first.map_or(self.id.end_offset, |block| block.base_offset)
    }

    /// The largest timestamp of its own records, or -1.
    pub fn max_timestamp(&self) -> i64 {
        let timestamps = self.blocks.iter().map(|block| block.max_timestamp);
        timestamps.max().unwrap_or(-1)
    }

    /// Uncompressed bytes of its own records.
    pub fn unpacked_bytes(&self) -> u64 {
        let sizes = self
            .blocks
            .iter()
            .map(|block| u64::from(block.unpacked_bytes));
        sizes.sum()
    }

    /// The object as a run; `None` if it has no blocks. `object` is its own reference.
    pub fn as_run(&self, object: ObjectRef) -> Option<Run> {
        (!self.blocks.is_empty()).then(|| Run {
            last: object,
            level: 0,
            max_timestamp: self.max_timestamp(),
            total_bytes: self.total_bytes,
        })
    }

    /// The index of the object that follows this one.
    pub(crate) fn next_index(&self, object: ObjectRef, log_start: i64) -> Vec<Run> {
        let is_live = |run: &Run| run.last.id.end_offset > log_start;
        let mut index: Vec<Run> = self.index.iter().copied().filter(is_live).collect();
        let Some(mut own) = self.as_run(object).filter(is_live) else {
            return index;
        };
        // What a repair leaves of a run's beginning is found through the repair's footer.
        while let Some(run) = index.pop_if(|run| run.last.id.end_offset > self.first_offset()) {
            own.level = own.level.max(run.level).max(1);
            own.max_timestamp = own.max_timestamp.max(run.max_timestamp);
        }
        loop {
            let higher = index.iter().rposition(|run| run.level > own.level);
            let first = higher.map_or(0, |position| position + 1);
            if index.len() - first + 1 < INDEX_FANOUT {
                index.push(own);
                return index;
            }
            let timestamps = index.drain(first..).map(|run| run.max_timestamp);
            own.max_timestamp = timestamps.fold(own.max_timestamp, i64::max);
            own.level = own.level.saturating_add(1);
        }
    }

    /// Makes it the footer of a repair from `start` on: it keeps the runs with earlier offsets.
    pub(crate) fn rewind(&mut self, start: i64) {
        let mut previous_end = self.log_start;
        let is_earlier =
            |run: &Run| std::mem::replace(&mut previous_end, run.last.id.end_offset) < start;
        self.index.retain(is_earlier);
        self.id.end_offset = start;
    }

    /// Puts a repair into its index, in place of the offsets that the repair holds.
    pub(crate) fn splice(&mut self, object: ObjectRef, repair: &Self) {
        let mut index = repair.next_index(object, self.log_start);
        if !is_planted(Bug::RepairDropsLaterObjects) {
            let is_later = |run: &&Run| run.last.id.end_offset > object.id.end_offset;
            index.extend(self.index.iter().filter(is_later));
        }
        self.index = index;
    }

    /// About how much memory it takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + size_of_val(self.blocks.as_slice())
            + size_of_val(self.aborted.as_slice())
            + size_of_val(self.index.as_slice())
    }

    /// The footer with its trailer.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = to_postcard(self);
        let size_bytes = u32::try_from(bytes.len() + TRAILER_BYTES).unwrap_or(u32::MAX);
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes.put_u32(size_bytes);
        bytes.put_u32(VERSION);
        bytes.put_slice(&MAGIC);
        bytes
    }

    /// The size of the footer of an object that ends with `tail`.
    pub(crate) fn size_in(tail: &[u8]) -> Result<u32, String> {
        let word = |number: usize| {
            let bytes = tail.rchunks_exact(4).nth(number)?;
            Some(u32::from_be_bytes(bytes.try_into().ok()?))
        };
        match (tail.ends_with(&MAGIC), word(1), word(2)) {
            (true, Some(VERSION), Some(size @ ..=FOOTER_BYTES_MAX)) => Ok(size),
            (true, Some(version), _) if version > VERSION => Err(format!(
                "it has format {version}, and this release reads format {VERSION}"
            )),
            _ => Err("it does not end with a footer".to_owned()),
        }
    }

    /// Reads the footer of `object` from its last bytes.
    pub(crate) fn decode(tail: &[u8], object: ObjectRef) -> Result<Self, String> {
        let size = Self::size_in(tail)?;
        let start = tail.len().checked_sub(size as usize);
        let bytes = start.and_then(|start| tail.get(start..));
        let parts = bytes.and_then(<[u8]>::split_last_chunk::<TRAILER_BYTES>);
        let (content, trailer) = parts.ok_or("its footer has the wrong size")?;
        if !trailer.starts_with(&crc32c::crc32c(content).to_be_bytes()) {
            return Err("its footer has a wrong checksum".to_owned());
        }
        let footer: Self = postcard::from_bytes(content).map_err(|error| format!("{error:?}"))?;
        let blocks = footer
            .blocks
            .iter()
            .map(|block| u64::from(block.size_bytes));
        let is_whole = blocks.sum::<u64>() + u64::from(size) == u64::from(object.size_bytes);
        // Descending ids make every search end.
        let is_ordered = footer.index.iter().all(|run| run.last.id < footer.id);
        match footer.id == object.id && is_whole && is_ordered {
            true => Ok(footer),
            false => Err("its footer describes another object".to_owned()),
        }
    }
}
