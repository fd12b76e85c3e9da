//! A single node's second copies of the records that are written once and that a service cannot
//! work without, such as schemas and modules. Each key has a file with its latest record.
//!
//! Invariants        1. a file is written after the commit of its record, in the background.
//!                   2. it is used only if the log has lost that very offset and has no later
//!                      record of the key. So a stale file changes nothing.
//! Layout            docs/formats/second-copies.md

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions, Record, RecordHeader};
use storage::{Engine, join_parts};
use storage_segments::disk::{Disk, DiskError};
use tracing::warn;

use super::replica::{StateReplica, Task};
use crate::batch_file::{self, BatchReader, Replacement, find_record};
use crate::host::Host;

/// The header with the offset in the log. No checksum would cover a base offset.
const OFFSET_HEADER: &[u8] = b"offset";

/// Pause after a failed write, as on a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The content of one file.
pub(super) struct CopiedRecord {
    pub(super) offset: i64,
    pub(super) key: Vec<u8>,
    pub(super) value: Bytes,
}

/// The latest record of a key in the log.
#[derive(Clone, Copy)]
struct Latest {
    offset: i64,
    is_tombstone: bool,
}

/// [`Copies`] without the types of the host.
pub(super) trait SecondCopies {
    /// What names the file of a key, if it has one: FNV-1a of the topic id and the key.
    fn hash(&self, key: &[u8]) -> Option<u64>;

    /// Takes the committed records, in the order of the log.
    fn handle_record(&self, hash: u64, offset: i64, is_tombstone: bool);

    /// The hashes that have a file.
    fn list(&self) -> Task<'_, Vec<u64>>;

    /// Compares a file with the log, after its replay. Returns the record if the log needs it.
    fn compare<'a>(
        &'a self,
        hash: u64,
        is_lost: &'a dyn Fn(i64) -> bool,
    ) -> Task<'a, Option<CopiedRecord>>;

    /// The record in the file of a key.
    fn read<'a>(&'a self, key: &'a [u8]) -> Task<'a, Option<CopiedRecord>>;

    /// Brings the files up to date in the background.
    fn start_writing(self: Rc<Self>);
}

/// The files of one state log.
pub(super) struct Copies<H: Host> {
    disk: H::Disk,
    engine: Engine<H::Disk, H::Clock>,
    replica: Rc<dyn StateReplica>,
    is_copied: fn(&[u8]) -> bool,
    /// By the hash of the key: the records whose files are not known to be current.
    pending: RefCell<BTreeMap<u64, Latest>>,
    is_writing: Cell<bool>,
}

impl<H: Host> Copies<H> {
    pub(super) fn new(
        disk: H::Disk,
        engine: Engine<H::Disk, H::Clock>,
        replica: Rc<dyn StateReplica>,
        is_copied: fn(&[u8]) -> bool,
    ) -> Self {
        Self {
            disk,
            engine,
            replica,
            is_copied,
            pending: RefCell::default(),
            is_writing: Cell::new(false),
        }
    }

    async fn write_pending(self: Rc<Self>) {
        let next = || self.pending.borrow_mut().pop_first();
        while self.replica.failure().is_none()
            && let Some((hash, latest)) = next()
        {
            if let Err(error) = self.write(hash, latest).await {
                warn!(partition = ?self.replica, %error, "failed to write a second copy; retrying");
                self.pending.borrow_mut().entry(hash).or_insert(latest);
                self.replica.sleep(RETRY_PAUSE).await;
            }
        }
        self.is_writing.set(false);
    }

    async fn write(&self, hash: u64, latest: Latest) -> Result<(), DiskError> {
        let (path, offset) = (self.path(hash), latest.offset);
        if latest.is_tombstone {
            return batch_file::remove(&self.disk, &path).await;
        }
        let pieces = match self.replica.read(offset..offset + 1, 1).await {
            Err(storage::ReadError::Disk(error)) => return Err(error),
            other => join_parts(other.unwrap_or_default()),
        };
        let wanted = |record: Record<'_>| (record.offset == offset).then(|| encode(&record))?;
        // Otherwise the record has been compacted away or lost meanwhile.
        if let Some(batch) = pieces.first().and_then(|batch| find_record(batch, wanted)) {
            let mut file = Replacement::begin(&self.disk, &path).await?;
            file.append(&batch).await?;
            file.finish().await?;
        }
        Ok(())
    }

    fn directory(&self) -> String {
        format!("copies/{}", self.replica.name())
    }

    fn path(&self, hash: u64) -> String {
        format!("{}/{hash:016x}", self.directory())
    }
}

impl<H: Host> SecondCopies for Copies<H> {
    fn hash(&self, key: &[u8]) -> Option<u64> {
        let topic_id = self.replica.key().topic_id;
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        (self.is_copied)(key).then(|| topic_id.iter().chain(key).fold(0xcbf2_9ce4_8422_2325, step))
    }

    fn handle_record(&self, hash: u64, offset: i64, is_tombstone: bool) {
        self.pending.borrow_mut().insert(
            hash,
            Latest {
                offset,
                is_tombstone,
            },
        );
    }

    fn list(&self) -> Task<'_, Vec<u64>> {
        Box::pin(async move {
            let listed = self.disk.list(&self.directory()).await;
            let listed =
                listed.inspect_err(|error| warn!(%error, "failed to list the second copies"));
            let entries = listed.into_iter().flatten();
            entries
                .filter_map(|entry| u64::from_str_radix(&entry.name, 16).ok())
                .collect()
        })
    }

    fn compare<'a>(
        &'a self,
        hash: u64,
        is_lost: &'a dyn Fn(i64) -> bool,
    ) -> Task<'a, Option<CopiedRecord>> {
        Box::pin(async move {
            let mut file = BatchReader::open(&self.disk, &self.path(hash)).await;
            let copied = file.next().await.as_deref().and_then(decode);
            let mut pending = self.pending.borrow_mut();
            let logged = pending.get(&hash).map(|latest| latest.offset);
            match copied.filter(|one| self.hash(&one.key) == Some(hash)) {
                Some(one) if Some(one.offset) == logged => drop(pending.remove(&hash)),
                Some(one) if Some(one.offset) > logged && is_lost(one.offset) => {
                    pending.remove(&hash);
                    return Some(one);
                }
                _ if logged.is_some() => file
                    .damage
                    .iter()
                    .for_each(|one| self.engine.record_repair(one)),
                Some(CopiedRecord { offset, .. }) => {
                    pending.insert(
                        hash,
                        Latest {
                            offset,
                            is_tombstone: true,
                        },
                    );
                }
                // It may be the only copy, and readable at the next start.
                None => {}
            }
            None
        })
    }

    fn read<'a>(&'a self, key: &'a [u8]) -> Task<'a, Option<CopiedRecord>> {
        Box::pin(async move {
            let mut file = BatchReader::open(&self.disk, &self.path(self.hash(key)?)).await;
            decode(&file.next().await?).filter(|one| one.key == key)
        })
    }

    fn start_writing(self: Rc<Self>) {
        if !self.pending.borrow().is_empty() && !self.is_writing.replace(true) {
            let task = Rc::clone(&self).write_pending();
            self.replica.spawn(Box::pin(task));
        }
    }
}

fn encode(record: &Record<'_>) -> Option<Vec<u8>> {
    let offset = record.offset.to_be_bytes();
    let header = RecordHeader {
        key: OFFSET_HEADER,
        value: Some(&offset),
    };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let added = builder.append(record.timestamp, record.key, record.value, &[header]);
    added.and_then(|()| builder.finish()).ok()
}

fn decode(batch: &[u8]) -> Option<CopiedRecord> {
    find_record(batch, |mut record| {
        let offset = record.headers.find(|one| one.key == OFFSET_HEADER)?.value?;
        Some(CopiedRecord {
            offset: i64::from_be_bytes(offset.try_into().ok()?),
            key: record.key?.to_vec(),
            value: Bytes::copy_from_slice(record.value?),
        })
    })
}
