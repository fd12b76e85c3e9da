//! The marker from which a new card learns that its site has returned to release 0.8.0.
//!
//! That release does not update the copy, and a site may not read its own status records. But its
//! mirror forwards [`ROLLBACK_TOPIC`], which later releases keep at the site.
//!
//! Layout            docs/formats/site-copy.md "The marker of a rollback"

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use daemon_node::shard::Shard;
use daemon_node::{controller, peers};
use daemon_node_base::append::Author;
use daemon_outbound::kafka::Problem;
use daemon_runtime::lock::lock;
use fleet::Inbox;
use fleet::copy::{Checkpoint, RECORD_KEY};
use kafka_lite::catalog::ROLLBACK_TOPIC;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::{BatchBuilder, BatchOptions};
use storage_journal::flush::Urgency;
use tokio::task::spawn_blocking;

use super::Copier;
use crate::orders::{Link, Task, local_problem};

impl Copier {
    /// Precedes the commit of `checkpoint`, so that no copy is in use without its marker.
    pub(super) async fn store_marker(&self, checkpoint: Checkpoint) -> Result<(), Problem> {
        let marker = checkpoint.rollback_marker();
        let stored = (self.admin.control).run(0, move |shard| append(shard, marker));
        let stored = stored.await.map_err(local_problem)?;
        stored.map_err(|code| local_problem(format!("topic {ROLLBACK_TOPIC}: {}", code.name())))
    }

    /// After a read: gives the keeper the last marker that has reached the centre.
    pub(super) async fn read_marker(&mut self, task: &Task) -> Result<(), Problem> {
        let (link, site) = (Arc::clone(&task.link), self.site.clone());
        let read = spawn_blocking(move || lock(&link).read_marker(&site)).await;
        let marker = read.map_err(local_problem)??;
        self.keeper.handle_rollback_marker(marker.as_deref());
        Ok(())
    }
}

impl Link {
    fn read_marker(&mut self, site: &str) -> Result<Option<Vec<u8>>, Problem> {
        let Some(mut topic) = self.topic.find_other(format!("{site}.{ROLLBACK_TOPIC}"))? else {
            return Ok(None);
        };
        // It runs nothing, so it needs no keys and no node.
        let mut inbox = Inbox::new(site, &[], -1, Duration::ZERO);
        topic.read(&mut inbox)?;
        Ok(inbox.copy)
    }
}

async fn append(shard: Rc<Shard>, marker: Vec<u8>) -> Result<(), ErrorCode> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let key = RECORD_KEY.as_bytes();
    let added = builder.append(shard.wall_clock_ms(), Some(key), Some(&marker), &[]);
    let batch = added.and_then(|()| builder.finish());
    let batch = batch.map_err(|_| ErrorCode::UnknownServerError)?;
    controller::ensure_internal_topic(&shard, ROLLBACK_TOPIC).await?;
    let topic = shard.catalog().topic(ROLLBACK_TOPIC).cloned();
    let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let appended =
        peers::append_to_leader(&shard, &topic, 0, Author::Broker, batch, Urgency::Prompt);
    appended.await.map(drop).map_err(|fault| fault.error)
}
