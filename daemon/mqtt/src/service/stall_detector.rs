//! Decides when the disk of a single node counts as [stalled](stall).

use std::rc::Rc;

use daemon_mqtt_storage::base::limits::{
    MQTT_STALL_POLL_INTERVAL, MQTT_STALL_SUSPICION_TIME, MQTT_STALL_TIME,
};
use daemon_mqtt_storage::base::stall::{
    Cause, is_disk_full, is_stalled, is_watched, suspect, wait_for_end,
};
use daemon_mqtt_storage::base::{BaseState, refusals, stall};
use daemon_node::health::journal_progress;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::task;
use storage_segments::disk::Clock as _;

use crate::client::ClientState;
use crate::intake::exact;
use crate::routing::live::publisher;

pub(super) fn start(shard: &Rc<Shard>) {
    task::spawn(watch(Rc::clone(shard)));
    if shard.id() == 0 {
        let shard = Rc::clone(shard);
        task::spawn(async move {
            loop {
                stall::wait_for_suspicion(&shard).await;
                examine(Rc::clone(&shard)).await;
            }
        });
    }
}

/// Watches the progress of this shard's publishes, for ever.
async fn watch(shard: Rc<Shard>) {
    loop {
        wait_for_end(&shard).await;
        let settings_changed = &BaseState::of(&shard).settings_changed;
        settings_changed.until(|| is_watched(&shard)).await;
        let oldest_batch = || publisher::of(&shard).batches().keys().next().copied();
        let progress = || (oldest_batch(), exact::progress(&shard));
        BaseState::of(&shard)
            .stall
            .writing
            .until(|| progress() != (None, None))
            .await;
        let earlier = progress();
        task::sleep(MQTT_STALL_SUSPICION_TIME).await;
        let (batch, steps) = progress();
        if (batch.is_some() && batch == earlier.0) || (steps.is_some() && steps == earlier.1) {
            suspect(&shard);
        }
    }
}

/// Follows the journals that have a commit due, until each has completed one.
async fn examine(shard: Rc<Shard>) {
    let mut waiting = due_journals(&shard, Vec::from_iter(0..shard.shard_count())).await;
    let deadline = shard.clock().now() + MQTT_STALL_TIME;
    while !waiting.is_empty() && is_watched(&shard) {
        // Read before the pause, in which a process that was suspended gets its completions.
        let is_overdue = shard.clock().now() >= deadline;
        task::sleep(MQTT_STALL_POLL_INTERVAL).await;
        let due = due_journals(&shard, waiting.iter().map(|(id, _)| *id).collect()).await;
        waiting.retain(|journal| due.contains(journal));
        if is_stalled(&shard) {
            continue;
        }
        if waiting.iter().any(|(_, commits)| commits.is_none()) {
            broadcast(&shard, Some(Cause::NoSpace));
        } else if is_overdue && let Some((id, _)) = waiting.first() {
            refusals::DISK_STALL.reached(format_args!("shard {id} completes no flush"));
            broadcast(&shard, Some(Cause::NoFlush));
        }
    }
    if is_stalled(&shard) {
        broadcast(&shard, None);
    }
}

/// Those of these shards that wait for the disk, each with the number of its completed commits, or
/// with `None` if it waits for space.
async fn due_journals(shard: &Rc<Shard>, ids: Vec<ShardId>) -> Vec<(ShardId, Option<u64>)> {
    let mut due = Vec::new();
    for id in ids {
        let progress = shard.call(id, |there| (journal_progress(there), is_disk_full(there)));
        let ((commits, is_due), is_full) = progress.await;
        if is_due || is_full {
            due.push((id, (!is_full).then_some(commits)));
        }
    }
    due
}

fn broadcast(shard: &Rc<Shard>, cause: Option<Cause>) {
    for id in 0..shard.shard_count() {
        shard.send(id, move |there| {
            stall::set_stalled(there, cause);
            for connection in ClientState::of(there).connections() {
                connection.resume(there);
            }
        });
    }
}
