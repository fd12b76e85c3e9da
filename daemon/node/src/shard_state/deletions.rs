//! Deletes the logs of closed partitions, many with one flush.
//!
//! Write-back waits for a deletion, so only one runs at a time, and write-back goes between two.

use std::collections::BTreeSet;
use std::rc::Rc;

use daemon_runtime::task;
use kafka_lite::order::CollectByInsert;
use storage_segments::log_key::LogKey;
use tracing::warn;

use super::ShardState;
use crate::shard::Shard;

/// Logs that share a flush.
pub(super) const LOGS_PER_DELETION: usize = 64;

impl ShardState {
    /// Deletes a log in the background.
    pub(super) fn queue_deletion(&self, shard: &Rc<Shard>, key: LogKey) {
        let was_idle = self.deleting.borrow().is_empty();
        self.deleting.borrow_mut().insert(key);
        if was_idle {
            let shard = Rc::clone(shard);
            task::spawn(async move { shard.state().delete_queued().await });
        }
    }

    async fn delete_queued(&self) {
        while !self.deleting.borrow().is_empty() {
            let keys: Vec<_> = self
                .deleting
                .borrow()
                .iter()
                .take(LOGS_PER_DELETION)
                .copied()
                .collect();
            self.delete_logs(&keys).await;
            for key in &keys {
                self.deleting.borrow_mut().remove(key);
            }
        }
    }

    pub(super) async fn delete_logs(&self, keys: &[LogKey]) {
        let keys: BTreeSet<_> = keys.iter().copied().collect_by_insert();
        if let Err(error) = self.engine().delete_logs(&keys).await {
            warn!(%error, "failed to remove a deleted log; the next start retries");
        }
    }
}
