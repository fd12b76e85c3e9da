//! Runs the tiered storage of the Sluice broker: the `tier` core on a shard.
//!
//! Each shard has one task that uploads for the partitions that it leads, and a few that download.
//! Shard 0 of the controller claims the site and deletes the objects of deleted topics. Requests
//! run on helper threads, so neither the network nor TLS delays the shard.

mod backoff;
mod backup;
mod branch;
mod bucket_state;
mod downloads;
mod flush;
mod jobs;
mod lateness;
mod leaders;
mod limits;
mod lost;
mod owner;
mod searches;
mod site;
mod status;
mod store;
mod takeover;
mod uploads;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use cluster::Leadership;
use daemon_node::leader_call::serve_leader;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node::shard::service::{Loading, RemoteLog, Searching, Service, TimeSearch};
use daemon_runtime::io::clock::ShardClock;
use daemon_runtime::notify::Notify;
use daemon_runtime::remote_waits::ReadSignal;
use daemon_runtime::task;
use storage_segments::disk::Clock;
use tier::cache::ReadCache;
use tier::extent::Batches;
use tier::key::LogId;
use tier::loss::Suspects;
use tier::reader::Footers;
use tier::{State, TierError};
use tracing::{error, warn};

pub use self::flush::Flushed;
pub use self::jobs::{JobResult, claim, flush};
pub use self::lateness::Late;
use self::limits::{CACHE_PARTS, FOOTERS_BYTES_MAX, MEMORY_PARTS, UPLOAD_PARTS, WARNING_INTERVAL};
pub use self::site::owned_site;
pub use self::status::{PartitionStatus, TierStatus, status};
use self::store::Bucket;
pub use self::store::ShardStore;
pub use self::takeover::Claimed;

/// The tiered storage of one shard.
pub struct TierService {
    clock: ShardClock,
    bucket: OnceCell<Result<Bucket, String>>,
    /// Largest object that the memory allows.
    upload_bytes: usize,
    footers: Footers,
    suspects: Suspects,
    cache: RefCell<ReadCache>,
    download_wanted: Notify,
    searches: searches::Searches,
    /// The tiered partitions that this shard leads.
    led: RefCell<BTreeMap<LogId, Rc<Led>>>,
    /// Leaderships or the catalog have changed since `led` was built.
    is_stale: Cell<bool>,
    /// Wakes the upload task.
    upload_signal: RefCell<Rc<ReadSignal>>,
    site_changed: Notify,
    site: site::SiteFacts,
    jobs: jobs::Jobs,
    /// The upload task verifies the claim without waiting for the end of its pause.
    wants_verification: Cell<bool>,
    /// A flush is about to have the services store their positions.
    wants_positions: Cell<bool>,
    late: RefCell<Option<Late>>,
    /// On shard 0 of the controller, the state of its claim for this run.
    claim: RefCell<site::ClaimState>,
    /// On shard 0 of the controller, how its state objects fare.
    backup: RefCell<backup::BackupStatus>,
    next_warning_at: Cell<Duration>,
    counters: status::Counters,
}

/// A tiered partition during one leadership.
struct Led {
    partition: Rc<Partition>,
    leadership: Leadership,
    log: LogId,
    has_adopted: Cell<bool>,
    uploaded_end: Cell<i64>,
    remote_bytes: Cell<u64>,
    /// The local start that housekeeping has asked for.
    evict_to: Cell<i64>,
    /// A flush was requested, and the uploader does not know yet.
    wants_flush: Cell<bool>,
    /// The same for reading all local records back; `None` before an operator's first flush.
    wants_read_back: Cell<Option<bool>>,
    /// What its uploader has found out about its objects.
    objects: RefCell<uploads::ObjectsStatus>,
    /// Why its uploader has failed.
    error: RefCell<Option<TierError>>,
    /// Why its last download has failed, and until when that is reported.
    download_error: RefCell<Option<(Duration, TierError)>>,
    /// An offset whose object is missing or corrupt.
    unreadable: RefCell<Option<(i64, TierError)>>,
}

impl std::fmt::Debug for TierService {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("TierService")
            .finish_non_exhaustive()
    }
}

fn log_id(partition: &Partition, series: u32) -> LogId {
    LogId {
        topic_id: partition.topic_id().0,
        series,
        partition: partition.index(),
    }
}

impl TierService {
    /// The service of a shard.
    pub fn new(shard: &Shard) -> Rc<Self> {
        let bytes = usize::try_from(shard.budgets().plan.tier_bytes).unwrap_or(usize::MAX);
        // Without `[tier]` the cache only carries errors to readers.
        let part = bytes.div_euclid(MEMORY_PARTS).max(1024);
        Rc::new(Self {
            clock: shard.clock(),
            bucket: OnceCell::new(),
            upload_bytes: part * UPLOAD_PARTS,
            footers: Footers::new(part.min(FOOTERS_BYTES_MAX)),
            suspects: Suspects::default(),
            cache: RefCell::new(ReadCache::new(part * CACHE_PARTS)),
            download_wanted: Notify::default(),
            searches: searches::Searches::default(),
            led: RefCell::default(),
            is_stale: Cell::new(true),
            upload_signal: RefCell::default(),
            site_changed: Notify::default(),
            site: site::SiteFacts::default(),
            jobs: jobs::Jobs::default(),
            wants_verification: Cell::new(false),
            wants_positions: Cell::new(false),
            late: RefCell::default(),
            claim: RefCell::default(),
            backup: RefCell::default(),
            next_warning_at: Cell::default(),
            counters: status::Counters::default(),
        })
    }

    /// The bucket for background work, which waits for the link; `None` without `[tier]`.
    pub fn store(&self, shard: &Rc<Shard>) -> Option<ShardStore> {
        let is_configured = shard.config().tier.is_configured();
        is_configured.then(|| ShardStore::background(shard))
    }

    fn handle_changed(&self) {
        self.is_stale.set(true);
        self.upload_signal.borrow().signal();
    }

    fn led(&self, log: LogId) -> Option<Rc<Led>> {
        self.led.borrow().get(&log).cloned()
    }

    /// Logs a failure, unless one was logged recently.
    fn warn(&self, what: &str, partition: Option<&Partition>, error: &TierError) {
        let now = self.clock.now();
        if now >= self.next_warning_at.get() {
            self.next_warning_at.set(now + WARNING_INTERVAL);
            let partition = partition.map(tracing::field::debug);
            warn!(partition, %error, "tiered storage failed to {what}");
        }
    }

    /// Raises the alarm if `error` says that the object with `offset` is lost.
    fn handle_read_error(&self, log: LogId, offset: i64, error: &TierError) {
        let Some(led) = self.led(log).filter(|_| error.is_data_loss()) else {
            return;
        };
        if led
            .unreadable
            .replace(Some((offset, error.clone())))
            .is_none()
        {
            error!(partition = ?led.partition, offset, %error, "tiered records cannot be read");
        }
    }
}

impl Service for TierService {
    fn start(&self, shard: &Rc<Shard>) {
        task::spawn(uploads::run(Rc::clone(shard)));
        for _ in 0..tier::limits::DOWNLOADS {
            task::spawn(downloads::run(Rc::clone(shard)));
        }
        if shard.config().tier.is_configured() {
            task::spawn(lateness::run(Rc::clone(shard)));
        }
        serve_leader::<leaders::ProbeLog>(shard);
        serve_leader::<flush::FlushLog>(shard);
        owner::start(shard);
        backup::start(shard);
        status::register(shard);
    }

    fn handle_leadership_gained(
        &self,
        _shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        _leadership: Leadership,
    ) -> Option<Loading> {
        if partition.tier_state().is_some() {
            self.handle_changed();
        }
        None
    }

    fn handle_leadership_lost(&self, _shard: &Rc<Shard>, _partition: &Partition) {
        if !self.led.borrow().is_empty() {
            self.handle_changed();
        }
    }

    fn handle_catalog_changed(&self) {
        self.handle_changed();
        self.site_changed.notify();
    }

    fn remote_log(&self) -> Option<&dyn RemoteLog> {
        Some(self)
    }
}

impl RemoteLog for TierService {
    fn read(
        &self,
        partition: &Partition,
        state: &State,
        offsets: Range<i64>,
        limits: (usize, bool),
    ) -> Result<Option<Batches>, TierError> {
        let (log, offset) = (log_id(partition, state.series), offsets.start);
        let (mut cache, is_probe) = (self.cache.borrow_mut(), offsets.is_empty());
        let read = cache.read(self.clock.now(), log, offsets, limits);
        match &read {
            Ok(Some(_)) if !is_probe => {
                let end = state.end_offset().min(partition.local_start_offset());
                cache.read_ahead((log, offset), end);
                if let Some(led) = self.led(log) {
                    led.unreadable.borrow_mut().take_if(|(at, _)| *at == offset);
                }
            }
            Ok(_) => {}
            Err(error) => self.handle_read_error(log, offset, error),
        }
        if cache.has_waiting() {
            self.download_wanted.notify();
        }
        read
    }

    fn search(
        &self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        state: State,
        search: TimeSearch,
    ) -> Searching {
        Box::pin(searches::search(
            Rc::clone(shard),
            Rc::clone(partition),
            state,
            search,
        ))
    }

    fn uploaded_end(&self, partition: &Partition, state: &State) -> i64 {
        let led = self.led(log_id(partition, state.series));
        led.map_or(0, |led| led.uploaded_end.get())
            .max(state.end_offset())
    }

    fn uploaded_bytes(&self, partition: &Partition, state: &State) -> u64 {
        let led = self.led(log_id(partition, state.series));
        led.map_or(0, |led| led.remote_bytes.get())
    }

    fn may_have(&self, partition: &Partition, state: &State, offset: i64) -> bool {
        // An earlier leader may have evicted for full followers, and died before its commit.
        let led = self.led(log_id(partition, state.series));
        let is_unknown = led.is_none_or(|led| !led.has_adopted.get());
        is_unknown && partition.has_peers() || offset < self.uploaded_end(partition, state)
    }

    fn is_fenced(&self) -> bool {
        bucket_state::is_fenced()
    }

    fn is_silent(&self) -> bool {
        bucket_state::get().silence.is_silent(self.clock.now())
    }

    fn is_in_doubt(&self, partition: &Partition) -> bool {
        let led = self.led(log_id(partition, partition.config().tiering.series));
        led.is_some_and(|led| {
            let objects = led.objects.borrow();
            let error = objects.verification_error.as_ref();
            objects.repair_bytes > 0
                || error.is_some_and(|error| !matches!(error, TierError::Unavailable(_)))
        })
    }

    fn request_eviction(&self, partition: &Partition, offset: i64) {
        if let Some(led) = self.led(log_id(partition, partition.config().tiering.series)) {
            led.evict_to.update(|before| before.max(offset));
            self.upload_signal.borrow().signal();
        }
    }

    fn is_uploading(&self, partition: &Partition) -> bool {
        self.can_evict(partition) && !partition.config().tiering.is_copy_disabled
    }

    fn can_evict(&self, partition: &Partition) -> bool {
        let (tiering, now) = (partition.config().tiering, self.clock.now());
        let led = self.led(log_id(partition, tiering.series));
        // It is asked when space is short.
        self.upload_signal.borrow().signal();
        let bucket = bucket_state::get();
        bucket.failure().is_none()
            && !bucket.is_held_back(now)
            && led.is_none_or(|led| {
                led.error.borrow().is_none() && !led.objects.borrow().is_eviction_failing
            })
    }
}
