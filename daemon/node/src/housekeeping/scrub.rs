//! Scrub: everything that is stored is read once in an interval, in small steps far apart.
//!
//! Invariants        1. a pass takes about the interval, as long as steps of 256 KiB and 20 ms
//!                   suffice. 2. damage halts its log and is told, again by each start while it is
//!                   there. 3. a start begins at a random byte of what is stored: a broker that
//!                   never runs for a whole pass comes everywhere in time, and writes nothing.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use kafka_lite::catalog::is_internal;
use kafka_lite::primitive::Uuid;
use runtime::task;
use storage::disk::Clock;
use storage::scrub::ScrubStep;
use storage::scrub_order::round_from;
use storage::{ChangeError, LogKey, OnCorruption};
use tracing::{error, info, warn};

use super::cursors::{Cursor, DAMAGED};
use super::{is_kept_whole, is_sound};
use crate::limits::{SCRUB_FIRST_PAUSE, SCRUB_PAUSE_MAX, SCRUB_PAUSE_MIN, SCRUB_STEP_BYTES};
use crate::partition::Partition;
use crate::shard::Shard;

/// Offsets of a partition that are to be read.
type Stretch = (Rc<Partition>, Range<i64>);

/// Runs until the broker stops.
pub(super) async fn run(shard: Rc<Shard>, interval: Duration) {
    let mut scrub = Scrub {
        shard,
        interval,
        lot: uuid::Uuid::new_v4().as_fields().0,
        segment_count: 0,
        silent_until: Duration::ZERO,
    };
    task::sleep(SCRUB_FIRST_PAUSE.min(interval / 10)).await;
    let mut journal_due = Duration::ZERO;
    while !scrub.shard.is_stopping() {
        let now = scrub.shard.clock().now();
        let continues = scrub.shard.config().storage_on_corruption == OnCorruption::Continue;
        if (scrub.shard.is_clustered() || continues) && now >= journal_due {
            journal_due = now.saturating_add(interval / 2);
            crate::repair::scrub_journal(&scrub.shard).await;
        }
        scrub.pass().await;
        scrub.pause().await;
    }
}

/// Reads again what was damaged before this start: its log halts unless that is mended or gone.
/// Not while the scrub is off, so that an operator can delete those records.
pub(crate) async fn look_at_known_damage(shard: &Rc<Shard>) {
    if shard.config().storage_scrub_interval.is_none() {
        return;
    }
    for (key, cursor) in DAMAGED.all(shard) {
        let partitions = shard.state().partitions();
        if let Some(partition) = partitions.get(Uuid(key.topic_id), key.partition)
            && let Some(offset) = cursor.offset_in(partition.log())
            && let Err(error) = partition.log().scrub_step(offset, SCRUB_STEP_BYTES).await
        {
            tell(&partition, offset, &error);
        } else {
            // A start does not wait for room on the disk.
            task::spawn(note_damage(Rc::clone(shard), key, None));
        }
    }
}

/// Takes one step from `offset`. What is wrong is told, and damage noted for the next start. The
/// broker's own logs halt only if another node can repair them: it works from memory, and each
/// start reads them whole.
///
/// # Errors
/// The log could not be read, or is closed.
#[inline(never)]
pub fn examine<'a>(
    shard: &'a Rc<Shard>,
    partition: &'a Rc<Partition>,
    offset: i64,
) -> impl Future<Output = Result<Option<ScrubStep>, ChangeError>> {
    task::boxed(async move {
        let log = partition.log();
        let is_own = is_internal(partition.topic()) || is_kept_whole(partition);
        let is_own = is_own && !log.is_repairable();
        let step = match is_own {
            true => log.verify_step(offset, SCRUB_STEP_BYTES).await,
            false => log.scrub_step(offset, SCRUB_STEP_BYTES).await,
        };
        crate::repair::count_indexes(shard, log.take_repaired_indexes());
        if matches!(step, Err(ChangeError::Corrupt(_))) && !is_own {
            note_damage(Rc::clone(shard), log.key(), Some(Cursor::new(log, offset))).await;
        }
        step.inspect_err(|error| tell(partition, offset, error))
    })
}

async fn note_damage(shard: Rc<Shard>, key: LogKey, cursor: Option<Cursor>) {
    if let Err(error) = DAMAGED.set(&shard, key, cursor).await {
        warn!(%error, "failed to save the scrub result for the next start");
    }
}

struct Scrub {
    shard: Rc<Shard>,
    interval: Duration,
    /// Where passes begin, in 2^-32 of what is stored.
    lot: u32,
    /// Of the last pass that began; each takes a step, however small it is.
    segment_count: usize,
    /// That all is well is told once in an interval.
    silent_until: Duration,
}

impl Scrub {
    /// Reads what is in the segments of every partition once.
    async fn pass(&mut self) {
        let stretches = self.stretches();
        let partitions = self.shard.state().partitions().all();
        self.segment_count = partitions.iter().map(|one| one.log().segment_count()).sum();
        let (mut bytes, mut is_whole) = (0, true);
        for (partition, offsets) in stretches {
            let read = self.read(&partition, offsets).await;
            bytes += read.unwrap_or(0);
            is_whole &= read.is_some() && is_sound(&partition) || partition.is_deleted();
            if self.shard.is_stopping() {
                return;
            }
        }
        let now = self.shard.clock().now();
        if !is_whole {
            warn!(
                bytes,
                "scrub incomplete: failed to read some partitions; no corruption found in the \
                 others"
            );
        } else if bytes > 0 && now >= self.silent_until {
            self.silent_until = now.saturating_add(self.interval);
            match self.shard.state().engine().losses().len() {
                0 => info!(bytes, "scrub complete: no corruption found"),
                logs => info!(bytes, logs, "scrub complete: some logs have lost records"),
            }
        }
    }

    /// All that is stored now, once round from the lot.
    fn stretches(&self) -> Vec<Stretch> {
        let whole = |partition: Rc<Partition>| {
            let offsets = partition.log().log_start_offset()..partition.log().log_end_offset();
            (partition, offsets)
        };
        let partitions = self.shard.state().partitions().all();
        let stretches = partitions.into_iter().map(whole).collect();
        round_from(self.lot, stretches, |one| one.log().size_bytes())
    }

    /// Bytes that were found sound; `None` when something was not.
    async fn read(&self, partition: &Rc<Partition>, mut offsets: Range<i64>) -> Option<u64> {
        let mut bytes = 0;
        while !offsets.is_empty() && !self.shard.is_stopping() && is_sound(partition) {
            let mut step = examine(&self.shard, partition, offsets.start).await;
            if step.is_err() && !partition.is_deleted() && partition.log().steps_over_damage() {
                task::sleep(storage::limits::LARGE_UNREADABLE_WAIT).await;
                step = examine(&self.shard, partition, offsets.start).await;
            }
            let Some(step) = step.ok()? else {
                break;
            };
            bytes += u64::from(step.bytes);
            offsets.start = step.next_offset;
            self.pause().await;
        }
        Some(bytes)
    }

    /// Waits so that the steps of one pass fill the interval.
    async fn pause(&self) {
        let stored = self.shard.state().engine().stats().segment_bytes;
        let steps = stored.div_euclid(u64::from(SCRUB_STEP_BYTES)) + self.segment_count as u64 + 1;
        let steps = u32::try_from(steps).unwrap_or(u32::MAX);
        let pause = self.interval.checked_div(steps).unwrap_or(SCRUB_PAUSE_MAX);
        task::sleep(pause.clamp(SCRUB_PAUSE_MIN, SCRUB_PAUSE_MAX)).await;
    }
}

/// Says what is wrong with a partition at or above an offset.
fn tell(partition: &Rc<Partition>, from_offset: i64, error: &ChangeError) {
    match error {
        ChangeError::Corrupt(damage) => {
            error!(?partition, from_offset, %damage, "scrub found corrupt records")
        }
        ChangeError::Disk(_) | ChangeError::Closed => {
            warn!(?partition, %error, "scrub failed to read records");
        }
    }
}
