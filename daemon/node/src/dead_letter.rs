//! The dead-letter topics of mirrors and bridges.

use std::rc::Rc;

use bytes::Bytes;
use daemon_node_base::append::Author;
use daemon_runtime::task;

use crate::shard::Shard;
use crate::{controller, peers};

/// The end of the name of every dead-letter topic.
pub const TOPIC_SUFFIX: &str = ".dead-letter";

/// Appends a batch to the first partition of a dead-letter topic, which is created if it is
/// missing: one that takes what others refuse for its size.
#[inline(never)]
pub fn append_to(shard: &Rc<Shard>, name: String, batch: Bytes) -> impl Future<Output = bool> {
    task::boxed(async move {
        let message_bytes = usize::try_from(i32::MAX).unwrap_or(usize::MAX);
        let made = controller::ensure_partitions(shard, name.clone(), 1, message_bytes, Vec::new());
        if made.await.is_err() {
            return false;
        }
        let catalog = shard.catalog();
        let topic = catalog.topic(&name);
        let Some(topic) = topic else { return false };
        let appended = peers::append_to_leader(
            shard,
            topic,
            0,
            Author::Broker,
            batch,
            storage_journal::flush::Urgency::Prompt,
        );
        appended.await.is_ok()
    })
}
