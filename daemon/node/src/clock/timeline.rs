//! Keeps the node's [`Timeline`] up to date, publishes it to the shards, and exchanges it with the
//! other nodes. The rules are in `kafka_lite::wall_clock`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use kafka_lite::wall_clock::{
    BootSample, CLOCK_TOLERANCE_MS, ClockStatus, ClockTag, Standing, Timeline,
};
use runtime::lock::lock;
use runtime::sys::clock::{boot_id, boot_ms, is_synchronized};
use runtime::task;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::spawn_save;
use crate::controller::CONTROLLER_SHARD;
use crate::limits::{TIMELINE_EXCHANGE_INTERVAL, TIMELINE_EXCHANGE_TIMEOUT};
use crate::peers::{self, Call};
use crate::shard::Shard;

/// Offers a timeline. The response is the receiver's, unless it could not merge the two.
#[derive(Serialize, Deserialize)]
struct ExchangeTimelines(Timeline);

impl Call for ExchangeTimelines {
    const ID: u16 = 196;
    type Response = Option<Timeline>;
}

impl Shard {
    /// The tag for a batch whose timestamps are from [`Shard::wall_clock_ms`]. To be called after
    /// that, because only a reading of the clock reveals a step.
    pub fn clock_tag(&self) -> ClockTag {
        match ClockTag(self.process().clock.tag.load(SeqCst)) {
            ClockTag::NONE => open_period(self),
            tag => tag,
        }
    }

    /// What the node knows about the errors of its clock.
    pub fn clock_status(&self) -> Arc<ClockStatus> {
        self.wall_clock_ms();
        Arc::clone(&lock(&self.process().clock.status))
    }

    /// A number that rises whenever [`Shard::clock_status`] changes, and takes no mutex.
    pub fn clock_generation(&self) -> u64 {
        self.process().clock.generation.load(SeqCst)
    }

    /// Notes that the clock of a mirror's centre shows this time now, ms since 1970.
    pub fn handle_centre_time(&self, centre_ms: i64) {
        update(self, |timeline| {
            timeline.handle_centre_time(centre_ms, is_site_synchronized(self));
        });
    }
}

/// Begins a provisional period. The other nodes mark its records until they know it.
#[cold]
fn open_period(shard: &Shard) -> ClockTag {
    let tag = update(shard, Timeline::open_period);
    shard.post(CONTROLLER_SHARD, Box::new(spawn_exchanges));
    tag.unwrap_or(ClockTag::UNKNOWN_PERIOD)
}

/// Whether a time service keeps this machine's clock, and the site's time is that of this clock.
fn is_site_synchronized(shard: &Shard) -> bool {
    let skew_ms = (shard.site_time().wall_ms).abs_diff(shard.local_time().wall_ms);
    skew_ms <= CLOCK_TOLERANCE_MS && is_synchronized() == Some(true)
}

fn sample(shard: &Shard) -> BootSample {
    let clock = &shard.process().clock;
    let standing = if clock.was_agreed.load(SeqCst) {
        Standing::Agreed
    } else if clock.is_unopposed.load(SeqCst) || is_site_synchronized(shard) {
        Standing::Assumed
    } else {
        Standing::Unknown
    };
    BootSample {
        wall_ms: shard.site_time().wall_ms,
        boot_ms: boot_ms(),
        standing,
    }
}

/// Continues the stored timeline, or starts one.
pub(super) fn start(shard: &Shard, stored: Option<Timeline>) {
    let (boot_id, now) = (boot_id().unwrap_or(0), sample(shard));
    let mut timeline = match stored {
        Some(mut stored) => {
            stored.handle_start(boot_id, now);
            stored
        }
        None => Timeline::new(boot_id, now, uuid::Uuid::new_v4().as_u64_pair().1),
    };
    publish(shard, &mut timeline);
    *lock(&shard.process().clock.timeline) = Some(timeline);
}

/// Advances the timeline to the present. Returns whether the corrections have changed.
pub(super) fn follow(shard: &Shard) -> bool {
    let mut timeline = lock(&shard.process().clock.timeline);
    (timeline.as_mut())
        .is_some_and(|timeline| timeline.handle_sample(sample(shard)) && publish(shard, timeline))
}

/// The clocks have been compared, and no majority agrees. `is_unopposed` says that a majority of
/// the voters is up, and that no clock differs.
pub(crate) fn handle_no_agreement(shard: &Shard, is_unopposed: bool) {
    (shard.process().clock.is_unopposed).store(is_unopposed, SeqCst);
    if follow(shard) {
        shard.post(shard.id(), Box::new(spawn_save));
    }
}

/// Looks again whether a time service keeps the clock.
pub(super) fn refresh(shard: &Shard) {
    update(shard, |_| ());
}

/// Changes the timeline, and saves it if that changes the time of any record.
fn update<T>(shard: &Shard, change: impl FnOnce(&mut Timeline) -> T) -> Option<T> {
    let (result, must_save) = {
        let mut timeline = lock(&shard.process().clock.timeline);
        let timeline = timeline.as_mut()?;
        timeline.handle_sample(sample(shard));
        (change(timeline), publish(shard, timeline))
    };
    if must_save {
        shard.post(shard.id(), Box::new(spawn_save));
    }
    Some(result)
}

/// Returns whether the corrections have changed.
fn publish(shard: &Shard, timeline: &mut Timeline) -> bool {
    let (clock, is_synchronized) = (&shard.process().clock, is_site_synchronized(shard));
    if is_synchronized {
        timeline.handle_synchronized();
    }
    let (new, mut status) = (timeline.status(is_synchronized), lock(&clock.status));
    let has_changed = new.corrections != status.corrections;
    if new.shift_ms != status.shift_ms {
        let shift_ms = new.shift_ms;
        info!(shift_ms, "the correction for new timestamps has changed");
    }
    if new != **status {
        clock.tag.store(new.tag.0, SeqCst);
        *status = Arc::new(new);
        clock.generation.fetch_add(1, SeqCst);
    }
    has_changed
}

/// Serves the other nodes, so that each can correct the records that any of them has stamped.
pub(crate) fn serve(shard: &Rc<Shard>) {
    peers::serve(
        shard,
        |shard, _from, ExchangeTimelines(theirs), _payload| async move {
            let merged = update(&shard, |own| own.merge(&theirs).then(|| own.clone()));
            (merged.flatten(), Bytes::new())
        },
    );
    if shard.id() == CONTROLLER_SHARD && shard.is_clustered() {
        task::spawn(keep_exchanging(Rc::clone(shard)));
    }
}

/// Exchanges timelines with each node once per period. A node that starts does so itself.
async fn keep_exchanging(shard: Rc<Shard>) {
    let mut exchanged_in: BTreeMap<i32, ClockTag> = BTreeMap::new();
    while !shard.is_stopping() {
        for node in peers::nodes_up(&shard) {
            let tag = ClockTag(shard.process().clock.tag.load(SeqCst));
            if exchanged_in.get(&node) != Some(&tag) && exchange(&shard, node).await == Some(true) {
                exchanged_in.insert(node, tag);
            }
        }
        task::sleep(TIMELINE_EXCHANGE_INTERVAL).await;
    }
}

fn spawn_exchanges(shard: &Rc<Shard>) {
    for node in peers::nodes_up(shard) {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            exchange(&shard, node).await;
        });
    }
}

/// Returns whether both nodes have merged the other's timeline.
async fn exchange(shard: &Rc<Shard>, node: i32) -> Option<bool> {
    let request = ExchangeTimelines(update(shard, |own| own.clone())?);
    let timeout = TIMELINE_EXCHANGE_TIMEOUT;
    let called = peers::call(shard, node, request, Bytes::new(), timeout);
    let theirs = called.await.ok()?.0?;
    update(shard, |own| own.merge(&theirs))
}
