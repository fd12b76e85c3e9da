//! Snapshot of a [`ProducerTable`], written at segment rolls and checkpoints.
//!
//! What it is        encode and decode; the owner decides where the bytes live.
//! Layout            docs/formats/producer-snapshot.md (normative).
//! Invariants        1. decoding allocates no more than the bytes at hand justify.
//! Source            our format; Kafka's keeps only the last batch, which loses the window.

use thiserror::Error;

use super::aborted::AbortedTransaction;
use super::table::{Batch, Entry, ProducerTable, ProducerTableOptions};
use super::transactions::{Ended, Open, Transactions};
use crate::limits;

/// First bytes of a snapshot.
const MAGIC: [u8; 4] = *b"SLPS";
/// Written for a table without transactions.
const FIRST_VERSION: u16 = 1;
/// Adds the transactions.
const VERSION: u16 = 2;
/// Magic, version, reserved, CRC.
const PREFIX_BYTES: usize = 12;

/// A table and the offset up to which it knows the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSnapshot {
    /// Every batch below this offset is in the table; exclusive end.
    pub next_offset: i64,
    /// The table.
    pub table: ProducerTable,
}

/// Why snapshot bytes are not taken; the table can be rebuilt from the log then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// Another kind of file.
    #[error("corrupt producer snapshot: wrong magic number")]
    Magic,
    /// Written by a later release.
    #[error("unsupported producer snapshot version {got}; this release reads up to {VERSION}")]
    Version {
        /// Version found.
        got: u16,
    },
    /// The bytes are not those that were written.
    #[error("corrupt producer snapshot: CRC is {got:#010x}, expected {expected:#010x}")]
    Crc {
        /// CRC stored.
        expected: u32,
        /// CRC of the bytes.
        got: u32,
    },
    /// The CRC is right but the content is not a snapshot.
    #[error("corrupt producer snapshot: invalid {field}")]
    Malformed {
        /// Field that does not fit.
        field: &'static str,
    },
}

impl ProducerSnapshot {
    /// Encodes the table, which knows every batch below `next_offset`.
    #[must_use]
    pub fn encode(table: &ProducerTable, next_offset: i64) -> Vec<u8> {
        let mut out = Vec::with_capacity(PREFIX_BYTES + 12 + table.len() * 144);
        out.extend_from_slice(&MAGIC);
        let version = match table.has_transactions() {
            true => VERSION,
            false => FIRST_VERSION,
        };
        out.extend_from_slice(&version.to_be_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&next_offset.to_be_bytes());
        let count = u32::try_from(table.len()).unwrap_or(u32::MAX);
        out.extend_from_slice(&count.to_be_bytes());
        for (producer_id, entry) in &table.entries {
            out.extend_from_slice(&producer_id.to_be_bytes());
            encode_entry(entry, &mut out);
        }
        if let Some(transactions) = &table.transactions {
            encode_transactions(transactions, &mut out);
        }
        let crc = crc32c::crc32c(out.get(PREFIX_BYTES..).unwrap_or_default());
        if let Some(target) = out.get_mut(PREFIX_BYTES - 4..PREFIX_BYTES) {
            target.copy_from_slice(&crc.to_be_bytes());
        }
        out
    }

    /// Decodes a snapshot; entries beyond `options.producers_max` are dropped, oldest first.
    ///
    /// # Errors
    /// [`SnapshotError`]; nothing is taken from damaged bytes.
    pub fn decode(bytes: &[u8], options: ProducerTableOptions) -> Result<Self, SnapshotError> {
        let mut rest = bytes;
        if take::<4>(&mut rest, "magic")? != MAGIC {
            return Err(SnapshotError::Magic);
        }
        let version = u16::from_be_bytes(take(&mut rest, "version")?);
        if !(FIRST_VERSION..=VERSION).contains(&version) {
            return Err(SnapshotError::Version { got: version });
        }
        take::<2>(&mut rest, "reserved")?;
        let expected = u32::from_be_bytes(take(&mut rest, "crc")?);
        let got = crc32c::crc32c(rest);
        if got != expected {
            return Err(SnapshotError::Crc { expected, got });
        }
        let next_offset = i64::from_be_bytes(take(&mut rest, "next offset")?);
        let count = u32::from_be_bytes(take(&mut rest, "count")?);
        let mut table = ProducerTable::new(options);
        for _ in 0..count {
            let producer_id = i64::from_be_bytes(take(&mut rest, "producer id")?);
            let entry = decode_entry(&mut rest)?;
            if producer_id < 0 || table.entries.insert(producer_id, Box::new(entry)).is_some() {
                return Err(SnapshotError::Malformed {
                    field: "producer id",
                });
            }
        }
        if version == VERSION {
            table.transactions = Some(Box::new(decode_transactions(&mut rest, next_offset)?));
        }
        if !rest.is_empty() {
            return Err(SnapshotError::Malformed { field: "end" });
        }
        while table.len() > options.producers_max.max(1) && table.evict_oldest().is_some() {}
        Ok(Self { next_offset, table })
    }
}

fn encode_entry(entry: &Entry, out: &mut Vec<u8>) {
    out.extend_from_slice(&entry.epoch.to_be_bytes());
    out.extend_from_slice(&entry.last_append_ms.to_be_bytes());
    out.push(u8::try_from(entry.batches().len()).unwrap_or(0));
    for batch in entry.batches() {
        out.extend_from_slice(&batch.base_offset.to_be_bytes());
        out.extend_from_slice(&batch.last_offset_delta.to_be_bytes());
        out.extend_from_slice(&batch.last_sequence.to_be_bytes());
        out.extend_from_slice(&batch.log_append_time.to_be_bytes());
    }
}

fn decode_entry(rest: &mut &[u8]) -> Result<Entry, SnapshotError> {
    let epoch = i16::from_be_bytes(take(rest, "producer epoch")?);
    let last_append_ms = i64::from_be_bytes(take(rest, "last append")?);
    let [count] = take::<1>(rest, "batch count")?;
    if usize::from(count) > limits::PRODUCER_BATCHES {
        return Err(SnapshotError::Malformed {
            field: "batch count",
        });
    }
    let mut entry = Entry::new(epoch, last_append_ms);
    for _ in 0..count {
        let batch = Batch {
            base_offset: i64::from_be_bytes(take(rest, "base offset")?),
            last_offset_delta: i32::from_be_bytes(take(rest, "last offset delta")?),
            last_sequence: i32::from_be_bytes(take(rest, "last sequence")?),
            log_append_time: i64::from_be_bytes(take(rest, "append time")?),
        };
        if entry
            .batches()
            .last()
            .is_some_and(|last| last.base_offset >= batch.base_offset)
        {
            return Err(SnapshotError::Malformed {
                field: "base offset",
            });
        }
        entry.push(batch);
    }
    Ok(entry)
}

fn encode_transactions(transactions: &Transactions, out: &mut Vec<u8>) {
    let put_count = |out: &mut Vec<u8>, count: usize| {
        out.extend_from_slice(&u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
    };
    let put = |out: &mut Vec<u8>, producer_id: i64, epoch: i16, fields: &[i64]| {
        out.extend_from_slice(&producer_id.to_be_bytes());
        out.extend_from_slice(&epoch.to_be_bytes());
        out.extend(fields.iter().flat_map(|field| field.to_be_bytes()));
    };
    out.extend_from_slice(&transactions.indexed_from.to_be_bytes());
    put_count(out, transactions.open.len());
    for (id, open) in &transactions.open {
        put(out, *id, open.epoch, &[open.first_offset, open.began_ms]);
    }
    put_count(out, transactions.ended.len());
    for ended in &transactions.ended {
        let open = ended.open;
        let fields = [open.first_offset, open.began_ms, ended.marker_offset];
        put(out, ended.producer_id, open.epoch, &fields);
    }
    put_count(out, transactions.aborted.len());
    for one in &transactions.aborted {
        let fields = [one.first_offset, one.last_offset];
        put(out, one.producer_id, one.epoch, &fields);
    }
    put_count(out, transactions.coordinator_epochs.len());
    for (id, epoch) in &transactions.coordinator_epochs {
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&epoch.to_be_bytes());
    }
}

fn decode_transactions(rest: &mut &[u8], end_offset: i64) -> Result<Transactions, SnapshotError> {
    let count = |rest: &mut &[u8]| take(rest, "transaction count").map(u32::from_be_bytes);
    let mut all = Transactions {
        indexed_from: take_offset(rest, end_offset.saturating_add(1))?,
        ..Transactions::default()
    };
    for _ in 0..count(rest)? {
        let (producer_id, open) = decode_open(rest, end_offset)?;
        all.open.insert(producer_id, open);
    }
    for _ in 0..count(rest)? {
        let (producer_id, open) = decode_open(rest, end_offset)?;
        all.ended.push_back(Ended {
            producer_id,
            open,
            marker_offset: take_offset(rest, end_offset)?,
        });
    }
    for _ in 0..count(rest)? {
        all.aborted.push_back(AbortedTransaction {
            producer_id: i64::from_be_bytes(take(rest, "producer id")?),
            epoch: i16::from_be_bytes(take(rest, "producer epoch")?),
            first_offset: take_offset(rest, end_offset)?,
            last_offset: take_offset(rest, end_offset)?,
        });
    }
    for _ in 0..count(rest)? {
        let producer_id = i64::from_be_bytes(take(rest, "producer id")?);
        let epoch = i32::from_be_bytes(take(rest, "coordinator epoch")?);
        all.coordinator_epochs.insert(producer_id, epoch);
    }
    let is_sorted = all.ended.iter().is_sorted_by_key(|one| one.marker_offset)
        && all.aborted.iter().is_sorted_by_key(|one| one.last_offset);
    is_sorted.then_some(all).ok_or(SnapshotError::Malformed {
        field: "marker order",
    })
}

fn decode_open(rest: &mut &[u8], end_offset: i64) -> Result<(i64, Open), SnapshotError> {
    let producer_id = i64::from_be_bytes(take(rest, "producer id")?);
    let open = Open {
        epoch: i16::from_be_bytes(take(rest, "producer epoch")?),
        first_offset: take_offset(rest, end_offset)?,
        began_ms: i64::from_be_bytes(take(rest, "transaction time")?),
    };
    Ok((producer_id, open))
}

fn take_offset(rest: &mut &[u8], end_offset: i64) -> Result<i64, SnapshotError> {
    let field = "transaction offset";
    let offset = Some(i64::from_be_bytes(take(rest, field)?));
    let offset = offset.filter(|offset| (0..end_offset).contains(offset));
    offset.ok_or(SnapshotError::Malformed { field })
}

fn take<const N: usize>(rest: &mut &[u8], field: &'static str) -> Result<[u8; N], SnapshotError> {
    let (first, after) = rest
        .split_first_chunk::<N>()
        .ok_or(SnapshotError::Malformed { field })?;
    *rest = after;
    Ok(*first)
}
