//! Keeps the node's [`Timeline`] up to date, and publishes it to the shards. The rules are in the
//! crate `clock-timeline`.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use clock_timeline::{CentreReading, LegacyTimeline, Sample, Timeline};
use daemon_node_base::limits::{DELIVERY_CHECK_INTERVAL, MARKED_WARNING_TIME};
use daemon_runtime::lock::lock;
use daemon_runtime::sys::clock::{boot_id, boot_ms, has_time_service, is_synchronized};
use daemon_runtime::task;
use kafka_lite::serialize::to_postcard;
use kafka_lite::wall_clock::{self, CLOCK_TOLERANCE_MS, ClockStatus, ClockTag};
use storage_policy::readers::{Lag, ReaderKind};
use tracing::info;

use super::{exchange, spawn_save};
use crate::controller::CONTROLLER_SHARD;
use crate::shard::Shard;

/// A due time that has passed even in the first seconds of the process.
const DUE_AT_ONCE: u64 = 1;

impl Shard {
    /// The tag for a batch whose timestamps are from [`Shard::wall_clock_ms`]. To be called after
    /// that, because only a reading of the clock reveals a step.
    pub fn clock_tag(&self) -> ClockTag {
        match ClockTag(self.process().clock.tag.load(SeqCst)) {
            ClockTag::NONE => {
                update(self, Timeline::open_period).unwrap_or(ClockTag::UNKNOWN_PERIOD)
            }
            tag => tag,
        }
    }

    /// The timestamps with which a Kafka producer's batch counts as stamped by this machine. `None`
    /// if a time service keeps the clock, or if no uplink would send a corrected time.
    pub(crate) fn own_clock_times(&self, now_ms: i64) -> Option<RangeInclusive<i64>> {
        let since_ms = self.process().clock.unsynchronized_since_ms.load(SeqCst);
        let has_uplink = || {
            let settings = self.settings();
            !settings.mirrors.is_empty() || !settings.mqtt_bridges.is_empty()
        };
        (since_ms != 0 && has_uplink()).then(|| wall_clock::own_clock_times(since_ms, now_ms))
    }

    /// What the node knows about the errors of its clock. It takes a mutex, and asks the kernel.
    pub fn clock_status(&self) -> Arc<ClockStatus> {
        self.wall_clock_ms();
        refresh(self);
        Arc::clone(&lock(&self.process().clock.status))
    }

    /// A number that rises whenever [`Shard::clock_status`] changes, and takes no mutex.
    pub fn clock_generation(&self) -> u64 {
        self.process().clock.generation.load(SeqCst)
    }

    /// Notes what the clock of a mirror's centre shows now. `interval` is the time until the next
    /// status record, if this reading is from one.
    pub fn handle_centre_time(&self, reading: CentreReading, interval: Option<Duration>) {
        update(self, |timeline| timeline.handle_centre_time(reading));
        let grace = Duration::from_millis(CLOCK_TOLERANCE_MS);
        let due_seconds = interval.map_or(0, |interval| {
            uptime_seconds(self) + (interval + grace).as_secs()
        });
        self.process()
            .clock
            .centre_due_seconds
            .store(due_seconds, SeqCst);
    }

    /// Makes a centre's time overdue at once, if it is from a status record.
    pub fn expire_centre_time(&self) {
        let due_seconds = &self.process().clock.centre_due_seconds;
        due_seconds.fetch_min(DUE_AT_ONCE, SeqCst);
    }

    /// The same before the first reading of this process.
    pub fn require_centre_time(&self) {
        self.process()
            .clock
            .centre_due_seconds
            .store(DUE_AT_ONCE, SeqCst);
    }

    /// Whether a status record should have shown a centre's clock again by now.
    pub fn is_centre_time_overdue(&self) -> bool {
        let due_seconds = self.process().clock.centre_due_seconds.load(SeqCst);
        due_seconds == DUE_AT_ONCE || due_seconds != 0 && uptime_seconds(self) > due_seconds
    }

    /// A mirror or a bridge has forwarded this many records with the mark `_clock`.
    pub fn count_marked(&self, count: u64) {
        let clock = &self.process().clock;
        if count > 0
            && let Some(timeline) = lock(&clock.timeline).as_mut()
        {
            timeline.count_marked(count);
            let until_seconds = uptime_seconds(self) + MARKED_WARNING_TIME.as_secs();
            clock.marking_until_seconds.store(until_seconds, SeqCst);
        }
    }
}

/// See [`Timeline::true_time_ms`].
pub(crate) fn true_time_ms(shard: &Shard) -> Option<i64> {
    refresh(shard);
    lock(&shard.process().clock.timeline)
        .as_ref()?
        .true_time_ms()
}

fn uptime_seconds(shard: &Shard) -> u64 {
    shard.local_time().monotonic.as_secs()
}

/// The marked records of this node, for the health checks.
pub(crate) fn marked(shard: &Shard) -> health::node::Marked {
    let clock = &shard.process().clock;
    let is_recent = uptime_seconds(shard) < clock.marking_until_seconds.load(SeqCst);
    let is_ongoing = is_recent && !shard.clock_status().is_confirmed;
    let count = lock(&clock.timeline)
        .as_ref()
        .map_or(0, Timeline::marked_count);
    health::node::Marked { count, is_ongoing }
}

/// The clocks, without the system call that asks for a time service.
fn read_clocks(shard: &Shard) -> Sample {
    Sample {
        wall_ms: shard.site_time().wall_ms,
        boot_ms: boot_ms(),
        synchronized_ms: None,
    }
}

fn sample(shard: &Shard) -> Sample {
    // Asked on both sides of the reading, because a step may come in between.
    let was_synchronized = is_synchronized() == Some(true);
    let mut now = read_clocks(shard);
    let own_ms = if shard.is_clustered() {
        shard.local_time().wall_ms
    } else {
        now.wall_ms
    };
    if was_synchronized && is_synchronized() == Some(true) {
        now.synchronized_ms = Some(own_ms);
    }
    now
}

/// The sections of the clock's file: an empty one where 0.4.0 had its timeline, and the timeline.
pub(super) fn encode(timeline: &Timeline) -> Vec<Vec<u8>> {
    vec![Vec::new(), to_postcard(timeline)]
}

fn decode(sections: &[Vec<u8>]) -> Option<Timeline> {
    let present = sections
        .get(1)
        .and_then(|bytes| postcard::from_bytes(bytes).ok());
    present.or_else(|| {
        let legacy: LegacyTimeline = postcard::from_bytes(sections.first()?).ok()?;
        Some(Timeline::from(&legacy))
    })
}

/// Continues the stored timeline, or starts one.
pub(super) fn start(shard: &Shard, sections: &[Vec<u8>]) {
    let mut timeline = decode(sections).unwrap_or_default();
    let (_, first_id) = uuid::Uuid::new_v4().as_u64_pair();
    timeline.handle_start(boot_id().unwrap_or(0), sample(shard), first_id);
    let is_first_in_boot = boot_id().is_some() && !timeline.has_own_period();
    let clock = &shard.process().clock;
    clock.is_first_in_boot.store(is_first_in_boot, SeqCst);
    if has_time_service() {
        timeline.expect_time_service();
    }
    publish(shard, &mut timeline);
    *lock(&clock.timeline) = Some(timeline);
}

/// Advances the timeline if the clock has stepped. Returns whether it should be saved.
pub(super) fn follow(shard: &Shard) -> bool {
    lock(&shard.process().clock.timeline)
        .as_mut()
        .is_some_and(|timeline| {
            timeline.has_stepped(read_clocks(shard)) && advance(shard, timeline)
        })
}

/// The clocks have been compared, and no majority agrees.
pub(crate) fn handle_no_agreement(shard: &Shard) {
    if follow(shard) {
        request_save(shard);
    }
}

/// Advances the timeline, and checks whether a time service keeps the clock.
pub(super) fn refresh(shard: &Shard) {
    let must_save = lock(&shard.process().clock.timeline)
        .as_mut()
        .is_some_and(|timeline| advance(shard, timeline));
    if must_save {
        request_save(shard);
    }
}

fn advance(shard: &Shard, timeline: &mut Timeline) -> bool {
    timeline.handle_sample(sample(shard)) && publish(shard, timeline)
}

/// Changes the timeline, and saves it if that changes the time of any record.
pub(super) fn update<T>(shard: &Shard, change: impl FnOnce(&mut Timeline) -> T) -> Option<T> {
    let mut guard = lock(&shard.process().clock.timeline);
    let timeline = guard.as_mut()?;
    timeline.handle_sample(sample(shard));
    let result = change(timeline);
    let must_save = publish(shard, timeline);
    drop(guard);
    if must_save {
        request_save(shard);
    }
    Some(result)
}

fn request_save(shard: &Shard) {
    shard.post(shard.id(), Box::new(spawn_save));
}

/// Returns whether the corrections have changed.
fn publish(shard: &Shard, timeline: &mut Timeline) -> bool {
    let clock = &shard.process().clock;
    // Before the agreement, a period begins only with its first timestamp. So the wrong clock of a
    // node that merely rejoins leaves no trace.
    if clock.was_agreed.load(SeqCst) {
        timeline.open_period();
    }
    daemon_config::tls::validity::set_time(timeline.certificate_time());
    let since_ms = timeline.unsynchronized_since_ms().map_or(0, |ms| ms.max(1));
    clock.unsynchronized_since_ms.store(since_ms, SeqCst);
    let new = timeline.status();
    let mut status = lock(&clock.status);
    let has_changed = new.corrections != status.corrections;
    if new.shift_ms != status.shift_ms {
        let shift_ms = new.shift_ms;
        info!(shift_ms, "the correction for new timestamps has changed");
    }
    if new.tag != status.tag && new.tag != ClockTag::NONE && shard.is_clustered() {
        // The other nodes hold the records of a period until they know it.
        shard.post(CONTROLLER_SHARD, Box::new(exchange::spawn_all));
    }
    if new != **status {
        clock.tag.store(new.tag.0, SeqCst);
        *status = Arc::new(new);
        clock.generation.fetch_add(1, SeqCst);
    }
    has_changed
}

/// Frees the tags of earlier boots once their records have left the site.
pub(super) async fn await_delivery(shard: Rc<Shard>) {
    loop {
        task::sleep(DELIVERY_CHECK_INTERVAL).await;
        let is_needed = lock(&shard.process().clock.timeline)
            .as_ref()
            .is_some_and(Timeline::awaits_delivery);
        if !is_needed || shard.is_stopping() {
            return;
        }
        if has_delivered_earlier_boots(&shard).await {
            update(&shard, Timeline::handle_delivered);
            request_save(&shard);
        }
    }
}

async fn has_delivered_earlier_boots(shard: &Rc<Shard>) -> bool {
    if !shard.state().is_open() || crate::health::trouble(shard).is_some() {
        return false;
    }
    let report = crate::readers::of_cluster(shard).await;
    let recent_seconds = uptime_seconds(shard).div_euclid(2);
    let is_recent = |lag: Lag| lag.waited_seconds < recent_seconds;
    let mut forwarders = (report.readers.iter())
        .filter(|summary| matches!(summary.reader.kind, ReaderKind::Mirror | ReaderKind::Bridge));
    report.unloaded.is_empty()
        && report.nodes_missing.is_empty()
        && forwarders.all(|summary| is_recent(summary.lag))
}
