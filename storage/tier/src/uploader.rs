//! The leader's work for one log: adoption, uploads, commits, eviction, repair and expiry.
//!
//! Uploads extend a chain whose newest object is the *tip*. Only some tips are committed as the
//! [`State`]'s head; a later leader adopts the rest from the bucket. A deposed leader can still
//! upload, but only committed records under keys of its own, and it cannot commit.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_lite::record_batch::BatchHeader;

use crate::claim::Ownership;
use crate::deletion::Deletion;
use crate::expiry::Cutoff;
use crate::footer::{Aborted, Footer, ObjectRef, Run};
use crate::key::{ObjectId, Site};
use crate::limits::{
    COMMIT_FRACTION, EXPECTED_RATIO, FLUSH_OBJECTS_METERED, FOOTER_ATTEMPTS, PUBLISH_ATTEMPTS,
};
use crate::loss::Unreadable;
use crate::object::ObjectWriter;
use crate::planted::{Bug, is_planted};
use crate::reader::Reader;
use crate::state::State;
use crate::store::{Request, Store, TierError};
use crate::verifier::{Verifier, first_batch};

/// What the uploader knows of its partition at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// The committed state.
    pub state: State,
    /// The start of the local log.
    pub local_start: i64,
    /// Records below it are committed, flushed and not in an open transaction.
    pub stable_end: i64,
    /// Local records below it are to be evicted.
    pub evict_to: i64,
    /// The first offset that retention must keep, for a mirror.
    pub keep_from: Option<i64>,
    /// `retention.ms`
    pub retention_ms: Option<u64>,
    /// `retention.bytes`
    pub retention_bytes: Option<u64>,
    /// The clock by which records expire, ms since 1970.
    pub wall_ms: i64,
    /// Records below it have been stored for longer than `retention.ms`.
    pub aged_end: i64,
    /// Whether other nodes may have led the partition.
    pub has_peers: bool,
    /// False with `remote.log.copy.disable`.
    pub is_copying: bool,
    /// Appends are refused for lack of space, so nothing should wait for a timer.
    pub is_disk_full: bool,
}

/// The partition, on its leader.
#[expect(async_fn_in_trait, reason = "futures stay on their thread")]
pub trait Log {
    /// The present facts.
    fn facts(&self) -> Facts;

    /// About how many local bytes there are from `offset` on.
    fn bytes_from(&self, offset: i64) -> u64;

    /// The lowest end of a closed segment that is above `offset`.
    fn segment_end_after(&self, offset: i64) -> Option<i64>;

    /// The local batches that hold `offsets`: about `bytes_max`, and at least one if there is any.
    async fn read(&self, offsets: Range<i64>, bytes_max: usize) -> Result<Vec<Bytes>, String>;

    /// The aborted transactions that have a batch in `pieces`.
    async fn aborted_in(&self, pieces: &[Bytes]) -> Result<Vec<Aborted>, String>;

    /// Moves the local start to `offset`, if this leadership lasts.
    async fn evict(&self, offset: i64) -> Result<(), String>;

    /// Commits [`State::advanced`] of the newest state, if this leadership lasts.
    async fn commit(&self, head: Option<ObjectRef>, log_start: i64) -> Result<(), String>;
}

/// What holds for all logs of a shard.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Generation of the site's confirmed claim.
    pub generation: u32,
    /// `upload.interval`
    pub upload_interval: Duration,
    /// `log.retention.check.interval.ms`
    pub check_interval: Duration,
    /// Target size of an object.
    pub object_bytes: usize,
    /// The link has limits, so audits are rare.
    pub is_metered: bool,
}

/// One unit of work, with a bounded number of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Finds out what earlier leaders and requests of unknown outcome have left.
    Adopt,
    /// Uploads one object.
    Upload,
    /// Commits the tip, which permits eviction.
    Commit,
    /// Reads records back from the bucket, and evicts them.
    Evict,
    /// Compares the index with one page of keys.
    Audit,
    /// Uploads one object with local records that the bucket has lost.
    Repair,
    /// Raises the log start by the topic's retention.
    Expire,
    /// Uploads an object without blocks, which has the log start and the index.
    Publish,
    /// Deletes one page of objects below the log start.
    Delete,
}

/// What a step did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Evicted offsets that an audit could not read.
    pub unreadable: Vec<Unreadable>,
    /// Offsets that were uploaded for the first time.
    pub uploaded_offsets: Range<i64>,
    /// Offsets that left the local log without an object. Readers skip them.
    pub skipped_offsets: Range<i64>,
    /// Offsets that another owner of the site has deleted from the bucket.
    pub deleted_offsets: u64,
}

/// The uploader of one log during one leadership.
#[derive(Debug)]
pub struct Uploader {
    /// The next object's id, without its end.
    next: ObjectId,
    is_adopted: bool,
    tip: Option<ObjectRef>,
    /// From the tip's footer.
    published_start: i64,
    total_bytes: u64,
    /// The oldest object with records that are not deleted, and the chain's bytes before it.
    oldest: Option<(Run, u64)>,
    /// The generation of the newest object that is known to exist.
    written_generation: Option<u32>,
    /// Footers in a row that a reachable store has failed to deliver.
    failed_footer_count: usize,
    /// Uploads that have failed in a row, and how many of them were denied and had no records.
    failed_put_count: usize,
    denied_publish_count: usize,
    deletion: Deletion,
    verifier: Verifier,
    /// Uploads take turns with verification, so that neither starves.
    has_just_verified: bool,
    /// The stable end at the last request for a flush.
    flush_end: i64,
    upload_at: Duration,
    /// `None` before the first poll.
    expire_at: Option<Duration>,
}

impl Uploader {
    /// For a leadership in `term`; `nonce` is random.
    pub fn new(term: u32, nonce: u32) -> Self {
        Self {
            next: ObjectId {
                generation: 0,
                term,
                number: 0,
                nonce,
                end_offset: 0,
            },
            is_adopted: false,
            tip: None,
            published_start: 0,
            total_bytes: 0,
            oldest: None,
            written_generation: None,
            failed_footer_count: 0,
            failed_put_count: 0,
            denied_publish_count: 0,
            deletion: Deletion::default(),
            verifier: Verifier::default(),
            has_just_verified: false,
            flush_end: 0,
            upload_at: Duration::ZERO,
            expire_at: None,
        }
    }

    /// The offset below which records are in the bucket or deleted.
    pub fn uploaded_end(&self, state: &State) -> i64 {
        let tip = self.tip.map_or(0, |tip| tip.id.end_offset);
        tip.max(state.end_offset())
    }

    /// Uncompressed bytes of the objects that are retained; 0 before the adoption.
    pub fn remote_bytes(&self) -> u64 {
        self.oldest
            .map_or(0, |(_, before)| self.total_bytes.saturating_sub(before))
    }

    /// Why uploaded records cannot be evicted.
    pub fn eviction_error(&self) -> Option<&TierError> {
        self.verifier.eviction_error()
    }

    /// Why uploaded records cannot be verified, for an eviction or an audit.
    pub fn verification_error(&self) -> Option<&TierError> {
        self.eviction_error()
            .or_else(|| self.verifier.audit_error())
    }

    /// Why expired objects are left in the bucket.
    pub const fn deletion_error(&self) -> Option<&TierError> {
        self.deletion.retry.error.as_ref()
    }

    /// The oldest offsets, if the last audit has found neither their records nor their index.
    pub const fn unreadable(&self) -> Option<&Unreadable> {
        self.verifier.unreadable.as_ref()
    }

    /// The local offsets that are known to need another upload.
    pub fn repairs(&self) -> &[Range<i64>] {
        &self.verifier.repairs
    }

    /// Uploads all stable records now, and whatever an audit finds missing.
    pub fn request_flush(&mut self, facts: &Facts) {
        self.flush_end = facts.stable_end;
        self.verifier.request_audit();
    }

    /// Makes the flush read all local records back, because the disk is about to be given up. On a
    /// metered link that could take days, so only the newest objects are read.
    pub fn request_read_back(&mut self, log: &impl Log, settings: &Settings) {
        let facts = log.facts();
        let end = match facts.is_copying {
            true => facts.stable_end,
            false => self.uploaded_end(&facts.state),
        };
        let bytes_max = settings.object_bytes as u64 * EXPECTED_RATIO * FLUSH_OBJECTS_METERED;
        let mut start = facts.local_start;
        while settings.is_metered && start < end && waiting_bytes(log, start..end) > bytes_max {
            start = start.midpoint(end) + 1;
        }
        self.verifier.request_read_back(start..end);
    }

    /// How many offsets an audit still has to read back.
    pub fn unread_count(&self) -> i64 {
        (self.verifier.unread.end - self.verifier.unread.start).max(0)
    }

    /// Whether the last [`Self::request_flush`] is carried out.
    pub fn is_flushed(&self, facts: &Facts) -> bool {
        let has_objects = facts.state.head.or(self.tip).is_some();
        self.uploaded_end(&facts.state).max(facts.local_start) >= self.flush_end
            && (!has_objects || self.is_adopted && self.verifier.is_complete())
    }

    /// The step that is due, if any. It makes no request.
    pub fn poll(&mut self, now: Duration, log: &impl Log, settings: &Settings) -> Option<Step> {
        let facts = log.facts();
        let expire_at = *self.expire_at.get_or_insert(now + settings.check_interval);
        let is_upload_due = self.is_upload_due(now, log, &facts, settings);
        if !self.is_adopted || self.next.generation != settings.generation {
            let has_objects = facts.state.head.or(self.tip).is_some();
            return (is_upload_due || has_objects).then_some(Step::Adopt);
        }
        if self.is_commit_due(log, &facts) {
            return Some(Step::Commit);
        }
        if now >= expire_at {
            if self.is_expiry_due(log, &facts) {
                return Some(Step::Expire);
            }
            self.expire_at = Some(now + settings.check_interval);
        }
        let start = facts.state.log_start;
        let verification =
            (self.tip).and_then(|tip| self.verifier.poll(now, &facts, tip.id.end_offset));
        let is_refused = verification == Some(Step::Publish) && self.failed_put_count > 0;
        if verification.is_some() && !self.has_just_verified && !is_refused {
            return verification;
        }
        let is_deletable = self.deletable_end(&facts.state) >= start;
        let has_deleted = self.tip.is_some()
            && start > self.deletion.done_below
            && (!is_deletable || self.deletion.retry.is_due(now));
        // A full store takes no upload until expired objects are deleted.
        let deletes_first = self.failed_put_count > 0 || is_deletable && !facts.is_disk_full;
        if has_deleted && (deletes_first || !is_upload_due) {
            return Some(if is_deletable {
                Step::Delete
            } else {
                Step::Publish
            });
        }
        is_upload_due.then_some(Step::Upload).or(verification)
    }

    /// Objects up to this offset may be deleted. The log start is published first, so that a
    /// restore does not take them for lost, unless the store has no space even for that.
    fn deletable_end(&self, state: &State) -> i64 {
        let (denied_max, failed_max) = PUBLISH_ATTEMPTS;
        match self.denied_publish_count >= denied_max || self.failed_put_count >= failed_max {
            true => state.log_start.max(self.published_start),
            false => self.published_start,
        }
    }

    fn is_upload_due(
        &self,
        now: Duration,
        log: &impl Log,
        facts: &Facts,
        settings: &Settings,
    ) -> bool {
        let from = self.uploaded_end(&facts.state).max(facts.local_start);
        if !facts.is_copying || from >= facts.stable_end {
            return false;
        }
        if is_planted(Bug::NeedsAlignedSegment) && from > facts.local_start {
            return log.segment_end_after(from - 1) == Some(from);
        }
        now >= self.upload_at
            || from < self.flush_end
            || facts.is_disk_full
            || log
                .segment_end_after(from)
                .is_some_and(|end| end <= facts.stable_end)
            || waiting_bytes(log, from..facts.stable_end)
                >= settings.object_bytes as u64 * EXPECTED_RATIO
    }

    fn is_commit_due(&self, log: &impl Log, facts: &Facts) -> bool {
        let (committed, uploaded) = (facts.state.end_offset(), self.uploaded_end(&facts.state));
        uploaded > committed
            && (facts.is_disk_full
                || facts.local_start > committed
                || log
                    .segment_end_after(committed)
                    .is_some_and(|end| end <= uploaded)
                || waiting_bytes(log, committed..uploaded) * COMMIT_FRACTION >= log.bytes_from(0))
    }

    /// Bytes of the whole log from the start of the chain. Each offset counts once.
    fn log_bytes(&self, log: &impl Log, facts: &Facts) -> u64 {
        let is_twice = is_planted(Bug::CountsBytesTwice);
        let from = if is_twice {
            0
        } else {
            self.uploaded_end(&facts.state)
        };
        self.total_bytes + log.bytes_from(from)
    }

    fn is_expiry_due(&self, log: &impl Log, facts: &Facts) -> bool {
        let has_limit = facts.retention_ms.or(facts.retention_bytes).is_some();
        let has_records = self.uploaded_end(&facts.state) > facts.state.log_start;
        self.oldest.map_or(has_limit && has_records, |(oldest, _)| {
            facts
                .keep_from
                .is_none_or(|keep| keep >= oldest.last.id.end_offset)
                && Cutoff::new(facts, self.log_bytes(log, facts), true).may_exclude(&oldest)
        })
    }

    /// Carries out a step that [`Self::poll`] has returned. The caller has verified the claim
    /// recently; it is verified again here before anything is given up.
    ///
    /// # Errors
    /// Any [`TierError`]. The next step is an adoption then.
    pub async fn run<S: Store>(
        &mut self,
        (now, step): (Duration, Step),
        log: &impl Log,
        reader: &Reader<'_, S>,
        (ownership, site, settings): (&Ownership, &Site, &Settings),
    ) -> Result<Outcome, TierError> {
        self.is_adopted = false;
        if step != Step::Adopt {
            self.has_just_verified = matches!(step, Step::Evict | Step::Audit | Step::Repair);
        }
        if matches!(
            step,
            Step::Commit | Step::Evict | Step::Audit | Step::Expire | Step::Delete
        ) {
            ownership.verify(reader.store, site).await?;
        }
        let mut outcome = Outcome::default();
        let tip = (self.tip).ok_or_else(|| TierError::Local("nothing is uploaded".to_owned()));
        match step {
            Step::Adopt => {
                if self.next.generation != settings.generation {
                    // The claim may be in another bucket.
                    self.verifier.request_audit();
                }
                self.next.generation = settings.generation;
                outcome.deleted_offsets = self.adopt(log, reader).await?;
            }
            Step::Upload => {
                let Facts {
                    state, stable_end, ..
                } = log.facts();
                outcome.skipped_offsets = self.upload(log, reader, settings.object_bytes).await?;
                outcome.uploaded_offsets = outcome.skipped_offsets.end..self.uploaded_end(&state);
                if self.uploaded_end(&state) >= stable_end {
                    self.upload_at = now + settings.upload_interval;
                }
            }
            Step::Commit => {
                log.commit(self.tip, 0).await.map_err(TierError::Local)?;
                self.verifier.needs_commit = false;
            }
            Step::Evict => {
                self.verifier
                    .evict((now, tip?), log, reader, settings)
                    .await
            }
            Step::Audit => {
                outcome.unreadable = self
                    .verifier
                    .audit((now, tip?), log, reader, settings)
                    .await;
            }
            Step::Repair => self.repair(log, reader, settings.object_bytes).await?,
            Step::Expire => {
                self.expire_at = Some(now + settings.check_interval);
                self.expire(log, reader).await?;
            }
            Step::Publish => self.publish(log, reader).await?,
            Step::Delete => {
                let kept = self.oldest.map_or(tip?, |(run, _)| run.last).id;
                let start = self.deletable_end(&log.facts().state);
                self.verifier.needs_publish |= start > self.published_start;
                let time = (now, settings.upload_interval);
                self.deletion.run(time, reader, (kept, start)).await?;
            }
        }
        self.find_oldest(reader, log.facts().state.log_start).await;
        self.is_adopted = true;
        Ok(outcome)
    }

    /// Chooses the tip; returns how many offsets another owner has deleted.
    async fn adopt<S: Store>(
        &mut self,
        log: &impl Log,
        reader: &Reader<'_, S>,
    ) -> Result<u64, TierError> {
        let newest = match reader.newest_id().await? {
            Some((id, size_bytes)) => {
                self.skip_numbers_of(id);
                self.written_generation = Some(id.generation);
                match reader.open(id, size_bytes).await {
                    Ok(newest) => Some(newest),
                    // If the committed state needs it, that shows below.
                    Err(error) if error.is_data_loss() => None,
                    Err(error)
                        if !may_hold_evicted(&log.facts(), id) && self.gives_up_footer(&error) =>
                    {
                        None
                    }
                    Err(error) => return Err(error),
                }
            }
            None => None,
        };
        let published = newest.as_ref().map_or(0, |(_, footer)| footer.log_start);
        let deleted_offsets = follow_deletions(log, published).await?;
        let facts = log.facts();
        let mut tip = facts.state.head;
        if let Some((object, footer)) = newest
            && footer.base == tip.map(|head| head.id)
            && tip.is_none_or(|head| head.id.end_offset <= object.id.end_offset)
            && footer.log_start <= facts.state.log_start
            && !skips_local_records(&facts, &footer)
            && (self.tip == Some(object) || has_same_history(log, &facts, &footer).await?)
        {
            tip = Some(object);
        }
        (self.tip, self.oldest) = (tip, None);
        (self.published_start, self.total_bytes) = (0, 0);
        if let Some(tip) = tip {
            self.skip_numbers_of(tip.id);
            match reader.footer(tip).await {
                Ok(footer) => self.follow(tip, &footer),
                Err(error) if self.gives_up_footer(&error) => {
                    self.total_bytes = estimate_total_bytes(log, reader, tip).await;
                    self.verifier.needs_publish = true;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(deleted_offsets)
    }

    /// Whether to go on without a footer that could not be read. That loses nothing, since the
    /// index keeps naming its object.
    fn gives_up_footer(&mut self, error: &TierError) -> bool {
        self.failed_footer_count = self.failed_footer_count.saturating_add(1);
        error.may_be_one_object() || self.failed_footer_count > FOOTER_ATTEMPTS
    }

    fn skip_numbers_of(&mut self, id: ObjectId) {
        self.next.number = self.next.number.max(id.number.saturating_add(1));
    }

    fn follow(&mut self, tip: ObjectRef, footer: &Footer) {
        (self.tip, self.failed_footer_count) = (Some(tip), 0);
        (self.published_start, self.total_bytes) = (footer.log_start, footer.total_bytes);
    }

    /// Keeps `oldest` up to date. Objects at or below `log_start` may be gone, and are never read.
    async fn find_oldest<S: Store>(&mut self, reader: &Reader<'_, S>, log_start: i64) {
        self.oldest
            .take_if(|(run, _)| run.last.id.end_offset <= log_start);
        let mut from = log_start;
        while let Some(tip) = self.tip.filter(|_| self.oldest.is_none())
            && let Some(first) = reader.locate(tip, from..i64::MAX, |_| true).await
            && first.is_settled()
        {
            if !first.has_unknown_age() {
                let bytes = first.footer.map_or(0, |footer| footer.unpacked_bytes());
                self.oldest = Some((first.run, first.run.total_bytes.saturating_sub(bytes)));
            }
            from = first.offsets.end;
        }
    }

    /// The footer of an object without blocks that follows the tip.
    async fn next_footer<S: Store>(
        &mut self,
        log: &impl Log,
        reader: &Reader<'_, S>,
    ) -> Result<Footer, TierError> {
        let state = log.facts().state;
        let end_offset = self.tip.map_or(0, |tip| tip.id.end_offset);
        let mut id = ObjectId {
            end_offset,
            ..self.next
        };
        if is_planted(Bug::ReusesKeys) {
            (id.term, id.nonce) = (0, 0);
            id.number = self.tip.map_or(0, |tip| tip.id.number + 1);
        }
        if self.tip.is_some_and(|tip| tip.id >= id) {
            return Err(TierError::Local("a newer leader has uploaded".to_owned()));
        }
        self.next.number = self.next.number.saturating_add(1);
        let mut footer = Footer {
            id,
            base: state.head.map(|head| head.id),
            log_start: state.log_start,
            last_batch: (0, -1),
            total_bytes: self.total_bytes,
            blocks: Vec::new(),
            aborted: Vec::new(),
            index: Vec::new(),
        };
        if let Some(tip) = self.tip.filter(|_| end_offset > state.log_start) {
            (footer.last_batch, footer.index) = match reader.footer(tip).await {
                Ok(parent) => {
                    // The adoption may have had to estimate it.
                    footer.total_bytes = parent.total_bytes;
                    (parent.last_batch, parent.next_index(tip, state.log_start))
                }
                Err(error) if self.gives_up_footer(&error) => {
                    let last = first_batch(log, end_offset - 1..end_offset).await?;
                    let last = last.map(|header| (header.crc, header.partition_leader_epoch));
                    let index = vec![Run::unknown(tip, self.total_bytes)];
                    (last.unwrap_or(footer.last_batch), index)
                }
                Err(error) => return Err(error),
            };
        }
        Ok(footer)
    }

    async fn publish<S: Store>(
        &mut self,
        log: &impl Log,
        reader: &Reader<'_, S>,
    ) -> Result<(), TierError> {
        let footer = self.next_footer(log, reader).await?;
        self.put(reader, ObjectWriter::new(footer, 0)).await?;
        self.verifier.needs_publish = false;
        Ok(())
    }

    /// Gives the first records of a generation a predecessor in that generation. If their object is
    /// lost, the search for older ones then never meets what a fenced writer has left.
    async fn begin_generation<S: Store>(
        &mut self,
        log: &impl Log,
        reader: &Reader<'_, S>,
    ) -> Result<(), TierError> {
        match self.written_generation {
            Some(written) if written != self.next.generation => self.publish(log, reader).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Uploads lost records again, and a new tip whose index has them in their place.
    async fn repair<S: Store>(
        &mut self,
        log: &impl Log,
        reader: &Reader<'_, S>,
        object_bytes: usize,
    ) -> Result<(), TierError> {
        let Some(offsets) = self.repairs().first().cloned() else {
            return Ok(());
        };
        self.begin_generation(log, reader).await?;
        let mut footer = self.next_footer(log, reader).await?;
        let mut tip = self.next_footer(log, reader).await?;
        footer.rewind(offsets.start);
        let mut writer = ObjectWriter::new(footer, object_bytes);
        let filled = fill(&mut writer, log, offsets.end).await;
        filled.map_err(TierError::Local)?;
        let later_bytes = waiting_bytes(log, writer.footer.id.end_offset..tip.id.end_offset);
        writer.footer.total_bytes = tip.total_bytes.saturating_sub(later_bytes);
        let (object, footer, body) = writer.finish();
        if !footer.blocks.is_empty() {
            tip.splice(object, &footer);
            // The tip goes first, so that the newest object always ends where the log does.
            self.put(reader, ObjectWriter::new(tip, 0)).await?;
            let key = reader.key(object.id);
            reader.store.send(Request::Put(key, body)).await?;
        }
        self.oldest
            .take_if(|(run, _)| run.last.id.end_offset > offsets.start);
        self.verifier.handle_repaired(object.id);
        Ok(())
    }

    /// Uploads the next records; returns the offsets before them that are in neither tier.
    async fn upload<S: Store>(
        &mut self,
        log: &impl Log,
        reader: &Reader<'_, S>,
        object_bytes: usize,
    ) -> Result<Range<i64>, TierError> {
        self.begin_generation(log, reader).await?;
        let mut footer = self.next_footer(log, reader).await?;
        let facts = log.facts();
        let uploaded = self.uploaded_end(&facts.state);
        let from = uploaded.max(facts.local_start);
        footer.id.end_offset = from;
        let mut writer = ObjectWriter::new(footer, object_bytes);
        let filled = fill(&mut writer, log, facts.stable_end).await;
        filled.map_err(TierError::Local)?;
        self.put(reader, writer).await?;
        let expected = uploaded.max(facts.state.first_offset(facts.local_start));
        Ok(expected.min(from)..from)
    }

    async fn put<S: Store>(
        &mut self,
        reader: &Reader<'_, S>,
        writer: ObjectWriter,
    ) -> Result<(), TierError> {
        let (object, footer, body) = writer.finish();
        let key = reader.key(object.id);
        if let Err(error) = reader.store.send(Request::Put(key.clone(), body)).await {
            let is_denied = footer.blocks.is_empty() && matches!(error, TierError::Denied(_));
            self.denied_publish_count += usize::from(is_denied);
            self.failed_put_count += 1;
            return Err(error);
        }
        (self.failed_put_count, self.denied_publish_count) = (0, 0);
        self.follow(object, &footer);
        self.written_generation = Some(object.id.generation);
        reader.footers.insert(key, Rc::new(footer));
        Ok(())
    }

    async fn expire<S: Store>(
        &self,
        log: &impl Log,
        reader: &Reader<'_, S>,
    ) -> Result<(), TierError> {
        let (Some(tip), facts) = (self.tip, log.facts()) else {
            return Ok(());
        };
        let cutoff = Cutoff::new(&facts, self.log_bytes(log, &facts), false);
        let start = cutoff.log_start(reader, tip, facts.state.log_start).await;
        let start = start.min(log.facts().keep_from.unwrap_or(i64::MAX));
        match start > facts.state.log_start {
            true => log.commit(self.tip, start).await.map_err(TierError::Local),
            false => Ok(()),
        }
    }
}

/// The bytes of the chain up to a tip whose footer cannot be read, without those that are lost.
async fn estimate_total_bytes<S: Store>(
    log: &impl Log,
    reader: &Reader<'_, S>,
    tip: ObjectRef,
) -> u64 {
    let older = reader.enter(Run::unknown(tip, 0), 0, &mut Vec::new()).await;
    let (end, bytes) = older.map_or((0, 0), |(_, older)| {
        (older.id.end_offset, older.total_bytes)
    });
    bytes + waiting_bytes(log, end..tip.id.end_offset)
}

/// Whether an object may be the only way to records that have left the disk without a commit.
fn may_hold_evicted(facts: &Facts, id: ObjectId) -> bool {
    facts.local_start.min(id.end_offset) > facts.state.end_offset()
}

fn waiting_bytes(log: &impl Log, offsets: Range<i64>) -> u64 {
    log.bytes_from(offsets.start)
        .saturating_sub(log.bytes_from(offsets.end))
}

/// Adds local batches below `end` until the object is full.
async fn fill(writer: &mut ObjectWriter, log: &impl Log, end: i64) -> Result<(), String> {
    while writer.footer.id.end_offset < end && !writer.is_full() {
        let pieces = log
            .read(writer.footer.id.end_offset..end, writer.block_bytes())
            .await?;
        if pieces.iter().all(Bytes::is_empty) {
            // The topic was compacted before it was tiered.
            writer.footer.id.end_offset = end;
        }
        writer.add(&pieces)?;
        let aborted = &mut writer.footer.aborted;
        aborted.extend(log.aborted_in(&pieces).await?);
        aborted.sort_unstable();
        aborted.dedup();
    }
    Ok(())
}

/// A restored backup refers to objects that the site has deleted since, up to the `published` log
/// start. Gives them up, and returns how many offsets are gone with them.
async fn follow_deletions(log: &impl Log, published: i64) -> Result<u64, TierError> {
    let Facts {
        state, local_start, ..
    } = log.facts();
    if published <= state.log_start || !state.has_records() {
        return Ok(0);
    }
    // What is still local is uploaded again.
    let head = state.head.filter(|_| published <= local_start);
    let start = published.min(local_start).max(state.log_start);
    log.commit(head, start).await.map_err(TierError::Local)?;
    Ok(start.abs_diff(state.log_start))
}

/// Whether the object follows a gap whose records this log has, because its writer dropped them for
/// space. Such an object is committed before the next one is written, so only the newest can.
fn skips_local_records(facts: &Facts, footer: &Footer) -> bool {
    let previous_end = footer.index.last().map_or(0, |run| run.last.id.end_offset);
    let first_offset = footer.blocks.first().map(|block| block.base_offset);
    first_offset.unwrap_or(footer.id.end_offset)
        > (previous_end.max(facts.state.end_offset())).max(facts.local_start)
}

/// Whether the chain ends with a batch that this log has. After a restore it may not.
async fn has_same_history(
    log: &impl Log,
    facts: &Facts,
    footer: &Footer,
) -> Result<bool, TierError> {
    let end = footer.id.end_offset;
    let is_committed = facts
        .state
        .head
        .is_some_and(|head| head.id.end_offset == end);
    if is_committed && footer.blocks.is_empty() || is_planted(Bug::AdoptsForeignHistory) {
        return Ok(true);
    }
    if end <= facts.local_start || end > facts.stable_end {
        // Its leader may have evicted for full followers, and died before its commit.
        return Ok(facts.has_peers && end <= facts.local_start);
    }
    let pieces = log.read(end - 1..end, 1).await.map_err(TierError::Local)?;
    let header = pieces
        .first()
        .and_then(|piece| BatchHeader::decode(piece).ok());
    Ok(header.is_some_and(|header| {
        header.next_offset() == end
            && (header.crc, header.partition_leader_epoch) == footer.last_batch
    }))
}
