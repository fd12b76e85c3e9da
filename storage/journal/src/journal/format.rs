//! Bytes of the journal: commit headers and entries.
//!
//! What it is        encode into an aligned buffer, decode from a slice; both check every length.
//! What it is not    the ring's order of files (`ring.rs`) nor what entries mean (`engine`).
//! Layout            docs/formats/journal.md, which is normative; all numbers little-endian.
//! Invariants        1. a decoded commit has a correct CRC; 2. decoding never reads past the slice.

use std::borrow::Cow;

use storage_segments::aligned_buffer::AlignedBuffer;
use storage_segments::log_key::LogKey;
use storage_segments::unfinished::{SECTOR_BYTES, is_blank, is_one_bit_off};

use crate::journal::compression::decompress;
use crate::journal::mask::{apply_mask, mask_entries};
use crate::side_table::SideKind;

/// "SLJ1" in the file.
pub(crate) const COMMIT_MAGIC: u32 = u32::from_le_bytes(*b"SLJ1");
/// Bytes of a commit header.
pub const COMMIT_HEADER_BYTES: usize = 56;
/// Bytes in front of an entry's body.
pub(crate) const ENTRY_HEADER_BYTES: usize = 12;

/// Bytes in front of the batches of an Append.
const FIRST_INDEX_BYTES: usize = 8;
/// First byte that the CRC covers.
const CRC_START: usize = 8;

/// The header of a commit, without what is derived (length, CRC, magic).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitHeader {
    /// Commit number, from 1, without gaps over the whole life of the shard.
    pub number: u64,
    /// Last commit whose completion was released when this one was written.
    pub acknowledged: u64,
    /// Life of the engine that wrote it; rises with each start.
    pub incarnation: u64,
    /// CRC of the commit before; 0 for the first.
    pub previous_crc: u32,
    /// Shard that wrote it.
    pub shard: u32,
    /// Entries inside.
    pub entry_count: u32,
    /// Block that the commit is padded to, in bytes.
    pub block_bytes: u32,
}

/// A commit found in a file.
#[derive(Clone, Copy, Debug)]
pub struct FoundCommit<'a> {
    pub header: CommitHeader,
    /// CRC of this commit, to be found in the next.
    pub crc: u32,
    /// Bytes it takes in the file, padding included.
    pub padded_bytes: u64,
    /// Its entries as they are stored.
    body: &'a [u8],
    mask: u32,
}

impl<'a> FoundCommit<'a> {
    /// The entries, to be taken with [`decode_entry`].
    pub fn entries(&self) -> Cow<'a, [u8]> {
        let mut entries = Cow::from(self.body);
        if self.mask != 0 {
            apply_mask(entries.to_mut(), self.mask);
        }
        decompress(&entries).map_or(entries, Cow::from)
    }
}

/// Why bytes are not a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotCommit {
    /// No magic: never written, or padding.
    Absent,
    /// The slice ends before the commit does; this many bytes are needed.
    Short(u64),
    /// Magic but wrong CRC or senseless lengths.
    Damaged,
    /// A right CRC, and this later version.
    Newer(u16),
}

/// Fills in the header of `buffer`, whose first [`COMMIT_HEADER_BYTES`] are reserved, pads it and
/// returns the CRC.
pub fn seal_commit(buffer: &mut AlignedBuffer, header: &CommitHeader) -> u32 {
    let length = u32::try_from(buffer.len()).unwrap_or(u32::MAX);
    let mut bytes = [0_u8; COMMIT_HEADER_BYTES];
    let block_log2 = u16::try_from(header.block_bytes.trailing_zeros()).unwrap_or(0);
    put(&mut bytes, 8, &length.to_le_bytes());
    put(&mut bytes, 12, &1_u16.to_le_bytes());
    put(&mut bytes, 14, &block_log2.to_le_bytes());
    put(&mut bytes, 16, &header.number.to_le_bytes());
    put(&mut bytes, 24, &header.acknowledged.to_le_bytes());
    put(&mut bytes, 32, &header.incarnation.to_le_bytes());
    put(&mut bytes, 40, &header.previous_crc.to_le_bytes());
    put(&mut bytes, 44, &header.shard.to_le_bytes());
    put(&mut bytes, 48, &header.entry_count.to_le_bytes());
    let entries = buffer.as_mut_slice().get_mut(COMMIT_HEADER_BYTES..);
    let mask = mask_entries(entries.unwrap_or_default());
    put(&mut bytes, 52, &mask.to_le_bytes());
    put(&mut bytes, 0, &COMMIT_MAGIC.to_le_bytes());
    put(buffer.as_mut_slice(), 0, &bytes);
    let covered = buffer.as_slice().get(CRC_START..).unwrap_or_default();
    let crc = crc32c::crc32c(covered);
    put(buffer.as_mut_slice(), 4, &crc.to_le_bytes());
    buffer.pad_to(usize::try_from(header.block_bytes).unwrap_or(4096));
    crc
}

/// Copies `bytes` to `position` of `target`; the caller knows that they fit.
pub(crate) fn put(target: &mut [u8], position: usize, bytes: &[u8]) {
    if let Some(place) = target.get_mut(position..position + bytes.len()) {
        place.copy_from_slice(bytes);
    }
}

/// Whether `bytes` begin with what is left of commit `number`: two of its magic, its number and the
/// CRC of its predecessor. Stale data has at most the magic.
pub(crate) fn is_remnant_of(bytes: &[u8], number: u64, previous_crc: u32) -> bool {
    let has = |at: usize, field: &[u8]| bytes.get(at..).is_some_and(|rest| rest.starts_with(field));
    let matches = [
        has(0, &COMMIT_MAGIC.to_le_bytes()),
        has(16, &number.to_le_bytes()),
        has(40, &previous_crc.to_le_bytes()),
    ];
    matches.iter().filter(|is_match| **is_match).count() >= 2
}

/// Whether the invalid commit at the start of `bytes` was written only in part, by the rule of
/// [`storage_segments::unfinished`]. A sector that begins with the magic is left from an earlier
/// lap.
pub(crate) fn is_unfinished_commit(bytes: &[u8]) -> bool {
    let magic = COMMIT_MAGIC.to_le_bytes();
    let header = bytes.strip_prefix(&magic);
    let Some((crc, length, ..)) = header.and_then(|rest| decode_header(&mut Reader::new(rest)))
    else {
        return false;
    };
    let crc_with = |length: u32| {
        let rest = bytes.get(CRC_START + size_of::<u32>()..length as usize)?;
        Some(crc32c::crc32c_append(
            crc32c::crc32c(&length.to_le_bytes()),
            rest,
        ))
    };
    let whole = bytes.get(..length as usize).unwrap_or_default();
    let mut sectors = whole.chunks(SECTOR_BYTES).skip(1);
    sectors.any(|part| is_blank(part) || part.starts_with(&magic))
        && crc_with(length).is_some_and(|found| !is_one_bit_off(crc, found, whole.len()))
        && (0..u32::BITS).all(|bit| crc_with(length ^ (1 << bit)) != Some(crc))
}

/// Decodes the commit at the start of `bytes`; at most `length_maximum` bytes are believed.
pub(crate) fn decode_commit(
    bytes: &[u8],
    length_maximum: u64,
) -> Result<FoundCommit<'_>, NotCommit> {
    let mut reader = Reader::new(bytes);
    match reader.u32() {
        Some(COMMIT_MAGIC) => {}
        Some(_) => return Err(NotCommit::Absent),
        None => return Err(NotCommit::Short(COMMIT_HEADER_BYTES as u64)),
    }
    let header = decode_header(&mut reader).ok_or(NotCommit::Short(COMMIT_HEADER_BYTES as u64))?;
    let (crc, length, mask, header) = header;
    let version = bytes.get(12..).and_then(|rest| Reader::new(rest).u16());
    let newer = version.filter(|version| *version > 1);
    let sensible = (COMMIT_HEADER_BYTES as u64..=length_maximum).contains(&u64::from(length))
        && (newer.is_some() || (9..=16).contains(&header.block_bytes.trailing_zeros()));
    if !sensible {
        return Err(NotCommit::Damaged);
    }
    let end = usize::try_from(length).map_err(|_| NotCommit::Damaged)?;
    let Some(whole) = bytes.get(..end) else {
        return Err(NotCommit::Short(u64::from(length)));
    };
    if crc32c::crc32c(whole.get(CRC_START..).unwrap_or_default()) != crc {
        return Err(NotCommit::Damaged);
    }
    if let Some(version) = newer {
        return Err(NotCommit::Newer(version));
    }
    Ok(FoundCommit {
        header,
        crc,
        padded_bytes: u64::from(length).next_multiple_of(u64::from(header.block_bytes)),
        body: whole.get(COMMIT_HEADER_BYTES..).unwrap_or_default(),
        mask,
    })
}

/// CRC, length and mask, and what the writer had given.
fn decode_header(reader: &mut Reader<'_>) -> Option<(u32, u32, u32, CommitHeader)> {
    let crc = reader.u32()?;
    let length = reader.u32()?;
    let version = reader.u16()?;
    let block_log2 = reader.u16()?;
    let header = CommitHeader {
        number: reader.u64()?,
        acknowledged: reader.u64()?,
        incarnation: reader.u64()?,
        previous_crc: reader.u32()?,
        shard: reader.u32()?,
        entry_count: reader.u32()?,
        block_bytes: if version == 1 && block_log2 <= 16 {
            1 << block_log2
        } else {
            1
        },
    };
    let mask = reader.u32()?;
    Some((crc, length, mask, header))
}

/// What an entry says; the slot names the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalEntry<'a> {
    /// Whole record batches, the first record at `first_index`.
    Append { first_index: u64, batches: &'a [u8] },
    /// A side entry.
    Side {
        index: u64,
        offset: i64,
        term: u32,
        kind: SideKind,
        payload: &'a [u8],
    },
    /// Raft's term and vote.
    HardState { term: u32, vote: Option<i32> },
    /// Everything at `from_index` and above is cut.
    Truncate { from_index: u64, end_offset: i64 },
    /// The cut before has been carried out in the segments.
    TruncateDone { from_index: u64 },
    /// DeleteRecords or retention: the log starts at `offset`.
    LogStart { offset: i64 },
    /// The segments hold everything below `end_offset`, durably, outside the journal.
    Mark { end_offset: i64 },
    /// Compaction replaces closed segments that begin below `end_offset`. `switch` is a
    /// `SwitchRecord`; if it is empty, only the files tell which.
    Compacted { end_offset: i64, switch: &'a [u8] },
    /// A named value of a later room.
    Cursor { key: &'a [u8], value: &'a [u8] },
    /// The slot stands for this log from here on. It belongs to shard `home` when there are as
    /// many; `None` is the shard of the commit.
    Created {
        key: LogKey,
        home: Option<u32>,
        name: &'a str,
    },
    /// The log is gone with its files.
    Deleted,
    /// Entries below `index` are committed and may have holes.
    DenseStart { index: u64 },
    /// An install begins: the log may have directories besides its current one.
    Staging,
    /// The log's producers, when a full disk takes no checkpoint and their batches are deleted.
    Producers { snapshot: &'a [u8] },
}

impl JournalEntry<'_> {
    /// Bytes that the entry of a batch takes, its header included: for who asks before there is
    /// one.
    pub(crate) const fn append_bytes(batch_bytes: usize) -> usize {
        ENTRY_HEADER_BYTES + FIRST_INDEX_BYTES + batch_bytes
    }

    /// Bytes that the entry takes, its header included.
    pub(crate) fn encoded_bytes(&self) -> usize {
        ENTRY_HEADER_BYTES
            + match self {
                Self::Append { batches, .. } => return Self::append_bytes(batches.len()),
                Self::Side { payload, .. } => 24 + payload.len(),
                Self::HardState { .. } => 9,
                Self::Truncate { .. } => 16,
                Self::TruncateDone { .. }
                | Self::LogStart { .. }
                | Self::Mark { .. }
                | Self::DenseStart { .. } => 8,
                Self::Compacted { switch, .. } => 8 + switch.len(),
                Self::Cursor { key, value } => 4 + key.len() + value.len(),
                Self::Created { home, name, .. } => 20 + home.map_or(0, |_| 4) + name.len(),
                Self::Producers { snapshot } => snapshot.len(),
                Self::Deleted | Self::Staging => 0,
            }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Append { .. } => 1,
            Self::Side { .. } => 2,
            Self::HardState { .. } => 3,
            Self::Truncate { .. } => 4,
            Self::TruncateDone { .. } => 5,
            Self::LogStart { .. } => 6,
            Self::Mark { .. } => 7,
            Self::Cursor { .. } => 8,
            Self::Created { home: None, .. } => 9,
            Self::Deleted => 10,
            Self::Compacted { .. } => 11,
            Self::Created { home: Some(_), .. } => 12,
            Self::DenseStart { .. } => 13,
            Self::Staging => 14,
            Self::Producers { .. } => 15,
        }
    }

    /// Appends the entry to `buffer`, which has room for [`JournalEntry::encoded_bytes`].
    pub fn encode(&self, slot: u32, buffer: &mut AlignedBuffer) {
        let body = self.encoded_bytes() - ENTRY_HEADER_BYTES;
        buffer.extend_from_slice(&[self.kind(), 0, 0, 0]);
        buffer.extend_from_slice(&slot.to_le_bytes());
        buffer.extend_from_slice(&u32::try_from(body).unwrap_or(u32::MAX).to_le_bytes());
        match self {
            Self::Append {
                first_index,
                batches,
            } => {
                buffer.extend_from_slice(&first_index.to_le_bytes());
                buffer.extend_from_slice(batches);
            }
            Self::Side {
                index,
                offset,
                term,
                kind,
                payload,
            } => {
                buffer.extend_from_slice(&index.to_le_bytes());
                buffer.extend_from_slice(&offset.to_le_bytes());
                buffer.extend_from_slice(&term.to_le_bytes());
                buffer.extend_from_slice(&encode_side_kind(*kind).to_le_bytes());
                buffer.extend_from_slice(payload);
            }
            Self::HardState { term, vote } => {
                buffer.extend_from_slice(&term.to_le_bytes());
                buffer.extend_from_slice(&[u8::from(vote.is_some())]);
                buffer.extend_from_slice(&vote.unwrap_or(-1).to_le_bytes());
            }
            Self::Truncate {
                from_index,
                end_offset,
            } => {
                buffer.extend_from_slice(&from_index.to_le_bytes());
                buffer.extend_from_slice(&end_offset.to_le_bytes());
            }
            Self::TruncateDone { from_index: index } | Self::DenseStart { index } => {
                buffer.extend_from_slice(&index.to_le_bytes());
            }
            Self::LogStart { offset } => buffer.extend_from_slice(&offset.to_le_bytes()),
            Self::Mark { end_offset } => buffer.extend_from_slice(&end_offset.to_le_bytes()),
            Self::Compacted { end_offset, switch } => {
                buffer.extend_from_slice(&end_offset.to_le_bytes());
                buffer.extend_from_slice(switch);
            }
            Self::Cursor { key, value } => {
                let key_bytes = u32::try_from(key.len()).unwrap_or(u32::MAX);
                buffer.extend_from_slice(&key_bytes.to_le_bytes());
                buffer.extend_from_slice(key);
                buffer.extend_from_slice(value);
            }
            Self::Created { key, home, name } => {
                buffer.extend_from_slice(&key.topic_id);
                buffer.extend_from_slice(&key.partition.to_le_bytes());
                if let Some(home) = home {
                    buffer.extend_from_slice(&home.to_le_bytes());
                }
                buffer.extend_from_slice(name.as_bytes());
            }
            Self::Producers { snapshot } => buffer.extend_from_slice(snapshot),
            Self::Deleted | Self::Staging => {}
        }
    }
}

/// Takes the next entry and its slot from `body`; `None` when the bytes make no entry.
pub fn decode_entry<'a>(body: &mut &'a [u8]) -> Option<(u32, JournalEntry<'a>)> {
    let mut reader = Reader::new(body);
    let kind = reader.u8()?;
    reader.take(3)?;
    let slot = reader.u32()?;
    let length = usize::try_from(reader.u32()?).ok()?;
    let entry = decode_entry_body(kind, Reader::new(reader.take(length)?))?;
    *body = reader.rest();
    Some((slot, entry))
}

fn decode_entry_body(kind: u8, mut inner: Reader<'_>) -> Option<JournalEntry<'_>> {
    Some(match kind {
        1 => JournalEntry::Append {
            first_index: inner.u64()?,
            batches: inner.rest(),
        },
        2 => JournalEntry::Side {
            index: inner.u64()?,
            offset: inner.i64()?,
            term: inner.u32()?,
            kind: decode_side_kind(inner.u32()?)?,
            payload: inner.rest(),
        },
        3 => decode_hard_state(inner)?,
        4 => JournalEntry::Truncate {
            from_index: inner.u64()?,
            end_offset: inner.i64()?,
        },
        5 => JournalEntry::TruncateDone {
            from_index: inner.u64()?,
        },
        6 => JournalEntry::LogStart {
            offset: inner.i64()?,
        },
        7 => JournalEntry::Mark {
            end_offset: inner.i64()?,
        },
        8 => decode_cursor(inner)?,
        9 => decode_created(inner, false)?,
        10 => JournalEntry::Deleted,
        11 => JournalEntry::Compacted {
            end_offset: inner.i64()?,
            switch: inner.rest(),
        },
        12 => decode_created(inner, true)?,
        13 => JournalEntry::DenseStart {
            index: inner.u64()?,
        },
        14 => JournalEntry::Staging,
        15 => JournalEntry::Producers {
            snapshot: inner.rest(),
        },
        _ => return None,
    })
}

fn decode_hard_state(mut inner: Reader<'_>) -> Option<JournalEntry<'_>> {
    let term = inner.u32()?;
    let voted = inner.u8()? == 1;
    let vote = inner.i32()?;
    Some(JournalEntry::HardState {
        term,
        vote: voted.then_some(vote),
    })
}

fn decode_cursor(mut inner: Reader<'_>) -> Option<JournalEntry<'_>> {
    let key_bytes = usize::try_from(inner.u32()?).ok()?;
    Some(JournalEntry::Cursor {
        key: inner.take(key_bytes)?,
        value: inner.rest(),
    })
}

fn decode_created(mut inner: Reader<'_>, has_home: bool) -> Option<JournalEntry<'_>> {
    let topic_id = inner.array::<16>()?;
    let partition = inner.i32()?;
    Some(JournalEntry::Created {
        key: LogKey {
            topic_id,
            partition,
        },
        home: if has_home { Some(inner.u32()?) } else { None },
        name: std::str::from_utf8(inner.rest()).ok()?,
    })
}

fn encode_side_kind(kind: SideKind) -> u32 {
    match kind {
        SideKind::TermStart => 0,
        SideKind::VoterSet => 1,
        SideKind::Note => 2,
    }
}

fn decode_side_kind(number: u32) -> Option<SideKind> {
    match number {
        0 => Some(SideKind::TermStart),
        1 => Some(SideKind::VoterSet),
        2 => Some(SideKind::Note),
        _ => None,
    }
}

/// A cursor over bytes whose every step is checked.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.bytes.split_at_checked(length)?;
        self.bytes = tail;
        Some(head)
    }

    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub fn rest(self) -> &'a [u8] {
        self.bytes
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn i32(&mut self) -> Option<i32> {
        self.array().map(i32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_le_bytes)
    }
}

#[cfg(test)]
mod tests {
    use storage_segments::aligned_buffer::AlignedBuffer;
    use storage_segments::log_key::LogKey;

    use super::{
        COMMIT_HEADER_BYTES, CommitHeader, JournalEntry, NotCommit, decode_commit, decode_entry,
        seal_commit,
    };
    use crate::side_table::SideKind;

    fn entries() -> Vec<JournalEntry<'static>> {
        vec![
            JournalEntry::Append {
                first_index: 7,
                batches: b"batch bytes",
            },
            JournalEntry::Side {
                index: 8,
                offset: 5,
                term: 3,
                kind: SideKind::VoterSet,
                payload: b"voters",
            },
            JournalEntry::HardState {
                term: 3,
                vote: Some(2),
            },
            JournalEntry::HardState {
                term: 4,
                vote: None,
            },
            JournalEntry::Truncate {
                from_index: 9,
                end_offset: 6,
            },
            JournalEntry::TruncateDone { from_index: 9 },
            JournalEntry::LogStart { offset: 4 },
            JournalEntry::Mark { end_offset: 6 },
            JournalEntry::Compacted {
                end_offset: 66,
                switch: &[7; 56],
            },
            JournalEntry::Cursor {
                key: b"k",
                value: b"value",
            },
            JournalEntry::Created {
                key: LogKey {
                    topic_id: [9; 16],
                    partition: 3,
                },
                home: None,
                name: "orders",
            },
            JournalEntry::Created {
                key: LogKey {
                    topic_id: [9; 16],
                    partition: 4,
                },
                home: Some(2),
                name: "orders",
            },
            JournalEntry::Deleted,
            JournalEntry::DenseStart { index: 9 },
            JournalEntry::Staging,
        ]
    }

    fn sealed() -> AlignedBuffer {
        let mut buffer = AlignedBuffer::with_capacity(4096);
        buffer.set_len(COMMIT_HEADER_BYTES);
        for entry in entries() {
            let before = buffer.len();
            entry.encode(11, &mut buffer);
            assert_eq!(buffer.len() - before, entry.encoded_bytes());
        }
        seal_commit(
            &mut buffer,
            &CommitHeader {
                number: 5,
                acknowledged: 4,
                incarnation: 2,
                previous_crc: 77,
                shard: 1,
                entry_count: 15,
                block_bytes: 512,
            },
        );
        buffer
    }

    #[test]
    fn every_entry_kind_survives_the_round_trip() {
        let buffer = sealed();
        let commit = decode_commit(buffer.as_slice(), 4096).unwrap();
        assert_eq!(commit.header.number, 5);
        assert_eq!(commit.header.previous_crc, 77);
        let body = commit.entries();
        let mut body = &*body;
        for expected in entries() {
            assert_eq!(decode_entry(&mut body), Some((11, expected)));
        }
        assert!(body.is_empty());
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let buffer = sealed();
        let length = u32::from_le_bytes(buffer.as_slice()[8..12].try_into().unwrap()) as usize;
        for position in 0..length * 8 {
            let mut bytes = buffer.as_slice().to_vec();
            bytes[position >> 3] ^= 1 << (position & 7);
            assert!(decode_commit(&bytes, 4096).is_err(), "bit {position}");
        }
        assert_eq!(
            decode_commit(&[0; 512], 4096).unwrap_err(),
            NotCommit::Absent
        );
    }
}
