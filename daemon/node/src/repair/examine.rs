//! Verifies one step of a log, for the scrub and for a reader whose read has failed.

use std::rc::Rc;

use daemon_node_base::limits::SCRUB_STEP_BYTES;
use daemon_runtime::task;
use kafka_lite::catalog::is_internal;
use kafka_lite::primitive::Uuid;
use storage::ChangeError;
use storage_segments::log_key::LogKey;
use storage_segments::scrub::ScrubStep;
use tracing::{error, warn};

use crate::cursors::{Cursor, DAMAGED};
use crate::deletion::is_kept_whole;
use crate::partition::Partition;
use crate::shard::Shard;

/// Reads again what was damaged before this start: its log halts unless that is mended or gone.
/// Not while the scrub is off, so that an operator can delete those records.
pub(crate) async fn look_at_known_damage(shard: &Rc<Shard>) {
    if shard.config().storage_scrub_interval.is_none() {
        return;
    }
    for (key, cursor) in DAMAGED.all(shard) {
        let partitions = shard.state().partitions();
        if let Some(partition) = partitions.get(Uuid(key.topic_id), key.partition)
            && let Some(offset) = cursor.offset_in(&partition)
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
        super::count_indexes(shard, log.take_repaired_indexes());
        if matches!(step, Err(ChangeError::Corrupt(_))) && !is_own {
            note_damage(
                Rc::clone(shard),
                log.key(),
                Some(Cursor::new(partition, offset)),
            )
            .await;
        }
        step.inspect_err(|error| tell(partition, offset, error))
    })
}

async fn note_damage(shard: Rc<Shard>, key: LogKey, cursor: Option<Cursor>) {
    if let Err(error) = DAMAGED.set(&shard, key, cursor).await {
        warn!(%error, "failed to save the scrub result for the next start");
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
