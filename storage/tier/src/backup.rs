//! The state object: what a site needs beside its records in order to be restored.
//!
//! It is a manifest and parts. A part holds a piece of the catalog or live records of a topic in
//! which a service keeps its state. It is named by its digest, so only changed parts are uploaded.
//! Each key has a second copy, since a restore needs all of them.
//!
//! Invariants        1. a manifest is written after its parts, and older keys are deleted after it.
//!                   2. no key of a later generation or of another cluster is deleted.
//!                   3. a state counts as saved only if all its keys are listed with their sizes,
//!                      and those whose turn it was have been read back.
//! Layout            docs/formats/tier-state.md.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;

use bytes::Bytes;
use kafka_lite::catalog::{
    CatalogSnapshot, MIRROR_TOPIC, MQTT_RETAINED_TOPIC, MQTT_SESSIONS_TOPIC, OFFSETS_TOPIC,
    SCHEMAS_TOPIC, TRANSFORMS_TOPIC,
};
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::{
    BatchBuilder, BatchHeader, BatchOptions, BatchView, DecompressLimits, Record, RecordHeader,
};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use storage_segments::block;
use storage_segments::block::{BLOCK_BYTES, BlockEntry, BlockWriter};
use storage_segments::log_key::LogKey;

use crate::key::Site;
use crate::limits::{DOCUMENT_BYTES_MAX, LISTING_KEYS_MAX, STATE_AUDIT_BYTES, UNPACKED_BYTES_MAX};
use crate::store::{Request, Store, TierError};
use crate::sweep::Sweep;

/// The topics whose live records are saved. MQTT sessions and transactions cannot continue on a
/// restored site, so of `__mqtt_sessions` only the keys of bridges are.
pub const SAVED_TOPICS: [&str; 6] = [
    OFFSETS_TOPIC,
    MIRROR_TOPIC,
    MQTT_RETAINED_TOPIC,
    TRANSFORMS_TOPIC,
    SCHEMAS_TOPIC,
    MQTT_SESSIONS_TOPIC,
];

/// What the keys of bridges begin with; see docs/formats/mqtt-sessions.md.
const BRIDGE_KEYS: &[u8] = b"F";

const MAGIC: [u8; 4] = *b"SLST";
const VERSION: [u8; 4] = 1_u32.to_be_bytes();

/// What the key of a second copy ends with.
const COPY: &str = ".copy";

/// Stands for the catalog where a part names its log.
const CATALOG: LogKey = LogKey {
    topic_id: [0; 16],
    partition: 0,
};

/// The logs of the site, wherever their leaders are.
#[expect(async_fn_in_trait, reason = "futures stay on their thread")]
pub trait Logs {
    /// Reads committed batches from `offset` or the log start on, without aborted records.
    ///
    /// # Errors
    /// `Local`.
    async fn read(&self, log: LogKey, offset: i64) -> Result<LogPiece, TierError>;

    /// Whether the records of a log with this key may go to the bucket.
    fn may_save(&self, log: LogKey, key: &[u8]) -> bool;
}

/// What one read returns.
#[derive(Clone, Debug, Default)]
pub struct LogPiece {
    /// Whole batches; none at the end.
    pub batches: Vec<Bytes>,
    /// The last stable offset.
    pub end_offset: i64,
    /// The leader's term.
    pub term: u32,
}

/// The site that writes a state, after it has verified its claim.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// Its keys.
    pub site: &'a Site,
    /// The generation of its claim.
    pub generation: u32,
    /// Its cluster id.
    pub cluster_id: &'a str,
}

/// One record batch in one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Part {
    log: LogKey,
    /// MD5 of the block.
    digest: [u8; 16],
    stored_bytes: u32,
    unpacked_bytes: u32,
    crc: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Manifest {
    written_at_ms: i64,
    /// The highest term of the saved logs.
    term: u32,
    parts: Vec<Part>,
}

/// A state that was read from the bucket.
#[derive(Debug)]
pub struct SiteState {
    /// The key of its manifest.
    pub key: String,
    /// When it last changed, by the site's clock.
    pub written_at_ms: i64,
    /// The highest term of the saved logs.
    pub term: u32,
    /// The catalog.
    pub catalog: CatalogSnapshot,
    /// Batches with the live records of [`SAVED_TOPICS`].
    pub batches: BTreeMap<LogKey, Vec<Bytes>>,
    /// Why second copies had to be read.
    pub problems: Vec<TierError>,
}

/// Uploads the states of one process.
#[derive(Debug, Default)]
pub struct Backup {
    /// Rises with each attempt, so that no key is written twice.
    number: u32,
    /// The last manifest and its key.
    last: Option<(String, Manifest)>,
    /// The first part that the next save reads back.
    audit_from: usize,
    sweep: Sweep,
}

/// What a save has noticed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// Keys that were damaged, and are uploaded again.
    pub repaired_count: usize,
    /// Why keys of older states remain.
    pub deletion_error: Option<TierError>,
}

/// What stands for a cluster id in keys.
pub(crate) fn cluster_number(cluster_id: &str) -> u32 {
    crc32c::crc32c(cluster_id.as_bytes())
}

fn local(error: impl ToString) -> TierError {
    TierError::Local(error.to_string())
}

pub(crate) fn directory(site: &Site) -> String {
    format!("{}state/", site.root())
}

/// The generation and the cluster in a key below [`directory`], and the rest of its name.
pub(crate) fn parse_key(key: &str) -> Option<(u32, u32, &str)> {
    let mut fields = key.rsplit('/').next()?.splitn(3, '-');
    let mut number = || u32::from_str_radix(fields.next()?, 16).ok();
    Some((!number()?, number()?, fields.next()?))
}

fn is_manifest(key: &str) -> bool {
    parse_key(key).is_some_and(|(_, _, rest)| u32::from_str_radix(rest, 16).is_ok())
}

impl Writer<'_> {
    fn cluster(&self) -> u32 {
        cluster_number(self.cluster_id)
    }

    fn prefix(&self) -> String {
        let (generation, cluster) = (!self.generation, self.cluster());
        format!("{}{generation:08x}-{cluster:08x}-", directory(self.site))
    }

    fn may_delete(&self, key: &str) -> bool {
        parse_key(key).is_some_and(|(generation, cluster, _)| {
            generation <= self.generation && cluster == self.cluster()
        })
    }
}

impl Part {
    fn key(&self, prefix: &str) -> String {
        format!("{prefix}part-{:032x}", u128::from_be_bytes(self.digest))
    }
}

impl Manifest {
    fn encode(&self) -> Result<Bytes, TierError> {
        let body = postcard::to_vec(self).map_err(local)?;
        let crc = crc32c::crc32c(&body).to_be_bytes();
        Ok([&MAGIC[..], &VERSION, &crc, &body].concat().into())
    }

    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let rest = bytes.strip_prefix(&MAGIC).ok_or("it is not a state")?;
        let rest = (rest.strip_prefix(&VERSION)).ok_or("its version needs a later release")?;
        match rest.split_first_chunk() {
            Some((crc, body)) if u32::from_be_bytes(*crc) == crc32c::crc32c(body) => {
                postcard::from_bytes(body).map_err(|_| "it cannot be decoded")
            }
            Some(_) | None => Err("its CRC is wrong"),
        }
    }
}

/// All keys below a prefix with their sizes, in order.
pub(crate) async fn list_all(
    store: &impl Store,
    prefix: &str,
) -> Result<Vec<(String, u64)>, TierError> {
    let mut keys: Vec<(String, u64)> = Vec::new();
    loop {
        let after = keys.last().map(|(key, _)| key.clone());
        let mut page = store.list(prefix, after, LISTING_KEYS_MAX).await?;
        keys.append(&mut page.keys);
        if !page.is_truncated {
            return Ok(keys);
        }
    }
}

/// Calls `visit` with each record of whole batches, and returns the offset after them.
pub(crate) fn visit_records(
    mut batches: &[u8],
    mut visit: impl FnMut(&Record<'_>) -> Result<(), TierError>,
) -> Result<Option<i64>, TierError> {
    let (mut next_offset, mut scratch) = (None, Vec::new());
    while let Some((batch, rest)) = BatchView::split_first(batches).map_err(local)? {
        batch.check_crc().map_err(local)?;
        if !batch.header().is_control() {
            let records = batch.records(&DecompressLimits::default(), &mut scratch);
            for record in records.map_err(local)? {
                visit(&record.map_err(local)?)?;
            }
        }
        (next_offset, batches) = (Some(batch.header().next_offset()), rest);
    }
    Ok(next_offset)
}

/// Adds `record` with this value to a batch.
pub(crate) fn copy_record(
    builder: &mut BatchBuilder,
    record: &Record<'_>,
    value: Option<&[u8]>,
) -> Result<(), TierError> {
    let headers: Vec<RecordHeader<'_>> = record.headers.collect();
    let appended = builder.append(record.timestamp, record.key, value, &headers);
    appended.map_err(local)
}

fn new_batch() -> BatchBuilder {
    BatchBuilder::new(BatchOptions::default())
}

/// The parts of one state, while they are written.
struct Upload<'a, S> {
    store: &'a S,
    prefix: String,
    /// The keys that the bucket had before, with their sizes.
    listed: BTreeMap<String, u64>,
    manifest: Manifest,
    /// The next part to read back, and how many bytes may still be read.
    audit: (usize, usize),
    repaired_count: usize,
    /// Why a key cannot be read back although it was just written.
    unreadable: Option<TierError>,
}

impl<S: Store> Upload<'_, S> {
    async fn read_back(&self, key: &str, bytes: &Bytes) -> Result<(), TierError> {
        let read = self
            .store
            .send(Request::Get(key.to_owned(), 0..bytes.len() as u64));
        match read.await?.body == *bytes {
            true => Ok(()),
            false => Err(TierError::Corrupt {
                key: key.to_owned(),
                reason: "it differs from what was uploaded".to_owned(),
            }),
        }
    }

    /// Uploads both copies of a key. It is enough that one of them can be read.
    async fn ensure(
        &mut self,
        key: String,
        bytes: Bytes,
        reads_back: bool,
    ) -> Result<(), TierError> {
        let first = self.ensure_copy(key.clone(), &bytes, reads_back).await?;
        let second = self.ensure_copy(key + COPY, &bytes, reads_back).await?;
        if second.is_some() && first.is_some() {
            self.unreadable = first;
        }
        Ok(())
    }

    /// Uploads a key unless the bucket has it. Returns why it cannot be read even then.
    async fn ensure_copy(
        &mut self,
        key: String,
        bytes: &Bytes,
        reads_back: bool,
    ) -> Result<Option<TierError>, TierError> {
        if let Some(size) = self.listed.get(&key) {
            if *size == bytes.len() as u64
                && (!reads_back || self.read_back(&key, bytes).await.is_ok())
            {
                return Ok(None);
            }
            self.repaired_count += 1;
        }
        match self
            .store
            .send(Request::Put(key.clone(), bytes.clone()))
            .await
        {
            Err(error) if error.may_be_one_object() && self.listed.contains_key(&key) => {
                Ok(Some(error))
            }
            Err(error) => Err(error),
            Ok(_) if reads_back => Ok(self.read_back(&key, bytes).await.err()),
            Ok(_) => Ok(None),
        }
    }

    async fn add(&mut self, log: LogKey, batch: BatchBuilder) -> Result<(), TierError> {
        let mut frame = Vec::new();
        let entry = {
            let (batch, mut writer) = (batch.finish().map_err(local)?, BlockWriter::new());
            writer.push(&BatchHeader::decode(&batch).map_err(local)?, &batch);
            writer.finish(&mut frame).map_err(local)?
        };
        let part = Part {
            log,
            digest: Md5::digest(&frame).into(),
            stored_bytes: entry.stored_bytes,
            unpacked_bytes: entry.unpacked_bytes,
            crc: entry.crc,
        };
        let (next, left_bytes) = self.audit;
        let reads_back = next == self.manifest.parts.len() && left_bytes > 0;
        if reads_back {
            self.audit = (next + 1, left_bytes.saturating_sub(frame.len()));
        }
        self.ensure(part.key(&self.prefix), frame.into(), reads_back)
            .await?;
        self.manifest.parts.push(part);
        Ok(())
    }

    async fn add_catalog(&mut self, catalog: &CatalogSnapshot) -> Result<(), TierError> {
        for chunk in catalog.encode().map_err(local)?.chunks(BLOCK_BYTES) {
            let mut batch = new_batch();
            batch.append(0, None, Some(chunk), &[]).map_err(local)?;
            self.add(CATALOG, batch).await?;
        }
        Ok(())
    }

    /// The offsets of the latest record of each key, unless that is a tombstone. Only a hash of
    /// each key is kept, so that memory does not depend on the size of the records.
    async fn live_offsets(
        &mut self,
        logs: &impl Logs,
        log: LogKey,
        key_prefix: &[u8],
    ) -> Result<Vec<i64>, TierError> {
        let (mut latest, mut unread) = (BTreeMap::new(), 0..i64::MAX);
        while !unread.is_empty() {
            let term = read_on(logs, log, &mut unread, |record| {
                let mut hasher = DefaultHasher::new();
                let key = record.key.unwrap_or_default();
                hasher.write(key);
                match record
                    .value
                    .filter(|_| key.starts_with(key_prefix) && logs.may_save(log, key))
                {
                    Some(_) => latest.insert(hasher.finish(), record.offset),
                    None => latest.remove(&hasher.finish()),
                };
                Ok(())
            });
            self.manifest.term = self.manifest.term.max(term.await?);
        }
        let mut offsets: Vec<i64> = latest.into_values().collect();
        offsets.sort_unstable();
        Ok(offsets)
    }

    async fn add_log(
        &mut self,
        logs: &impl Logs,
        log: LogKey,
        key_prefix: &[u8],
    ) -> Result<(), TierError> {
        let live = self.live_offsets(logs, log, key_prefix).await?;
        let Some((first, last)) = live.first().zip(live.last()) else {
            return Ok(());
        };
        let (mut unread, mut copied) = (*first..last + 1, 0);
        let (mut open, mut full) = (None, Vec::new());
        while !unread.is_empty() {
            let copy = |record: &Record<'_>| {
                if live.get(copied) == Some(&record.offset) {
                    copied += 1;
                    copy_record(open.get_or_insert_with(new_batch), record, record.value)?;
                    full.extend(open.take_if(|batch| batch.uncompressed_bytes() >= BLOCK_BYTES));
                }
                Ok(())
            };
            read_on(logs, log, &mut unread, copy).await?;
            for batch in full.drain(..).chain(open.take_if(|_| unread.is_empty())) {
                self.add(log, batch).await?;
            }
        }
        match copied == live.len() {
            true => Ok(()),
            false => Err(local("a compaction has overtaken the reader")),
        }
    }
}

/// Visits the records of the next batches of `unread`, and shortens it. Returns the leader's term.
async fn read_on(
    logs: &impl Logs,
    log: LogKey,
    unread: &mut Range<i64>,
    mut visit: impl FnMut(&Record<'_>) -> Result<(), TierError>,
) -> Result<u32, TierError> {
    let (piece, start) = (logs.read(log, unread.start).await?, unread.start);
    unread.end = unread.end.min(piece.end_offset);
    for batches in &piece.batches {
        unread.start = visit_records(batches, &mut visit)?.unwrap_or(unread.start);
    }
    if unread.start <= start {
        unread.start = unread.end;
    }
    Ok(piece.term)
}

impl Backup {
    /// Uploads the state unless the bucket has it already, and deletes older ones. `verify` checks
    /// the claim before that. With `reads_all`, every part is read back.
    ///
    /// # Errors
    /// The store's, or `Local` if a log cannot be read. The last state then stays.
    pub async fn run(
        &mut self,
        (store, writer): (&impl Store, Writer<'_>),
        (catalog, logs): (&CatalogSnapshot, &impl Logs),
        (now_ms, reads_all): (i64, bool),
        verify: impl AsyncFn() -> Result<(), TierError>,
    ) -> Result<Saved, TierError> {
        let listed = list_all(store, &directory(writer.site)).await?;
        let mut upload = Upload {
            store,
            prefix: writer.prefix(),
            listed: listed.into_iter().collect_by_insert(),
            audit: if reads_all {
                (0, usize::MAX)
            } else {
                (self.audit_from, STATE_AUDIT_BYTES)
            },
            repaired_count: 0,
            unreadable: None,
            manifest: Manifest::default(),
        };
        upload.add_catalog(catalog).await?;
        for topic in SAVED_TOPICS.iter().filter_map(|name| catalog.topic(name)) {
            let topic_id = topic.topic_id;
            let key_prefix = match &*topic.name {
                MQTT_SESSIONS_TOPIC => BRIDGE_KEYS,
                _ => &[],
            };
            for partition in (0..).take(topic.partitions.len()) {
                let log = LogKey {
                    topic_id,
                    partition,
                };
                upload.add_log(logs, log, key_prefix).await?;
            }
        }
        let key = self.save_manifest(&mut upload, now_ms).await?;
        upload.unreadable.map_or(Ok(()), Err)?;
        let (parts, prefix) = (&upload.manifest.parts, &upload.prefix);
        self.audit_from = if upload.audit.0 < parts.len() {
            upload.audit.0
        } else {
            0
        };
        let live: BTreeSet<String> = parts
            .iter()
            .map(|part| part.key(prefix))
            .chain([key])
            .collect_by_insert();
        let is_dead =
            |key: &str| writer.may_delete(key) && !live.contains(key.trim_end_matches(COPY));
        let mut saved = Saved {
            repaired_count: upload.repaired_count,
            deletion_error: None,
        };
        if upload.listed.keys().any(|key| is_dead(key)) {
            let directory = directory(writer.site);
            saved.deletion_error = self
                .sweep
                .run((store, &directory), is_dead, verify)
                .await
                .err();
        }
        Ok(saved)
    }

    /// Returns the key of the manifest, which stays the same while the parts do.
    async fn save_manifest<S: Store>(
        &mut self,
        upload: &mut Upload<'_, S>,
        now_ms: i64,
    ) -> Result<String, TierError> {
        let is_current = |(key, last): &(String, Manifest)| {
            key.starts_with(&upload.prefix) && last.parts == upload.manifest.parts
        };
        let (key, manifest) = self.last.take().filter(is_current).unwrap_or_else(|| {
            self.number += 1;
            let manifest = Manifest {
                written_at_ms: now_ms,
                ..upload.manifest.clone()
            };
            (format!("{}{:08x}", upload.prefix, !self.number), manifest)
        });
        upload.ensure(key.clone(), manifest.encode()?, true).await?;
        self.last = Some((key.clone(), manifest));
        Ok(key)
    }
}

impl SiteState {
    /// The generation of the claim under which it was written.
    pub fn generation(&self) -> u32 {
        parse_key(&self.key).map_or(0, |(generation, ..)| generation)
    }

    /// The keys and sizes of the site's manifests, newest first.
    ///
    /// # Errors
    /// The store's.
    pub async fn list(store: &impl Store, site: &Site) -> Result<Vec<(String, u64)>, TierError> {
        let mut keys = list_all(store, &directory(site)).await?;
        for (key, _) in &mut keys {
            key.truncate(key.trim_end_matches(COPY).len());
        }
        keys.retain(|(key, _)| is_manifest(key));
        keys.dedup_by(|copy, first| copy.0 == first.0);
        Ok(keys)
    }

    /// Downloads and verifies the state of a listed manifest.
    ///
    /// # Errors
    /// The store's, or `Corrupt`.
    pub async fn read(store: &impl Store, manifest: &(String, u64)) -> Result<Self, TierError> {
        Self::read_parts(store, manifest, |_| true).await
    }

    pub(crate) async fn read_catalog(
        store: &impl Store,
        manifest: &(String, u64),
    ) -> Result<CatalogSnapshot, TierError> {
        Ok(Self::read_parts(store, manifest, |log| log == CATALOG)
            .await?
            .catalog)
    }

    async fn read_parts(
        store: &impl Store,
        (key, size): &(String, u64),
        is_wanted: fn(LogKey) -> bool,
    ) -> Result<Self, TierError> {
        let mut problems = Vec::new();
        let decode = |body: &[u8]| Manifest::decode(body).map_err(str::to_owned);
        let sizes = (*size, DOCUMENT_BYTES_MAX as u64);
        let manifest = read_either(store, (key, sizes), decode, &mut problems).await?;
        let prefix = key.trim_end_matches(|one| one != '-');
        let mut batches: BTreeMap<LogKey, Vec<Bytes>> = BTreeMap::new();
        for part in manifest.parts.iter().filter(|part| is_wanted(part.log)) {
            let entry = BlockEntry {
                base_offset: 0,
                next_offset: 0,
                max_timestamp: -1,
                stored_bytes: part.stored_bytes.max(1),
                unpacked_bytes: part.unpacked_bytes.min(UNPACKED_BYTES_MAX),
                crc: part.crc,
            };
            let unpack = |frame: &[u8]| {
                let mut batch = Vec::new();
                block::unpack(&entry, frame, &mut batch).map_err(|error| error.to_string())?;
                Ok(batch)
            };
            let (key, size) = (part.key(prefix), u64::from(entry.stored_bytes));
            let batch = read_either(store, (&key, (size, size)), unpack, &mut problems).await?;
            batches.entry(part.log).or_default().push(batch.into());
        }
        let mut snapshot = Vec::new();
        for batch in batches.remove(&CATALOG).unwrap_or_default() {
            visit_records(&batch, |record| {
                snapshot.extend_from_slice(record.value.unwrap_or_default());
                Ok(())
            })?;
        }
        Ok(Self {
            key: key.clone(),
            written_at_ms: manifest.written_at_ms,
            term: manifest.term,
            catalog: CatalogSnapshot::decode(&snapshot).map_err(|error| corrupt(key, &error))?,
            batches,
            problems,
        })
    }
}

fn corrupt(key: &str, reason: &dyn ToString) -> TierError {
    TierError::Corrupt {
        key: key.to_owned(),
        reason: reason.to_string(),
    }
}

/// Reads a key, or else its second copy.
async fn read_either<T>(
    store: &impl Store,
    (key, (size, size_max)): (&str, (u64, u64)),
    decode: impl Fn(&[u8]) -> Result<T, String>,
    problems: &mut Vec<TierError>,
) -> Result<T, TierError> {
    let read = async |key: &str, size: u64| {
        if !(1..=size_max).contains(&size) {
            return Err(corrupt(key, &format!("it has {size} bytes")));
        }
        let body = store
            .send(Request::Get(key.to_owned(), 0..size))
            .await?
            .body;
        decode(&body).map_err(|reason| corrupt(key, &reason))
    };
    let error = match read(key, size).await {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    let page = store.list(&format!("{key}{COPY}"), None, 1).await?;
    let Some((copy, size)) = page.keys.first() else {
        return Err(error);
    };
    problems.push(error.clone().naming(key));
    match read(copy, *size).await {
        Err(second) if second.is_data_loss() => Err(error),
        other => other,
    }
}
