//! From the catalog to every shard. The way from the log to the catalog is [`cluster::controller`].

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster::control::MembershipRefusal;
use daemon_runtime::task;
use kafka_lite::catalog::Applied;
use tracing::info;

use super::Controller;
use crate::shard::Shard;

impl Controller {
    /// Builds the catalog from the log, before any shard has one. The log is known to be committed
    /// up to `stored_end`.
    pub(super) async fn replay(&self, stored_end: i64) -> Result<(), String> {
        let replayed = self
            .log
            .replay(stored_end, |applied| self.remember(applied));
        replayed.await.map_err(|failure| failure.to_string())?;
        let view = self.snapshot();
        info!(
            topics = view.topics_count(),
            partitions = view.partitions_count(),
            "catalog loaded"
        );
        Ok(())
    }

    /// Applies what the group commits, and ends the process if it cannot. Only in a cluster.
    pub(super) async fn follow(self: Rc<Self>, shard: Rc<Shard>) {
        let failure = self.log.follow(&self.on(&shard)).await;
        if !shard.is_stopping() {
            shard.process().failure.note(failure.to_string());
        }
    }

    /// Keeps what the catalog does not: the deleted topics, and this node's producer ids.
    fn remember(&self, changes: &[Applied]) {
        for applied in changes {
            if let Applied::TopicDeleted(topic) = applied {
                self.deleted.borrow_mut().insert(topic.topic_id);
            }
            if let Applied::ProducerIds { node_id, block } = applied
                && *node_id == self.context.node_id
            {
                self.last_block.set(Some(block.clone()));
            }
        }
    }

    /// New partitions are open before any shard knows of them, and deleted ones close when none
    /// does any more.
    pub(super) async fn apply_everywhere(&self, shard: &Rc<Shard>, applied: Arc<[Applied]>) {
        self.remember(&applied);
        self.set_members(shard);
        let snapshot = self.snapshot();
        if snapshot.is_removed(shard.node_id()) {
            let refusal = MembershipRefusal::Removed(shard.node_id());
            shard.process().failure.note(refusal.to_string());
        }
        let (created, deleted) = (Arc::clone(&applied), Arc::clone(&applied));
        let catalog = Arc::clone(&snapshot);
        let version = snapshot.version();
        on_every_shard(shard, async move |there| {
            there.state().open_created(there, &catalog, &created).await;
            Box::pin(crate::losses::record_deleted_topics(there, &created)).await;
        })
        .await;
        on_every_shard(shard, async move |there| {
            let snapshot = Arc::clone(&snapshot);
            there
                .state()
                .handle_catalog(there, snapshot, &applied)
                .await;
        })
        .await;
        let applied_version = &shard.process().applied_catalog_version;
        applied_version.fetch_max(version, Ordering::AcqRel);
        on_every_shard(shard, async move |there| {
            there.state().close_deleted(there, &deleted);
        })
        .await;
    }
}

/// Takes a step on all shards at once; returns when the last one has.
async fn on_every_shard<S>(shard: &Rc<Shard>, step: S)
where
    S: AsyncFn(&Rc<Shard>) + Clone + Send + 'static,
{
    let calls: Vec<_> = (0..shard.shard_count())
        .map(|target| {
            let step = step.clone();
            shard.call_with(target, move |there, answer| {
                let there = Rc::clone(there);
                task::spawn(async move {
                    step(&there).await;
                    answer.send(&there, ());
                });
            })
        })
        .collect();
    for call in calls {
        call.await;
    }
}
