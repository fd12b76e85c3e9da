//! Stores the cursors of all sessions, connected or not, when [`Checkpoints`] says so.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use daemon_mqtt_storage::base::limits::MQTT_CURSOR_SAVE_INTERVAL;
use daemon_mqtt_storage::log::messages::Messages;
use daemon_node::shard::Shard;
use daemon_runtime::task;
use mqtt::routing::Checkpoints;

use super::{offline, router, scanner};

#[derive(Default)]
pub(super) struct CheckpointState {
    core: RefCell<Checkpoints>,
    is_scheduled: Cell<bool>,
}

/// This shard has read the log, for its own subscribers or for those of others.
pub(super) fn handle_read(shard: &Rc<Shard>, read: &Messages) {
    let report = router(shard)
        .checkpoints
        .core
        .borrow_mut()
        .handle_read(read.log_bytes as u64);
    if let Some(bytes) = report {
        for target in 0..shard.shard_count() {
            shard.send(target, move |there| handle_report(there, bytes));
        }
    }
}

fn handle_report(shard: &Rc<Shard>, bytes: u64) {
    let router = router(shard);
    let session_count = router.online.borrow().len() + router.offline.count();
    let is_due = router
        .checkpoints
        .core
        .borrow_mut()
        .handle_report(bytes, session_count as u64);
    if is_due && !router.checkpoints.is_scheduled.replace(true) {
        task::spawn(save_all(Rc::clone(shard)));
    }
}

async fn save_all(shard: Rc<Shard>) {
    let connected = Vec::from_iter(router(&shard).online.borrow().values().cloned());
    for subscriber in connected {
        subscriber.handle_checkpoint(&shard);
    }
    // Those are stored after this time too, so all share a flush.
    task::sleep(MQTT_CURSOR_SAVE_INTERVAL).await;
    router(&shard).checkpoints.is_scheduled.set(false);
    offline::save_cursors(&shard);
    scanner::save(shard).await;
}
