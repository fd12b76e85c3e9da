//! The manifest of a copy: everything about a log but its batches.
//!
//! What it is        log start, log end, side table and producers, as of one committed entry.
//! Layout            docs/formats/copy-manifest.md.
//! Invariants        1. a decoded manifest is consistent: an install can rely on it.

use kafka_lite::producer::{ProducerSnapshot, ProducerTable, ProducerTableOptions, SnapshotError};
use kafka_lite::serialize::to_postcard;
use storage_journal::journal::format::Reader;
use storage_journal::side_table::SideTable;
use storage_segments::disk::{Clock, Disk};
use storage_segments::limits::SIDE_PAYLOAD_BYTES_MAXIMUM;
use thiserror::Error;

use crate::errors::ChangeError;
use crate::partition::PartitionLog;
use crate::partition::producers::encode_producers;

const MAGIC: [u8; 4] = *b"SLCM";
/// Section with log start offset, log end offset and side table.
const LOG_SECTION: u16 = 1;
/// Section with the producer snapshot.
const PRODUCERS_SECTION: u16 = 2;
/// The only version of both sections.
const SECTION_VERSION: u16 = 1;

/// The state of a log at the end of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    log_start_offset: i64,
    end_offset: i64,
    side: SideTable,
    /// A producer snapshot whose times are relative to the instant of the manifest, because each
    /// node counts its own running time. Empty for no producer.
    producers: Vec<u8>,
}

/// Why bytes are not a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ManifestError {
    /// The bytes are not those that a broker writes.
    #[error("corrupt copy manifest: invalid {0}")]
    Malformed(&'static str),
    /// A later release wrote it. Skipping the section would drop state.
    #[error("unsupported copy manifest section {kind}, version {version}; upgrade this node")]
    Unsupported {
        /// Kind of the section.
        kind: u16,
        /// Its version.
        version: u16,
    },
    /// The producer section does not decode.
    #[error("invalid copy manifest: {0}")]
    Producers(#[from] SnapshotError),
}

impl<D: Disk, C: Clock> PartitionLog<D, C> {
    /// The manifest of a copy that ends with the committed entry `index`. It ends later if that
    /// entry lies inside a batch, or before the one that precedes the dense start.
    ///
    /// # Errors
    /// The failure of a read, also when retention removed a segment meanwhile;
    /// [`ChangeError::Closed`] when the log was truncated or replaced meanwhile.
    pub async fn manifest(&self, index: u64) -> Result<Manifest, ChangeError> {
        self.log.wait_for_rewrite().await;
        let seen = self.log.rewrites();
        let manifest = self.build_manifest(index).await;
        match self.log.was_rewritten(seen) {
            true => Err(ChangeError::Closed),
            false => manifest,
        }
    }

    async fn build_manifest(&self, index: u64) -> Result<Manifest, ChangeError> {
        let mut index = index.min(self.next_index() - 1);
        loop {
            index = self.end_of_batch(index.max(self.dense_start() - 1)).await?;
            if index + 1 >= self.dense_start() {
                break;
            }
        }
        let (mut manifest, mut producers) = {
            let state = self.log.state.borrow();
            let manifest = Manifest {
                log_start_offset: state.log_start_offset,
                end_offset: state.side.offset_of_index(index + 1),
                side: state.side.clone(),
                producers: Vec::new(),
            };
            (manifest, state.producers.clone())
        };
        manifest.side.truncate_from(index + 1);
        manifest.side.prune(index + 1, manifest.log_start_offset);
        if producers.indexed_from() > manifest.end_offset {
            // A transaction that is open at that end may have been aborted and dropped since.
            return Err(ChangeError::Closed);
        }
        let lost = producers.lost_by_truncation(manifest.end_offset);
        producers.handle_truncated(manifest.end_offset);
        let shared = &self.shared;
        let batches = shared.find_last_batches(&self.log, lost, manifest.end_offset);
        let (batches, now_ms) = (batches.await?, shared.producer_now_ms());
        for header in &batches {
            producers.record_stored(header, now_ms);
        }
        if planted!(AbortedLostInCopy) && producers.open_count() == 0 {
            producers.forget_transactions();
        }
        producers.shift_times(now_ms.saturating_neg());
        manifest.producers = encode_producers(&producers, manifest.end_offset);
        Ok(manifest)
    }

    /// Index of the last record of the batch that holds `index`; `index` if no batch does.
    async fn end_of_batch(&self, index: u64) -> Result<u64, ChangeError> {
        let (offset, buffered, segment) = {
            let state = self.log.state.borrow();
            let offset = state.side.offset_of_index(index);
            let is_side = state.side.offset_of_index(index + 1) == offset;
            if is_side || index + 1 == state.next_index() {
                return Ok(index);
            }
            let batch = state
                .buffer
                .iter()
                .find(|batch| batch.last_offset >= offset);
            let batch = batch.filter(|batch| batch.base_offset <= offset);
            let buffered = batch.map(|batch| batch.last_offset);
            (offset, buffered, state.segments.find(offset))
        };
        let last_offset = match (buffered, segment) {
            (None, Some(segment)) => {
                let reader = segment.reader(&self.shared.store, &self.log).await?;
                let header = reader.lookup(offset).await?.map(|(_, header)| header);
                let header = header.filter(|header| header.base_offset <= offset);
                header.map(|header| header.last_offset())
            }
            (buffered, _) => buffered,
        };
        Ok(index + last_offset.unwrap_or(offset).abs_diff(offset))
    }
}

impl Manifest {
    /// Index of the last entry that the copy covers.
    pub fn last_index(&self) -> u64 {
        u64::try_from(self.end_offset).unwrap_or(0) + self.side.count()
    }

    /// Term of that entry; 0 for an empty log.
    pub fn last_term(&self) -> u32 {
        self.side.last_term().unwrap_or(0)
    }

    /// First offset of the copy.
    pub fn log_start_offset(&self) -> i64 {
        self.log_start_offset
    }

    /// Log end offset of the copy (exclusive).
    pub fn end_offset(&self) -> i64 {
        self.end_offset
    }

    /// The side entries that the installed log has, the voter set in force among them.
    pub fn side_table(&self) -> &SideTable {
        &self.side
    }

    /// Raises the log start, at most to the end: retention overtook the copy.
    pub fn raise_log_start(&mut self, offset: i64) {
        self.log_start_offset = self.log_start_offset.max(offset.min(self.end_offset));
        self.side.prune(0, self.log_start_offset);
    }

    /// The producers, for a node whose producer clock shows `now_ms`.
    pub(super) fn producers(
        &self,
        options: ProducerTableOptions,
        now_ms: i64,
    ) -> Result<ProducerTable, ManifestError> {
        if self.producers.is_empty() {
            return Ok(ProducerTable::new(options));
        }
        let mut snapshot = ProducerSnapshot::decode(&self.producers, options)?;
        if snapshot.next_offset != self.end_offset {
            return Err(ManifestError::Malformed("producer snapshot offset"));
        }
        snapshot.table.shift_times(now_ms);
        Ok(snapshot.table)
    }

    /// The bytes that [`Manifest::decode`] reads.
    pub fn encode(&self) -> Vec<u8> {
        let log = (self.log_start_offset, self.end_offset, &self.side);
        let log = to_postcard(&log);
        let mut bytes = MAGIC.to_vec();
        for (kind, body) in [(LOG_SECTION, &log), (PRODUCERS_SECTION, &self.producers)] {
            let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
            bytes.extend_from_slice(&kind.to_le_bytes());
            bytes.extend_from_slice(&SECTION_VERSION.to_le_bytes());
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(body);
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes and checks a manifest.
    ///
    /// # Errors
    /// [`ManifestError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        let (covered, crc) = bytes
            .split_last_chunk()
            .ok_or(ManifestError::Malformed("length"))?;
        let mut reader = Reader::new(covered);
        if reader.array() != Some(MAGIC) {
            return Err(ManifestError::Malformed("magic number"));
        }
        if crc32c::crc32c(covered) != u32::from_le_bytes(*crc) {
            return Err(ManifestError::Malformed("CRC"));
        }
        let (mut log, mut producers) = (None, Vec::new());
        while !reader.rest().is_empty() {
            match next_section(&mut reader).ok_or(ManifestError::Malformed("section length"))? {
                (LOG_SECTION, SECTION_VERSION, body) => log = postcard::from_bytes(body).ok(),
                (PRODUCERS_SECTION, SECTION_VERSION, body) => producers = body.to_vec(),
                (kind, version, _) => return Err(ManifestError::Unsupported { kind, version }),
            }
        }
        let (log_start_offset, end_offset, side) =
            log.ok_or(ManifestError::Malformed("log section"))?;
        let manifest = Self {
            log_start_offset,
            end_offset,
            side,
            producers,
        };
        if !manifest.is_consistent() {
            return Err(ManifestError::Malformed("offsets or side entries"));
        }
        manifest.producers(ProducerTableOptions::default(), 0)?;
        Ok(manifest)
    }

    fn is_consistent(&self) -> bool {
        let fit = self.side.entries().iter().all(|side| {
            side.offset <= self.end_offset && side.payload.len() <= SIDE_PAYLOAD_BYTES_MAXIMUM
        });
        fit && (0..=self.end_offset).contains(&self.log_start_offset) && self.side.is_sound()
    }
}

/// Kind, version and body of the next section.
fn next_section<'a>(reader: &mut Reader<'a>) -> Option<(u16, u16, &'a [u8])> {
    let (kind, version) = (reader.u16()?, reader.u16()?);
    let length = usize::try_from(reader.u32()?).ok()?;
    Some((kind, version, reader.take(length)?))
}
