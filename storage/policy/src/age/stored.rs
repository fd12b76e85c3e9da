//! The stored form of the clock history and the arrival marks: docs/formats/clock.md.

use std::collections::BTreeMap;

use kafka_lite::order::StableSort;
use kafka_lite::serialize::to_postcard;

use super::{Arrivals, ClockHistory};
use crate::LogKey;

const MAGIC: &[u8; 8] = b"SLCLOCK1";

/// Everything by which a node measures ages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ages {
    /// Its wall clock.
    pub history: ClockHistory,
    /// Its logs.
    pub logs: BTreeMap<LogKey, Arrivals>,
    /// The encoded timeline of its wall clock in each format, the oldest format first.
    pub timelines: Vec<Vec<u8>>,
}

impl Ages {
    /// Without arrival marks.
    pub const fn new(history: ClockHistory) -> Self {
        Self {
            history,
            logs: BTreeMap::new(),
            timelines: Vec::new(),
        }
    }

    /// The bytes of a file. The history comes first and has its own checksum, so it survives a
    /// write that a full disk cuts short.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (mut bytes, mut crc) = (MAGIC.to_vec(), 0);
        let bodies = [to_postcard(&self.history), to_postcard(&self.logs)];
        for body in bodies.iter().chain(&self.timelines) {
            crc = crc32c::crc32c_append(crc, body);
            bytes.extend((body.len() as u64).to_be_bytes());
            bytes.extend(crc.to_be_bytes());
            bytes.extend(body);
        }
        bytes
    }

    /// The latest valid state in the copies of the file.
    pub fn decode<'a>(copies: impl Iterator<Item = &'a [u8]>) -> Option<Self> {
        let mut valid: Vec<Self> = copies.filter_map(Self::decode_copy).collect();
        valid.stable_sort_by_key(|one| one.history.running_ms());
        let mut latest = valid.pop()?;
        if let Some(other) = valid.pop() {
            if latest.timelines.len() < other.timelines.len() {
                latest.timelines = other.timelines;
            }
            if latest.logs.is_empty() {
                latest.logs = other.logs;
            }
        }
        Some(latest)
    }

    fn decode_copy(bytes: &[u8]) -> Option<Self> {
        let (history, crc, rest) = section(bytes.strip_prefix(MAGIC)?, 0)?;
        let marks = section(rest, crc);
        let logs = marks.and_then(|(logs, ..)| postcard::from_bytes(logs).ok());
        let sections = std::iter::successors(marks, |(_, crc, rest)| section(rest, *crc));
        Some(Self {
            history: postcard::from_bytes(history).ok()?,
            logs: logs.unwrap_or_default(),
            timelines: sections.skip(1).map(|(body, ..)| body.to_vec()).collect(),
        })
    }
}

/// The body of a valid section, its checksum, and the bytes after it.
fn section(bytes: &[u8], previous_crc: u32) -> Option<(&[u8], u32, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (stored_crc, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)?;
    let crc = crc32c::crc32c_append(previous_crc, body);
    (crc == u32::from_be_bytes(*stored_crc)).then_some((body, crc, rest))
}
