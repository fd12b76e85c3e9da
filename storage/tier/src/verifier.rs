//! Finds out what the bucket lacks of the records that are still local, so that it gets them again.
//!
//! An *eviction* reads records back and then moves the local start past them. An *audit* compares
//! the index with a listing, which finds missing and truncated objects early and cheaply. Neither
//! trusts a footer that is in memory. An audit also reads back the records that a flush leaves to
//! the bucket, and those that were dropped for space without an eviction.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::order::CollectByInsert;
use kafka_lite::record_batch::BatchHeader;

use crate::footer::{ObjectRef, Run};
use crate::key::ObjectId;
use crate::limits::{
    AUDIT_INTERVALS, AUDIT_INTERVALS_METERED, EVICT_READS_MAX, LISTING_KEYS_MAX, REPAIR_PAUSE_MAX,
    RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, VERIFIER_FOOTERS_BYTES,
};
use crate::loss::{Diagnosis, Unreadable};
use crate::planted::{Bug, is_planted};
use crate::reader::{Footers, Reader};
use crate::retry::Retry;
use crate::store::{Store, TierError};
use crate::uploader::{Facts, Log, Settings, Step};

/// The verification of one log during one leadership.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Verifier {
    /// Local offsets to upload again, ascending.
    pub(crate) repairs: Vec<Range<i64>>,
    /// The tip may have repairs that the committed head lacks.
    pub(crate) needs_commit: bool,
    /// An object without blocks is to be uploaded.
    pub(crate) needs_publish: bool,
    /// The oldest offsets, if the last audit has found neither their records nor their index.
    pub(crate) unreadable: Option<Unreadable>,
    /// An object was published to see whether anything can be read.
    has_probed: bool,
    /// The offsets of the last repair, as it was planned.
    last_repair: Range<i64>,
    /// The repairs of earlier leaders, if any, are committed.
    has_committed: bool,
    /// Offsets that the audit has to read back.
    pub(crate) unread: Range<i64>,
    /// The local start at the last poll or eviction.
    seen_start: Option<i64>,
    audit_at: Duration,
    /// The key after which an audit continues, and the offset from which it is complete.
    audit_cursor: Option<(String, i64)>,
    eviction: Retry,
    repair: Retry,
    audit: Retry,
}

impl Verifier {
    /// Starts an audit from the beginning.
    pub(crate) fn request_audit(&mut self) {
        (self.audit_at, self.audit_cursor) = (Duration::ZERO, None);
        self.audit = Retry::default();
    }

    /// Has the audit read these offsets back too.
    pub(crate) fn request_read_back(&mut self, offsets: Range<i64>) {
        if self.unread.is_empty() {
            self.unread = offsets;
        } else if !offsets.is_empty() {
            self.unread = self.unread.start.min(offsets.start)..self.unread.end.max(offsets.end);
        }
    }

    /// Whether the requested audit is complete, with its repairs.
    pub(crate) const fn is_complete(&self) -> bool {
        !self.audit_at.is_zero()
            && self.repairs.is_empty()
            && !self.needs_publish
            && self.unread.start >= self.unread.end
    }

    /// Why eviction cannot go on.
    pub(crate) fn eviction_error(&self) -> Option<&TierError> {
        let repair = self.repair.error.as_ref();
        (self.eviction.error.as_ref()).or_else(|| repair.filter(|_| !self.repairs.is_empty()))
    }

    pub(crate) const fn audit_error(&self) -> Option<&TierError> {
        self.audit.error.as_ref()
    }

    fn eviction_end(&self, facts: &Facts) -> i64 {
        let intact_end = self.repairs.first().map_or(i64::MAX, |first| first.start);
        facts.evict_to.min(facts.state.end_offset()).min(intact_end)
    }

    /// The step that is due for a chain that ends at `end`.
    pub(crate) fn poll(&mut self, now: Duration, facts: &Facts, end: i64) -> Option<Step> {
        let start = facts.local_start.max(facts.state.log_start);
        if self.repairs.iter().any(|one| one.start < facts.local_start) {
            // They were dropped for space. The audit reports the loss.
            self.request_audit();
        }
        if let Some(seen) = self.seen_start.replace(facts.local_start) {
            self.request_read_back(seen.max(facts.state.log_start)..facts.local_start.min(end));
        }
        self.unread.start = self.unread.start.max(facts.state.log_start);
        self.repairs.retain_mut(|range| {
            *range = range.start.max(start)..range.end.min(end);
            range.start < range.end
        });
        let may_evict = self.eviction_end(facts) > facts.local_start;
        if !may_evict {
            self.eviction = Retry::default();
        }
        if self.needs_publish {
            Some(Step::Publish)
        } else if self.needs_commit && (may_evict || self.repairs.is_empty()) {
            Some(Step::Commit)
        } else if may_evict && self.eviction.is_due(now) {
            Some(Step::Evict)
        } else if !self.repairs.is_empty() {
            self.repair.is_due(now).then_some(Step::Repair)
        } else {
            let has_work = now >= self.audit_at || self.unread.start < self.unread.end.min(end);
            (has_work && self.audit.is_due(now)).then_some(Step::Audit)
        }
    }

    /// The beginning of the first repair is in `object` now.
    pub(crate) fn handle_repaired(&mut self, object: ObjectId) {
        if let Some(first) = self.repairs.first_mut() {
            first.start = object.end_offset;
        }
        self.repairs.retain(|range| !range.is_empty());
        // A restore must not take the repair for the end of the log if one newer object is lost.
        (self.needs_commit, self.needs_publish) = (true, self.repairs.is_empty());
    }

    /// Reads back about one object's worth of the records to evict, and evicts those.
    pub(crate) async fn evict<S: Store>(
        &mut self,
        (now, tip): (Duration, ObjectRef),
        log: &impl Log,
        reader: &Reader<'_, S>,
        settings: &Settings,
    ) {
        let (facts, footers) = (log.facts(), Footers::new(VERIFIER_FOOTERS_BYTES));
        let reader = reader.with_footers(&footers);
        let mut offsets = facts.local_start.max(facts.state.log_start)..self.eviction_end(&facts);
        let mut read = Ok(());
        if is_planted(Bug::EvictsUnverified) {
            offsets.start = offsets.end;
        } else if let Some(head) = facts.state.head {
            read = self.read_back(head, &mut offsets, &reader, settings).await;
        }
        let mut result = Ok(());
        if let Err(unreadable) = read {
            match has_records(log, unreadable.offsets.clone()).await {
                Err(error) => result = Err(error),
                Ok(false) => offsets.start = unreadable.offsets.end,
                Ok(true) if facts.state.head != Some(tip) && !self.has_committed => {
                    (self.needs_commit, self.has_committed) = (true, true);
                }
                Ok(true) => result = self.plan_repair(now, &reader, unreadable).await,
            }
        }
        let end = offsets.start.min(offsets.end);
        if end > facts.local_start {
            result = result.and(log.evict(end).await.map_err(TierError::Local));
            self.seen_start = Some(end.min(log.facts().local_start));
            if self.unread.start >= facts.local_start {
                self.unread.start = self.unread.start.max(end);
            }
        }
        let longest = settings.upload_interval.min(RETRY_PAUSE_MAX);
        self.eviction.handle(now, result, longest);
    }

    /// Advances `offsets` past what it has read. Offsets that have no object are an error too.
    async fn read_back<S: Store>(
        &mut self,
        head: ObjectRef,
        offsets: &mut Range<i64>,
        reader: &Reader<'_, S>,
        settings: &Settings,
    ) -> Result<(), Unreadable> {
        let gap = |offsets| Unreadable {
            offsets,
            failures: Vec::new(),
        };
        let (mut bytes_left, mut reads_left) = (settings.object_bytes, EVICT_READS_MAX);
        while offsets.start < offsets.end && bytes_left > 0 && reads_left > 0 {
            reads_left -= 1;
            let located = reader.locate(head, offsets.clone(), |_| true).await;
            let located = located.ok_or_else(|| gap(offsets.clone()))?;
            let own_start = (located.footer.as_ref()).map_or(0, |footer| footer.first_offset());
            let first = own_start.max(located.offsets.start);
            if first > offsets.start {
                return Err(gap(offsets.start..first));
            }
            let (object, footer) = (located.run.last, located.footer?);
            let is_repair = footer.base.is_some_and(|base| base.end_offset > own_start);
            if is_repair && !located.avoided.is_empty() {
                // It may belong to an abandoned chain, to which only this detour leads.
                return Err(gap(located.offsets));
            }
            let wanted = offsets.start..offsets.end.min(located.offsets.end);
            let extent = reader.blocks(object, &footer, wanted, bytes_left).await?;
            bytes_left = bytes_left.saturating_sub(extent.stored_bytes());
            (offsets.start, self.has_probed) = (extent.offsets.end, false);
        }
        Ok(())
    }

    /// Queues the upload of unreadable offsets, unless the whole store is at fault.
    async fn plan_repair<S: Store>(
        &mut self,
        now: Duration,
        reader: &Reader<'_, S>,
        unreadable: Unreadable,
    ) -> Result<(), TierError> {
        let diagnosis = match unreadable.failures.is_empty() {
            true => Diagnosis::Isolated,
            false => unreadable.diagnose(reader).await?,
        };
        if diagnosis == Diagnosis::Unknown && !self.has_probed {
            (self.needs_publish, self.has_probed) = (true, true);
            return Ok(());
        } else if diagnosis != Diagnosis::Isolated {
            return Err(unreadable.error());
        }
        let offsets = unreadable.offsets.clone();
        // A store that damages all it gets must not be sent the same records without end.
        match self.last_repair.contains(&offsets.start) {
            true => (self.repair).handle_failure(now, unreadable.error(), REPAIR_PAUSE_MAX),
            false if self.repairs.is_empty() => self.repair = Retry::default(),
            false => {}
        }
        self.repairs.push(offsets);
        self.repairs.sort_unstable_by_key(|range| range.start);
        self.repairs.dedup_by(|next, kept| {
            let is_adjacent = next.start <= kept.end;
            if is_adjacent {
                kept.end = kept.end.max(next.end);
            }
            is_adjacent
        });
        self.last_repair = self.repairs.first().cloned().unwrap_or_default();
        Ok(())
    }

    /// Audits one page of keys. Returns the evicted offsets that it found unreadable.
    pub(crate) async fn audit<S: Store>(
        &mut self,
        (now, tip): (Duration, ObjectRef),
        log: &impl Log,
        reader: &Reader<'_, S>,
        settings: &Settings,
    ) -> Vec<Unreadable> {
        let (footers, mut evicted) = (Footers::new(VERIFIER_FOOTERS_BYTES), Vec::new());
        let reader = reader.with_footers(&footers);
        if now < self.audit_at {
            let read = self.read_unread((now, tip), log, (&reader, settings), &mut evicted);
            let result = read.await;
            self.audit.handle(now, result, settings.upload_interval);
            return evicted;
        }
        self.unreadable.take_if(|_| self.audit_cursor.is_none());
        let result = self
            .audit_page((now, tip), log, &reader, &mut evicted)
            .await;
        if result == Ok(true) {
            let count = match settings.is_metered {
                true => AUDIT_INTERVALS_METERED,
                false => AUDIT_INTERVALS,
            };
            let interval = settings.upload_interval.saturating_mul(count);
            self.audit_at = now.saturating_add(interval.max(RETRY_PAUSE_MIN));
        }
        (self.audit).handle(now, result.map(drop), settings.upload_interval);
        evicted
    }

    /// Reads back about one object's worth of `unread`.
    async fn read_unread<S: Store>(
        &mut self,
        (now, tip): (Duration, ObjectRef),
        log: &impl Log,
        (reader, settings): (&Reader<'_, S>, &Settings),
        evicted: &mut Vec<Unreadable>,
    ) -> Result<(), TierError> {
        let mut offsets = self.unread.start..self.unread.end.min(tip.id.end_offset);
        let read = self.read_back(tip, &mut offsets, reader, settings).await;
        self.unread.start = offsets.start;
        let Err(mut unreadable) = read else {
            return Ok(());
        };
        let local_start = log.facts().local_start;
        if unreadable.offsets.start < local_start {
            unreadable.offsets.end = unreadable.offsets.end.min(local_start);
            self.unread.start = unreadable.offsets.end;
            evicted.extend(Some(unreadable).filter(|one| one.error().may_be_one_object()));
        } else if has_records(log, unreadable.offsets.clone()).await? {
            self.plan_repair(now, reader, unreadable).await?;
        } else {
            self.unread.start = unreadable.offsets.end;
        }
        Ok(())
    }

    /// Returns whether the audit is complete: it ends with the page that reaches the local start.
    async fn audit_page<S: Store>(
        &mut self,
        (now, tip): (Duration, ObjectRef),
        log: &impl Log,
        reader: &Reader<'_, S>,
        evicted: &mut Vec<Unreadable>,
    ) -> Result<bool, TierError> {
        let ((after, end), store) = (self.audit_cursor.clone().unzip(), reader.store);
        let mut page = store.list(&reader.prefix, after, LISTING_KEYS_MAX).await?;
        let keys = page.keys.iter();
        let objects = keys.filter_map(|(key, size)| Some((ObjectId::parse(key)?, *size)));
        let listed: BTreeMap<ObjectId, u64> = objects.collect_by_insert();
        let (facts, end) = (log.facts(), end.unwrap_or(tip.id.end_offset));
        // Of two neighbours, at most one is a repair, which ends too early for its place.
        let oldest_end = listed.keys().take(2).map(|id| id.end_offset).max();
        let start = match page.is_truncated {
            true => oldest_end
                .unwrap_or(end)
                .min(end)
                .max(facts.state.log_start),
            false => facts.state.log_start,
        };
        let is_doubtful = |run: &Run| {
            run.level > 0 || listed.get(&run.last.id) != Some(&run.last.size_bytes.into())
        };
        let mut from = start.max(facts.state.first_offset(facts.local_start));
        while let Some(located) = reader.locate(tip, from..end, is_doubtful).await {
            from = located.offsets.end;
            let Err(mut unreadable) = located.footer else {
                continue;
            };
            let (first, local_start) = (located.offsets.start, log.facts().local_start);
            if first < local_start && unreadable.error().may_be_one_object() {
                unreadable.offsets = first..from.min(local_start);
                // A history of which nothing is left may be in the previous bucket.
                if located.run.max_timestamp == i64::MAX && first <= facts.state.log_start {
                    self.unreadable = Some(unreadable.clone());
                } else if evicted.len() < LISTING_KEYS_MAX {
                    evicted.push(unreadable.clone());
                }
            }
            unreadable.offsets = first.max(local_start)..from;
            if has_records(log, unreadable.offsets.clone()).await? {
                self.plan_repair(now, reader, unreadable).await?;
            }
            if self.needs_publish {
                return Ok(false);
            }
        }
        let has_more = page.is_truncated && start > facts.local_start.max(facts.state.log_start);
        let last = page.keys.pop().filter(|_| has_more);
        self.audit_cursor = last.map(|(key, _)| (key, start));
        Ok(self.audit_cursor.is_none())
    }
}

/// The header of the first local batch that has one of these offsets.
pub(crate) async fn first_batch(
    log: &impl Log,
    offsets: Range<i64>,
) -> Result<Option<BatchHeader>, TierError> {
    let offsets = offsets.start.max(log.facts().local_start)..offsets.end;
    if offsets.is_empty() {
        return Ok(None);
    }
    let read = log.read(offsets.clone(), 1).await;
    let pieces: Vec<Bytes> = read.map_err(TierError::Local)?;
    let piece = pieces.iter().find(|piece| !piece.is_empty());
    let header = piece.map(|piece| BatchHeader::decode(piece)).transpose();
    let header = header.map_err(|error| TierError::Local(error.to_string()))?;
    Ok(header.filter(|header| header.base_offset < offsets.end))
}

async fn has_records(log: &impl Log, offsets: Range<i64>) -> Result<bool, TierError> {
    Ok(first_batch(log, offsets).await?.is_some())
}
