//! The node's clock history and arrival marks, which all shards share: sampling, loading, saving.
//!
//! The rules are in `storage_policy::age`. A member of a cluster applies them to the cluster time,
//! because the clocks of a site share their time source and their power cuts, and so go wrong
//! together.

mod exchange;
pub mod plausible;
mod timeline;

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use clock_timeline::Timeline;
use cluster::time::{LocalTime, SKEW_MAX_MS, in_words};
use daemon_node_base::limits::TIMELINE_SAVE_INTERVAL;
use daemon_runtime::clock_files;
use daemon_runtime::lock::lock;
use daemon_runtime::sys::clock::boot_ms;
use daemon_runtime::task;
use kafka_lite::wall_clock::ClockStatus;
use storage::RecoveredLog;
use storage_policy::age::{Ages, ClockHistory, Sample};
use storage_segments::log_key::LogKey;
use tracing::{info, warn};

pub(crate) use self::exchange::serve;
pub use self::exchange::share;
pub(crate) use self::timeline::{handle_no_agreement, marked, true_time_ms};
use crate::controller::CONTROLLER_SHARD;
use crate::deletion::ages::note_arrivals;
use crate::shard::Shard;

/// The state, and copies of what is needed for each record, so that no record takes the mutex.
#[derive(Debug, Default)]
pub struct NodeClock {
    root: PathBuf,
    /// `None` until it is loaded, and in a cluster until the time is first agreed.
    ages: Mutex<Option<Ages>>,
    /// The contents of the files, while they wait for that agreement.
    copies: Mutex<Option<Vec<Vec<u8>>>>,
    origin_ms: AtomicI64,
    /// The origin at the start of this run.
    first_origin_ms: AtomicI64,
    continuous_since_ms: AtomicI64,
    /// [`ClockHistory::distrusted_jump_ms`], or 0.
    distrusted_jump_ms: AtomicI64,
    /// `None` until it is loaded. It is locked after `ages`, which gets a copy for each save.
    timeline: Mutex<Option<Timeline>>,
    /// The time has been agreed since the start. That of a single node always is.
    was_agreed: AtomicBool,
    /// Before that agreement: the number of [`TIMELINE_SAVE_INTERVAL`]s at the last periodic save.
    saved_intervals: AtomicU64,
    /// What follows from the timeline. It is locked after `timeline`.
    status: Mutex<Arc<ClockStatus>>,
    /// [`ClockStatus::tag`]
    tag: AtomicU8,
    /// [`Timeline::unsynchronized_since_ms`], but at least 1; 0 for none.
    unsynchronized_since_ms: AtomicI64,
    /// Rises with each change of `status`.
    generation: AtomicU64,
    /// The uptime by which a status record should show a centre's clock again, or 0.
    centre_due_seconds: AtomicU64,
    /// The uptime until which the last marked record counts as recent.
    marking_until_seconds: AtomicU64,
    /// Held during a save.
    files: Mutex<()>,
    has_save_failed: AtomicBool,
    /// This process is the first on the data directory since the machine has booted.
    is_first_in_boot: AtomicBool,
    /// The monotonic clock when the last shard had noted the records that it found at the start.
    opened_at_ms: AtomicI64,
    opened_shards: AtomicU16,
    closed_shards: AtomicU16,
}

impl NodeClock {
    /// For the data directory at `root`.
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            ..Self::default()
        }
    }

    /// How far the clock has jumped while it is not trusted; else 0.
    pub(crate) fn distrusted_jump_ms(&self) -> i64 {
        self.distrusted_jump_ms.load(SeqCst)
    }

    /// Whether the clock has jumped while this process ran, and has not returned.
    pub(crate) fn has_jumped_in_run(&self) -> bool {
        let origin_ms = self.origin_ms.load(SeqCst);
        origin_ms.abs_diff(self.first_origin_ms.load(SeqCst)) > SKEW_MAX_MS
    }

    /// See [`ClockHistory::continuous_since_ms`].
    pub(crate) fn continuous_since_ms(&self) -> i64 {
        self.continuous_since_ms.load(SeqCst)
    }

    /// One sentence for the operator while the clock is set but not trusted.
    pub(crate) fn problem(&self) -> Option<String> {
        let jump_ms = Some(self.distrusted_jump_ms()).filter(|ms| *ms != 0)?;
        let direction = if jump_ms > 0 { "ahead" } else { "back" };
        let span = in_words(jump_ms.unsigned_abs());
        Some(format!(
            "the clock is not trusted: it has jumped {span} {direction}; retention ignores the jump"
        ))
    }

    /// Returns whether the verdict on the clock has changed.
    fn publish(&self, history: &ClockHistory) -> bool {
        let jump_ms = history.distrusted_jump_ms().unwrap_or(0);
        let has_changed = self.distrusted_jump_ms.swap(jump_ms, SeqCst) != jump_ms;
        (self.continuous_since_ms).store(history.continuous_since_ms(), SeqCst);
        // Last, because it admits readers to the other two.
        self.origin_ms.store(history.origin_ms(), SeqCst);
        has_changed
    }

    fn log_verdict(&self, history: &ClockHistory) {
        match self.problem() {
            Some(problem) => warn!("{problem}"),
            None if history.is_trusted() => info!("the clock is trusted"),
            None => warn!("the clock is not trusted: it is not set, so no record expires by time"),
        }
    }

    /// Blocks.
    fn store(&self) -> io::Result<()> {
        let _files = lock(&self.files);
        match self.encode() {
            Some(bytes) => clock_files::store(&self.root, bytes),
            None => Ok(()),
        }
    }

    /// The contents of the files; `None` if there is nothing to save.
    fn encode(&self) -> Option<Vec<u8>> {
        let mut started = lock(&self.ages);
        let timeline = lock(&self.timeline).clone()?;
        let mut stored;
        let ages = match started.as_mut() {
            Some(ages) => ages,
            // Before the first agreement, the history is written back as it was found.
            None if timeline.has_own_period() => {
                stored = decode(lock(&self.copies).as_ref()?)?;
                &mut stored
            }
            None => return None,
        };
        ages.timelines = timeline::encode(&timeline);
        Some(ages.encode())
    }
}

fn decode(copies: &[Vec<u8>]) -> Option<Ages> {
    Ages::decode(copies.iter().map(Vec::as_slice))
}

fn monotonic_ms(now: LocalTime) -> i64 {
    i64::try_from(now.monotonic.as_millis()).unwrap_or(0)
}

fn sample(now: LocalTime) -> Sample {
    Sample::new(monotonic_ms(now), now.wall_ms)
}

/// The site's time, ms since 1970. The history learns of every reading that is used.
pub(crate) fn read_ms(shard: &Shard) -> i64 {
    let now = shard.site_time();
    let origin_ms = shard.process().clock.origin_ms.load(SeqCst);
    let jump_ms = sample(now).jump_ms(origin_ms);
    let noted = jump_ms.and_then(|_| with_ages(shard, |ages| ages.history.wall_ms()));
    noted.unwrap_or(now.wall_ms)
}

/// Calls `work` with the state as of now; `None` before it is loaded. `work` must not read the
/// wall clock or the expiry clock.
pub(crate) fn with_ages<T>(shard: &Shard, work: impl FnOnce(&mut Ages) -> T) -> Option<T> {
    let clock = &shard.process().clock;
    let mut ages = lock(&clock.ages);
    let ages = ages.as_mut()?;
    let now = sample(shard.site_time());
    // After that sample, so that the timeline has each step that the history has.
    timeline::follow(shard);
    let history = &mut ages.history;
    let is_steady = now.jump_ms(history.origin_ms()).is_none();
    let urgent_jump_ms = history.handle_sample(now);
    let has_changed = clock.publish(history);
    if let Some(jump_ms) = urgent_jump_ms {
        info!(jump_ms, "the wall clock has jumped");
        shard.post(shard.id(), Box::new(spawn_save));
    }
    if !shard.is_clustered() && (urgent_jump_ms.is_some() || has_changed && is_steady) {
        clock.log_verdict(history);
    }
    Some(work(ages))
}

/// The least time for which this node has stored a record, whatever its clock shows.
pub fn stored_for_ms(shard: &Shard, key: LogKey, offset: i64) -> i64 {
    let age_ms = with_ages(shard, |ages| {
        ages.logs.get(&key)?.running_age_ms(&ages.history, offset)
    });
    age_ms.flatten().unwrap_or(0)
}

/// Whether a record was stored before the machine booted, although by the clock its timestamp is
/// from after that. The clock has then not counted the time without power. In a cluster, another
/// node may have stayed up, so this is false there.
pub fn predates_uncounted_outage(
    shard: &Shard,
    (key, offset): (LogKey, i64),
    timestamp_ms: i64,
) -> bool {
    let clock = &shard.process().clock;
    if shard.is_clustered() || !clock.is_first_in_boot.load(SeqCst) {
        return false;
    }
    let open_for_ms = monotonic_ms(shard.local_time()) - clock.opened_at_ms.load(SeqCst);
    stored_for_ms(shard, key, offset) >= open_for_ms.max(1)
        && shard.wall_clock_ms().saturating_sub(timestamp_ms) < boot_ms()
}

/// Loads the state on the first shard, before anything is stamped.
pub(crate) async fn load(shard: &Shard, logs: &[RecoveredLog]) {
    if shard.id() != CONTROLLER_SHARD {
        return;
    }
    let clock = &shard.process().clock;
    let root = clock.root.clone();
    let copies = shard.helper().run(move || clock_files::load(&root)).await;
    clock.was_agreed.store(!shard.is_clustered(), SeqCst);
    let sections = decode(&copies).map(|ages| ages.timelines);
    timeline::start(shard, &sections.unwrap_or_default());
    match shard.is_clustered() {
        true => *lock(&clock.copies) = Some(copies),
        false => start(shard, &copies, logs),
    }
}

/// A majority agrees on the time. Before that, a member's own wrong clock would enter its history.
pub(crate) fn handle_agreement(shard: &Shard) {
    let copies = lock(&shard.process().clock.copies).take();
    if let Some(copies) = copies {
        shard.process().clock.was_agreed.store(true, SeqCst);
        start(shard, &copies, &[]);
        timeline::update(shard, Timeline::open_period);
        shard.post(shard.id(), Box::new(spawn_save));
    }
    // Only a reading reveals a jump.
    read_ms(shard);
}

fn start(shard: &Shard, copies: &[Vec<u8>], logs: &[RecoveredLog]) {
    let clock = &shard.process().clock;
    let now = sample(shard.site_time());
    let ages = match decode(copies) {
        Some(mut ages) => {
            ages.history.handle_start(now);
            ages
        }
        None if copies.is_empty() => Ages::new(ClockHistory::new(now, timestamps(shard, logs))),
        None => {
            warn!(
                file = clock_files::FIRST,
                "no copy of the clock history is readable; retention and expiry count from now"
            );
            Ages::new(ClockHistory::after_loss(now))
        }
    };
    timeline::follow(shard);
    (clock.first_origin_ms).store(ages.history.origin_ms(), SeqCst);
    clock.publish(&ages.history);
    if !shard.is_clustered() && !ages.history.is_trusted() {
        clock.log_verdict(&ages.history);
    }
    *lock(&clock.ages) = Some(ages);
}

/// The largest timestamp of each segment.
fn timestamps(shard: &Shard, logs: &[RecoveredLog]) -> impl Iterator<Item = i64> {
    let engine = shard.state().engine();
    let logs = logs.iter().filter_map(move |log| engine.log(log.key));
    logs.flat_map(|log| {
        let segments = log.segments();
        let files = segments.closed.into_iter().chain(segments.active);
        (files.filter_map(|one| one.max_timestamp)).chain(segments.buffered_max_timestamp)
    })
}

/// The shard's partitions are open, and no client has written to them yet.
pub(crate) async fn handle_opened(shard: &Shard) {
    let clock = &shard.process().clock;
    note_arrivals(shard);
    let now_ms = monotonic_ms(shard.local_time());
    clock.opened_at_ms.fetch_max(now_ms, SeqCst);
    save_after_last_shard(shard, &clock.opened_shards).await;
}

/// The shard has closed its logs.
#[inline(never)]
pub fn handle_closed(shard: &Shard) -> impl Future<Output = ()> {
    task::boxed(async move {
        if shard.state().is_open() {
            note_arrivals(shard);
            save_after_last_shard(shard, &shard.process().clock.closed_shards).await;
        }
    })
}

async fn save_after_last_shard(shard: &Shard, count: &AtomicU16) {
    if count.fetch_add(1, SeqCst) + 1 == shard.shard_count() {
        timeline::refresh(shard);
        save(shard).await;
    }
}

/// Checks the clock, and saves the state if that is due.
#[inline(never)]
pub fn save_if_due(shard: &Shard) -> impl Future<Output = ()> {
    task::boxed(async move {
        let is_due = with_ages(shard, |ages| ages.history.poll_save()).unwrap_or_else(|| {
            let running_seconds = shard.local_time().monotonic.as_secs();
            let intervals = running_seconds.div_euclid(TIMELINE_SAVE_INTERVAL.as_secs());
            (shard.process().clock.saved_intervals).swap(intervals, SeqCst) != intervals
        });
        timeline::refresh(shard);
        if is_due {
            save(shard).await;
        }
    })
}

fn spawn_save(shard: &Rc<Shard>) {
    let shard = Rc::clone(shard);
    task::spawn(async move { save(&shard).await });
}

async fn save(shard: &Shard) {
    let process = Arc::clone(shard.process());
    let stored = shard.helper().run(move || process.clock.store()).await;
    let had_failed = (shard.process().clock.has_save_failed).swap(stored.is_err(), SeqCst);
    if let (Err(error), false) = (stored, had_failed) {
        warn!(%error, "failed to save the clock history; records may be retained for longer");
    }
}
