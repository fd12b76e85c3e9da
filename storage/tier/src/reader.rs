//! Searches in the objects of one log, by offset, time or size.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::record_batch::{
    BatchView, DecompressLimits, TimestampedOffset, first_record_at_or_after,
};

use crate::extent::Extent;
use crate::footer::{Footer, ObjectRef, Run};
use crate::key::ObjectId;
use crate::limits::{FOOTER_GUESS_BYTES, LISTING_KEYS_MAX};
use crate::locate::Located;
use crate::loss::{Failure, Unreadable};
use crate::planted::{Bug, is_planted};
use crate::store::{Request, Store, TierError};

/// An object and its footer.
pub type Object = (ObjectRef, Rc<Footer>);

/// The footers that were used last, by their keys.
#[derive(Debug)]
pub struct Footers {
    bytes_max: usize,
    recent: RefCell<VecDeque<(String, Rc<Footer>)>>,
}

/// Reads one log.
#[derive(Debug)]
pub struct Reader<'a, S> {
    /// The bucket.
    pub store: &'a S,
    /// Shared by all logs of a shard.
    pub footers: &'a Footers,
    /// What the keys of the log begin with.
    pub prefix: String,
}

impl Footers {
    /// A cache that holds about `bytes_max`, and at least one footer.
    pub fn new(bytes_max: usize) -> Self {
        let recent = RefCell::default();
        Self { bytes_max, recent }
    }

    fn get(&self, key: &str) -> Option<Rc<Footer>> {
        let mut recent = self.recent.borrow_mut();
        let index = recent.iter().position(|(known, _)| known == key)?;
        let found = recent.remove(index)?;
        let footer = Rc::clone(&found.1);
        recent.push_front(found);
        Some(footer)
    }

    fn remove(&self, key: &str) {
        self.recent.borrow_mut().retain(|(known, _)| known != key);
    }

    pub(crate) fn insert(&self, key: String, footer: Rc<Footer>) {
        self.remove(&key);
        let mut recent = self.recent.borrow_mut();
        recent.push_front((key, footer));
        let mut bytes = 0;
        let fitting = recent.iter().take_while(|(key, footer)| {
            bytes += key.len() + footer.memory_bytes();
            bytes <= self.bytes_max
        });
        let count = fitting.count().max(1);
        recent.truncate(count);
    }
}

#[expect(
    clippy::missing_errors_doc,
    reason = "all return the store's errors, or `Corrupt`"
)]
impl<S: Store> Reader<'_, S> {
    /// The key of an object.
    pub fn key(&self, id: ObjectId) -> String {
        format!("{}{}", self.prefix, id.name())
    }

    /// The same log through another cache.
    pub(crate) fn with_footers<'a>(&'a self, footers: &'a Footers) -> Reader<'a, S> {
        Reader {
            store: self.store,
            footers,
            prefix: self.prefix.clone(),
        }
    }

    fn corrupt(&self, id: ObjectId, reason: String) -> TierError {
        let key = self.key(id);
        TierError::Corrupt { key, reason }
    }

    async fn get(&self, id: ObjectId, range: Range<u64>) -> Result<Bytes, TierError> {
        Ok(self
            .store
            .send(Request::Get(self.key(id), range))
            .await?
            .body)
    }

    async fn tail(&self, object: ObjectRef) -> Result<Bytes, TierError> {
        let start = object.size_bytes.saturating_sub(object.footer_bytes);
        if start == object.size_bytes {
            return Err(self.corrupt(object.id, "it is empty".to_owned()));
        }
        self.get(object.id, start.into()..object.size_bytes.into())
            .await
    }

    fn decode(&self, tail: &[u8], object: ObjectRef) -> Result<Rc<Footer>, TierError> {
        let footer = Footer::decode(tail, object).map_err(|why| self.corrupt(object.id, why))?;
        let footer = Rc::new(footer);
        self.footers.insert(self.key(object.id), Rc::clone(&footer));
        Ok(footer)
    }

    /// The footer of an object.
    pub async fn footer(&self, object: ObjectRef) -> Result<Rc<Footer>, TierError> {
        match self.footers.get(&self.key(object.id)) {
            Some(footer) => Ok(footer),
            None => self.decode(&self.tail(object).await?, object),
        }
    }

    /// The id and the size of the newest object in the bucket.
    pub async fn newest_id(&self) -> Result<Option<(ObjectId, u64)>, TierError> {
        let (mut after, mut keys_max) = (None, 1);
        loop {
            let mut page = self.store.list(&self.prefix, after, keys_max).await?;
            let mut keys = page.keys.iter();
            let found = keys.find_map(|(key, size)| Some((ObjectId::parse(key)?, *size)));
            if found.is_some() || !page.is_truncated {
                return Ok(found);
            }
            (after, keys_max) = (page.keys.pop().map(|(key, _)| key), LISTING_KEYS_MAX);
        }
    }

    /// Reads the footer of an object that a listing has named.
    pub async fn open(&self, id: ObjectId, size_bytes: u64) -> Result<Object, TierError> {
        let mut object = ObjectRef::listed(id, size_bytes);
        let mut tail = self.tail(object).await?;
        object.footer_bytes = Footer::size_in(&tail).map_err(|why| self.corrupt(id, why))?;
        if object.footer_bytes > FOOTER_GUESS_BYTES {
            tail = self.tail(object).await?;
        }
        Ok((object, self.decode(&tail, object)?))
    }

    /// Downloads the blocks from the one that holds `offset`, or the next record: about `bytes_max`
    /// of one object, and at least one block.
    pub async fn extent(
        &self,
        head: ObjectRef,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Extent, Unreadable> {
        let mut is_first_attempt = true;
        loop {
            let located = match self.locate(head, offset..i64::MAX, |_| true).await {
                Some(located) if located.offsets.start == offset => located,
                Some(later) => return Ok(Extent::empty(offset..later.offsets.start)),
                None => return Ok(Extent::empty(offset..head.id.end_offset)),
            };
            let read = self.download_any_copy(&located, offset, bytes_max).await;
            let has_failed = (read.as_ref()).is_err_and(|one| one.error().may_be_one_object());
            if !has_failed || located.footer.is_err() || !std::mem::take(&mut is_first_attempt) {
                return read;
            }
            // The footer may have outlived its object here, and another may have the records.
            self.footers.remove(&self.key(located.run.last.id));
        }
    }

    /// As [`Self::download`], but also from an object that the index of a detour lacks.
    async fn download_any_copy(
        &self,
        located: &Located,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Extent, Unreadable> {
        let mut unreadable = match self.download(located, offset, bytes_max).await {
            Ok(extent) => return Ok(extent),
            Err(unreadable) => unreadable,
        };
        if !is_planted(Bug::TrustsAbandonedIndex) {
            for detour in &located.detours {
                let copy = self.download_unindexed(detour, &mut unreadable, bytes_max);
                if let Some(extent) = copy.await {
                    return Ok(extent);
                }
            }
        }
        Err(unreadable)
    }

    /// As [`Self::extent`], within a part that is already located.
    pub(crate) async fn download(
        &self,
        located: &Located,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Extent, Unreadable> {
        let (footer, offsets) = (located.footer.clone()?, offset..located.offsets.end);
        let read = self.blocks(located.run.last, &footer, offsets, bytes_max);
        read.await.map_err(|unreadable| Unreadable {
            offsets: unreadable.offsets,
            failures: [located.avoided.clone(), unreadable.failures].concat(),
        })
    }

    /// Downloads the first blocks of an object that hold `offsets`, and verifies their checksums.
    pub(crate) async fn blocks(
        &self,
        object: ObjectRef,
        footer: &Footer,
        offsets: Range<i64>,
        bytes_max: usize,
    ) -> Result<Extent, Unreadable> {
        let (range, extent) = Extent::plan(self.key(object.id), footer, offsets.clone(), bytes_max);
        if range.is_empty() {
            return Ok(extent);
        }
        let unreadable = |end: i64, error| Unreadable {
            offsets: offsets.start..end.min(offsets.end),
            failures: vec![Failure {
                object,
                offset: Some(offsets.start),
                error,
            }],
        };
        let bytes = self.get(object.id, range).await;
        let bytes = bytes.map_err(|error| unreadable(object.id.end_offset, error))?;
        extent.with_bytes(bytes).map_err(|block| {
            let reason = format!("at offset {} it has a wrong checksum", block.base_offset);
            unreadable(block.end_offset, self.corrupt(object.id, reason))
        })
    }

    /// The first record from `offsets.start` on with at least this timestamp, and its leader epoch.
    /// One at or above `offsets.end` need not be found. Unreadable offsets are skipped if
    /// `skip` succeeds for them.
    pub async fn offset_for_timestamp(
        &self,
        head: ObjectRef,
        offsets: Range<i64>,
        timestamp: i64,
        skip: &impl AsyncFn(&Unreadable) -> Result<(), TierError>,
    ) -> Result<Option<(TimestampedOffset, i32)>, TierError> {
        let passed = Cell::new(-1);
        self.search(head, offsets, (timestamp, &passed), skip).await
    }

    /// Raises `passed` to the largest timestamp of the runs and blocks that were too old.
    async fn search(
        &self,
        head: ObjectRef,
        offsets: Range<i64>,
        (timestamp, passed): (i64, &Cell<i64>),
        skip: &impl AsyncFn(&Unreadable) -> Result<(), TierError>,
    ) -> Result<Option<(TimestampedOffset, i32)>, TierError> {
        let reaches = |largest: i64| {
            if largest < timestamp {
                passed.set(passed.get().max(largest));
            }
            largest >= timestamp
        };
        let (mut from, is_wanted) = (offsets.start, |run: &Run| reaches(run.max_timestamp));
        while let Some(located) = self.locate(head, from..offsets.end, is_wanted).await {
            from = located.offsets.start;
            if let Ok(footer) = &located.footer {
                let end = located.offsets.end.min(offsets.end);
                let mut blocks = footer.blocks.iter().filter(|one| one.base_offset < end);
                let block = blocks.find(|one| one.end_offset > from && reaches(one.max_timestamp));
                let Some(block) = block else {
                    from = located.offsets.end;
                    continue;
                };
                from = from.max(block.base_offset);
            }
            let extent = match self.extent(head, from, 0).await {
                Ok(extent) => extent,
                Err(unreadable) => {
                    skip(&unreadable).await?;
                    Extent::empty(unreadable.offsets)
                }
            };
            let start = if is_planted(Bug::SearchesBelowStart) {
                0
            } else {
                from
            };
            let batches = extent.read(start..i64::MAX, usize::MAX, true)?.bytes;
            if let Some(found) = search(&batches, timestamp, start) {
                return Ok(Some(found));
            }
            from = extent.offsets.end;
        }
        Ok(None)
    }

    /// The first record with the largest timestamp. As in a segment, if deleted records of the
    /// oldest block hide it, the next largest timestamp of a block counts.
    pub async fn max_timestamp(
        &self,
        head: ObjectRef,
        log_start: i64,
        skip: &impl AsyncFn(&Unreadable) -> Result<(), TierError>,
    ) -> Result<Option<(TimestampedOffset, i32)>, TierError> {
        // The index has only upper bounds. Each search that fails finds the next lower one.
        let bound = Cell::new(i64::MAX);
        while let timestamp @ 0.. = bound.replace(-1) {
            let found = self.search(head, log_start..i64::MAX, (timestamp, &bound), skip);
            if let Some(found) = found.await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

fn search(mut batches: &[u8], timestamp: i64, start: i64) -> Option<(TimestampedOffset, i32)> {
    let (limits, mut scratch) = (DecompressLimits::default(), Vec::new());
    while let Ok(Some((batch, rest))) = BatchView::split_first(batches) {
        let header = batch.header();
        // Records that cannot be read answer for the whole batch, as in a segment.
        let whole = TimestampedOffset {
            offset: header.base_offset.max(start),
            timestamp: header.max_timestamp,
        };
        let found = first_record_at_or_after(&batch, timestamp, start, &limits, &mut scratch);
        if let Some(found) = found.unwrap_or(Some(whole)) {
            return Some((found, header.partition_leader_epoch));
        }
        batches = rest;
    }
    None
}
