//! The task that drives the uploaders of a shard, one step at a time and each in turn.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::deletion::check_interval;
use daemon_node::deletion::eviction::evictable_end;
use daemon_node::deletion::holds::keep_from;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::shard::Shard;
use daemon_node::site::exit::{self, Content};
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use kafka_lite::catalog::TIER_SPACE;
use kafka_lite::order::CollectByInsert;
use kafka_lite::topic_config::Tiering;
use routes::Destination;
use storage_policy::losses::{Cause, Recipient, RecipientKind};
use storage_segments::disk::Clock;
use tier::TierError;
use tier::footer::{Aborted, ObjectRef};
use tier::key::LogId;
use tier::limits::{CLAIM_VALIDITY, OBJECT_BYTES_MAX, OBJECT_BYTES_MIN};
use tier::reader::Reader;
use tier::uploader::{Facts, Log, Outcome, Settings, Step, Uploader};
use tracing::{debug, warn};

use crate::backoff::{Backoff, Refusals, random};
use crate::limits::{BUSY_TICK, COMMIT_TIMEOUT, IDLE_TICK, UPLOAD_TIME};
use crate::site::{self, Owned};
use crate::store::{ShardStore, request_bytes_max};
use crate::{Led, TierService, bucket_state, log_id, lost};

struct Lane {
    led: Rc<Led>,
    uploader: Uploader,
    /// The generation under which the log was compared with its newest object.
    compared: Option<u32>,
    tiering: Tiering,
    backoff: Backoff,
}

/// What an uploader knows of its objects, beyond how far they reach.
#[derive(Debug, Default)]
pub(crate) struct ObjectsStatus {
    pub(crate) is_flushed: bool,
    pub(crate) is_eviction_failing: bool,
    /// Local bytes that wait to be uploaded again.
    pub(crate) repair_bytes: u64,
    /// Offsets that an audit still has to read back.
    pub(crate) unread_count: i64,
    /// The bucket has nothing of the log below this offset.
    pub(crate) absent_end: Option<i64>,
    pub(crate) verification_error: Option<TierError>,
    pub(crate) deletion_error: Option<TierError>,
}

struct Uploads {
    shard: Rc<Shard>,
    settings: Settings,
    object_bytes_max: usize,
    /// The claim, and until when it need not be verified again.
    owned: Option<(Rc<Owned>, Duration)>,
    /// Version of the catalog at the last change of the claim.
    claim_version: u64,
    /// For the verification, which also finds out when the store is back.
    backoff: Backoff,
    /// Refused lanes try one after the other, so the cost does not grow with their number.
    refusals: Refusals,
    /// When each of them may try again.
    turns: BTreeMap<LogId, Duration>,
}

/// Runs until the broker stops.
pub(crate) async fn run(shard: Rc<Shard>) {
    let service = shard.service::<TierService>();
    let (mut uploads, mut lanes) = (Uploads::new(&shard), BTreeMap::new());
    while !shard.is_stopping() {
        let signal = ReadSignal::new();
        service.upload_signal.replace(Rc::clone(&signal));
        if service.is_stale.replace(false) {
            uploads.follow_changes(&mut lanes).await;
        }
        let has_trouble = bucket_state::get().failure().is_some();
        if has_trouble {
            uploads.owned().await;
        }
        let (mut has_worked, mut is_busy) = (false, has_trouble);
        for lane in lanes.values_mut() {
            match uploads.step(lane).await {
                Some(is_done) => (has_worked, is_busy) = (has_worked || is_done, true),
                None if lane.has_records_to_upload()
                    || lane.uploader.eviction_error().is_some() =>
                {
                    is_busy = true
                }
                None => lane.led.partition.watch(&signal),
            }
        }
        let idle_tick = IDLE_TICK.min(uploads.settings.check_interval);
        match (has_worked, is_busy, lanes.is_empty()) {
            (true, _, _) => shard.yield_now().await,
            (false, true, _) => drop(task::timeout(BUSY_TICK, signal.raised()).await),
            (false, false, false) => drop(task::timeout(idle_tick, signal.raised()).await),
            (false, false, true) => signal.raised().await,
        }
    }
}

impl Lane {
    fn new(partition: &Rc<Partition>) -> Option<Self> {
        let (leadership, tiering) = (partition.leadership()?, partition.config().tiering);
        let nonce = u32::try_from(random() >> 32).unwrap_or(0);
        Some(Self {
            uploader: Uploader::new(leadership.term, nonce),
            compared: None,
            tiering,
            backoff: Backoff::default(),
            led: Rc::new(Led {
                partition: Rc::clone(partition),
                leadership,
                log: log_id(partition, tiering.series),
                has_adopted: Cell::new(false),
                uploaded_end: Cell::new(0),
                remote_bytes: Cell::new(0),
                evict_to: Cell::new(0),
                // A flush may be running, and a new leader uploads at once anyway.
                wants_flush: Cell::new(true),
                wants_read_back: Cell::new(None),
                objects: RefCell::default(),
                error: RefCell::default(),
                download_error: RefCell::default(),
                unreadable: RefCell::default(),
            }),
        })
    }

    /// The step that is due. It also brings the status up to date.
    fn poll(&mut self, shard: &Rc<Shard>, settings: &Settings) -> Option<Step> {
        let (log, uploader) = (LocalLog(shard, &self.led), &mut self.uploader);
        let mut status = self.led.objects.take();
        if self.led.wants_read_back.get() == Some(true) {
            self.led.wants_read_back.set(Some(false));
            uploader.request_read_back(&log, settings);
        }
        if self.led.wants_flush.take() {
            uploader.request_flush(&log.facts());
            (self.backoff, status.is_flushed) = (Backoff::default(), false);
        }
        let step = uploader.poll(shard.clock().now(), &log, settings);
        let bytes = |one: &Range<i64>| {
            log.bytes_from(one.start)
                .saturating_sub(log.bytes_from(one.end))
        };
        let repair_bytes = uploader.repairs().iter().map(bytes).sum();
        if repair_bytes > 0 && status.repair_bytes == 0 {
            let (partition, offsets) = (&self.led.partition, uploader.repairs());
            warn!(
                ?partition,
                ?offsets,
                "uploading records again that the bucket has lost"
            );
        }
        self.led.objects.replace(ObjectsStatus {
            is_flushed: status.is_flushed || uploader.is_flushed(&log.facts()),
            is_eviction_failing: uploader.eviction_error().is_some(),
            repair_bytes,
            unread_count: uploader.unread_count(),
            absent_end: uploader
                .unreadable()
                .filter(|one| one.error().is_data_loss())
                .map(|one| one.offsets.end),
            verification_error: uploader.verification_error().cloned(),
            deletion_error: uploader.deletion_error().cloned(),
        });
        step
    }

    fn has_records_to_upload(&self) -> bool {
        let partition = &self.led.partition;
        let uploaded = self
            .led
            .uploaded_end
            .get()
            .max(partition.local_start_offset());
        uploaded < partition.high_watermark() && !partition.config().tiering.is_copy_disabled
    }
}

impl Led {
    fn is_current(&self) -> bool {
        let series = self.partition.tier_state().map(|state| state.series);
        self.partition.leadership() == Some(self.leadership) && series == Some(self.log.series)
    }
}

impl Uploads {
    fn new(shard: &Rc<Shard>) -> Self {
        let object_bytes = (shard.service::<TierService>().upload_bytes)
            .min(request_bytes_max(shard))
            .clamp(OBJECT_BYTES_MIN, OBJECT_BYTES_MAX);
        Self {
            shard: Rc::clone(shard),
            settings: Settings {
                generation: 0,
                upload_interval: shard.config().tier.upload_interval,
                check_interval: check_interval(shard),
                object_bytes,
                is_metered: request_bytes_max(shard) < usize::MAX,
            },
            object_bytes_max: object_bytes,
            owned: None,
            claim_version: 0,
            refusals: Refusals::default(),
            turns: BTreeMap::new(),
            backoff: Backoff::default(),
        }
    }

    async fn follow_changes(&mut self, lanes: &mut BTreeMap<LogId, Lane>) {
        let (service, catalog) = (self.shard.service::<TierService>(), self.shard.catalog());
        lanes.retain(|_, lane| lane.led.is_current());
        for lane in lanes.values_mut() {
            let tiering = lane.led.partition.config().tiering;
            // The local retention may be longer now.
            if std::mem::replace(&mut lane.tiering, tiering) != tiering {
                lane.led.evict_to.set(0);
            }
        }
        let claim_version = catalog.entries_changed_at(TIER_SPACE);
        if self.claim_version != claim_version
            || self.turns.keys().any(|log| !lanes.contains_key(log))
        {
            (self.refusals, self.turns) = Default::default();
        }
        if std::mem::replace(&mut self.claim_version, claim_version) != claim_version {
            (self.owned, self.backoff) = (None, Backoff::default());
            lanes
                .values_mut()
                .for_each(|lane| lane.backoff = Backoff::default());
        }
        if !catalog.has_used_tiers() {
            return;
        }
        let partitions = self.shard.state().partitions().all();
        let tiered = partitions
            .iter()
            .filter(|one| one.config().tiering.is_enabled());
        for lane in tiered.filter_map(Lane::new) {
            lanes.entry(lane.led.log).or_insert(lane);
        }
        let led = lanes.iter().map(|(log, lane)| (*log, Rc::clone(&lane.led)));
        service.led.replace(led.collect_by_insert());
    }

    /// The claim, if it was verified recently and the store has not failed since.
    async fn owned(&mut self) -> Option<Rc<Owned>> {
        let (shard, service) = (&self.shard, self.shard.service::<TierService>());
        let is_well = bucket_state::get().failure().is_none();
        // Another shard may have found that the store is back, and appends then wait for uploads.
        if service.wants_verification.take() || is_well {
            self.backoff = Backoff::default();
        }
        self.owned
            .take_if(|(_, until)| !is_well || shard.clock().now() >= *until);
        if self.owned.is_none() && self.backoff.left(shard).is_none() {
            match site::verify(shard).await {
                Ok(Some(owned)) => {
                    (self.settings.generation, self.backoff) =
                        (owned.generation, Backoff::default());
                    self.owned = Some((Rc::new(owned), shard.clock().now() + CLAIM_VALIDITY));
                }
                Ok(None) => {}
                Err(error) => {
                    service.warn("verify its claim", None, &error);
                    self.backoff.handle_error(shard, &error);
                }
            }
        }
        self.owned.as_ref().map(|(owned, _)| Rc::clone(owned))
    }

    /// Takes the lane's next step. `None` if none is due, false if it has to wait.
    async fn step(&mut self, lane: &mut Lane) -> Option<bool> {
        let (shard, led) = (Rc::clone(&self.shard), Rc::clone(&lane.led));
        let (log, clock) = (LocalLog(&shard, &led), shard.clock());
        if led.wants_flush.get() && self.turns.contains_key(&led.log) {
            (self.refusals, self.turns) = Default::default();
        }
        if !led.is_current() || lane.poll(&shard, &self.settings).is_none() {
            return None;
        }
        // Appends may be waiting for an eviction.
        if lane.backoff.left(&shard).is_some() || self.awaits_turn(led.log) && !log.may_evict() {
            return Some(false);
        }
        let Some(owned) = self.owned().await.filter(|_| led.is_current()) else {
            return Some(false);
        };
        if lane.compared != Some(owned.generation) {
            match crate::takeover::compare_log(&shard, &owned, &led).await {
                Ok(()) => lane.compared = Some(owned.generation),
                Err(error) => self.finish(lane, Step::Adopt, Err(error)),
            }
            return Some(true);
        }
        // The generation may have changed.
        let (began, settings) = (clock.now(), self.settings);
        let step = lane.uploader.poll(began, &log, &settings)?;
        // An object has the stored bytes, so a topic that needs a redaction gets no permit.
        let content = Content::Topic(led.partition.topic());
        if matches!(step, Step::Upload | Step::Repair)
            && let Err(hold) = exit::admit(&shard, &Destination::Bucket, content)
        {
            self.finish(lane, step, Err(TierError::Local(hold.to_string())));
            return Some(false);
        }
        let reader = Reader {
            store: &ShardStore::for_uploads(&shard),
            footers: &shard.service::<TierService>().footers,
            prefix: owned.site.log(led.log),
        };
        let context = (&owned.ownership, &owned.site, &settings);
        let result = lane
            .uploader
            .run((began, step), &log, &reader, context)
            .await;
        if matches!(step, Step::Upload | Step::Repair) {
            self.adapt_object_size(result.is_ok(), clock.now().saturating_sub(began));
        }
        if let (Step::Audit, Ok(outcome)) = (step, &result) {
            let mut doubtful = None;
            for one in &outcome.unreadable {
                let recorded = lost::record((&shard, &led.partition), &reader, one, i64::MAX).await;
                doubtful =
                    doubtful.or_else(|| recorded.err().map(|_| (one.offsets.start, one.error())));
            }
            led.unreadable.replace(doubtful);
        }
        self.finish(lane, step, result);
        Some(true)
    }

    fn awaits_turn(&self, log: LogId) -> bool {
        self.turns
            .get(&log)
            .is_some_and(|at| self.shard.clock().now() < *at)
    }

    /// The first upload of a refused lane ends the pauses of all.
    fn update_turns(&mut self, log: LogId, step: Step, error: Option<&TierError>) {
        match error {
            None if step == Step::Upload && self.turns.contains_key(&log) => {
                (self.refusals, self.turns) = Default::default();
            }
            Some(error) if !self.awaits_turn(log) => {
                let turn = self.refusals.take_turn(&self.shard, error);
                self.turns.extend(turn.map(|at| (log, at)));
            }
            None | Some(_) => {}
        }
    }

    /// On a poor link, a small object gets through where a large one is cut again and again.
    fn adapt_object_size(&mut self, is_stored: bool, elapsed: Duration) {
        let bytes = self.settings.object_bytes;
        let bytes = match is_stored {
            true if elapsed < UPLOAD_TIME / 2 => bytes << 1,
            true if elapsed < UPLOAD_TIME => bytes,
            true | false => bytes >> 1,
        };
        self.settings.object_bytes = bytes.clamp(OBJECT_BYTES_MIN, self.object_bytes_max);
    }

    fn finish(&mut self, lane: &mut Lane, step: Step, result: Result<Outcome, TierError>) {
        self.update_turns(lane.led.log, step, result.as_ref().err());
        let (service, led) = (self.shard.service::<TierService>(), &lane.led);
        let partition = &*led.partition;
        let state = partition.tier_state().unwrap_or_default();
        led.uploaded_end.set(lane.uploader.uploaded_end(&state));
        led.remote_bytes.set(lane.uploader.remote_bytes());
        let error = match result {
            Ok(outcome) => {
                led.has_adopted.set(true);
                record_losses(partition, &outcome);
                let mut unreadable = led.unreadable.borrow_mut();
                unreadable.take_if(|(offset, _)| *offset < state.log_start);
                drop(unreadable);
                let uploader = &lane.uploader;
                match (
                    step,
                    uploader.verification_error(),
                    uploader.deletion_error(),
                ) {
                    (Step::Evict | Step::Audit, Some(error), _) => {
                        service.warn("read uploaded records back", Some(partition), error);
                    }
                    (Step::Delete, _, Some(error)) => {
                        service.warn("delete expired objects", Some(partition), error);
                    }
                    _ => {}
                }
                None
            }
            Err(error) => Some(error),
        };
        let Some(error) = error.filter(|_| led.is_current()) else {
            // An adoption follows every failure, and says nothing about its cause.
            let log = LocalLog(&self.shard, led);
            let now = self.shard.clock().now();
            if step != Step::Adopt || lane.uploader.poll(now, &log, &self.settings).is_none() {
                led.error.take();
                lane.backoff = Backoff::default();
            }
            return;
        };
        service.warn("upload or expire records", Some(partition), &error);
        if matches!(error, TierError::Fenced(_)) {
            bucket_state::get().set_fenced(Some(error.clone()));
        }
        led.error.replace(Some(error));
        lane.backoff.handle_failure(&self.shard);
    }
}

/// Most losses are on the list already, with their cause, since their deletion.
fn record_losses(partition: &Partition, outcome: &Outcome) {
    let first_offset = partition.first_offset();
    let deleted = first_offset.saturating_sub_unsigned(outcome.deleted_offsets)..first_offset;
    let upload = Recipient::new(RecipientKind::Upload, "");
    // They may have been dropped for space during their upload.
    partition.record_delivery(&upload, outcome.uploaded_offsets.clone());
    for offsets in [outcome.skipped_offsets.clone(), deleted] {
        partition.record_loss(upload.clone(), offsets, Cause::Unknown);
    }
}

/// A partition as its uploader sees it.
struct LocalLog<'a>(&'a Rc<Shard>, &'a Led);

impl LocalLog<'_> {
    fn may_evict(&self) -> bool {
        let facts = self.facts();
        facts.evict_to.min(facts.state.end_offset()) > facts.local_start
    }
}

impl Log for LocalLog<'_> {
    fn facts(&self) -> Facts {
        let (shard, partition) = (self.0, &self.1.partition);
        let config = partition.config();
        let is_deleting = config.cleanup_policy.is_delete;
        let stable_end = partition.readable_end(Isolation::ReadCommitted);
        let (wall_ms, aged_end) = daemon_node::deletion::ages::expiry_bounds(shard, partition);
        Facts {
            state: partition.tier_state().unwrap_or_default(),
            local_start: partition.local_start_offset(),
            stable_end: stable_end.min(partition.durable_end()),
            evict_to: self.1.evict_to.get().min(evictable_end(shard, partition)),
            keep_from: keep_from(shard, partition),
            retention_ms: config
                .retention_ms
                .map(i64::unsigned_abs)
                .filter(|_| is_deleting),
            retention_bytes: config.retention_bytes.filter(|_| is_deleting),
            wall_ms,
            aged_end,
            has_peers: partition.has_peers(),
            is_copying: !config.tiering.is_copy_disabled,
            is_disk_full: partition.is_disk_full(),
        }
    }

    fn bytes_from(&self, offset: i64) -> u64 {
        self.1.partition.local_bytes_from(offset)
    }

    fn segment_end_after(&self, offset: i64) -> Option<i64> {
        self.1.partition.segment_end_after(offset)
    }

    async fn read(&self, offsets: Range<i64>, bytes_max: usize) -> Result<Vec<Bytes>, String> {
        // Compression runs on the shard, one block at a time.
        self.0.yield_now().await;
        let partition = &self.1.partition;
        let read = partition
            .read_parts(offsets, Isolation::ReadCommitted, bytes_max, true)
            .await;
        let read = read.map_err(|error| format!("failed to read the local log: {error}"))?;
        match self.1.is_current() {
            true => Ok(storage::join_parts(read.pieces)),
            false => Err("this node no longer leads the partition".to_owned()),
        }
    }

    async fn aborted_in(&self, pieces: &[Bytes]) -> Result<Vec<Aborted>, String> {
        let found = self.1.partition.aborted_in(pieces).await;
        let found = found.map_err(|error| format!("failed to read the local log: {error}"))?;
        let convert = found.iter().map(|one| Aborted {
            first_offset: one.first_offset,
            last_offset: one.last_offset,
            producer_id: one.producer_id,
            epoch: one.epoch,
        });
        Ok(convert.collect())
    }

    async fn evict(&self, offset: i64) -> Result<(), String> {
        let (partition, offset) = (&self.1.partition, offset.min(self.facts().evict_to));
        if self.1.is_current() {
            let evicted = partition.set_log_start_offset(offset).await;
            evicted.map_err(|error| format!("failed to evict: {error}"))?;
        }
        if partition.local_start_offset() < offset {
            return Err("this node cannot move the local start".to_owned());
        }
        partition.handle_space_freed();
        debug!(
            ?partition,
            local_start_offset = offset,
            "evicted uploaded records"
        );
        Ok(())
    }

    async fn commit(&self, head: Option<ObjectRef>, log_start: i64) -> Result<(), String> {
        let (partition, writer) = (&self.1.partition, (self.1.leadership, self.1.log.series));
        let committed = partition.commit_tier_head(writer, log_start, head);
        // A partition without a majority must not stop the uploads of the others.
        match task::timeout(COMMIT_TIMEOUT, committed).await {
            Ok(result) => {
                result.map_err(|cause| format!("failed to store the tier's state: {cause}"))
            }
            Err(_) if log_start == 0 && partition.evict_for_full_followers().await => Ok(()),
            Err(_) => Err("no majority has stored the tier's state in time".to_owned()),
        }
    }
}
