//! Stores leader epochs before clients see them, so that a restart does not lower one.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::reported_epochs::{CURSOR_PREFIX, ReportedEpochs};
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use storage_segments::log_key::LogKey;

use super::{Endpoint, beats};
use crate::route::{self, Leadership};
use crate::shard::Shard;

/// A node whose disk has stalled must still send its clients to the new leaders.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn load(shard: &Shard, endpoint: &Endpoint) {
    let cursors = shard.state().engine().cursors();
    *lock(&endpoint.reported_epochs) = ReportedEpochs::from_cursors(&cursors);
}

/// The leaders of all partitions of `topics`, for a response; `None` on a single node.
#[inline(never)]
pub fn report_leaders<'a>(
    shard: &'a Rc<Shard>,
    topics: &'a [Arc<Topic>],
) -> impl Future<Output = Option<Vec<Vec<Leadership>>>> + 'a {
    task::boxed(async move {
        let endpoint = shard.process().endpoint.as_ref()?;
        let of_topic = |topic: &Arc<Topic>| {
            let indexes = (0..).zip(topic.partitions.iter());
            indexes
                .map(|(index, _)| report(shard, endpoint, route::key(topic, index)))
                .collect()
        };
        let leaders = topics.iter().map(of_topic).collect();
        let unwritten = lock(&endpoint.reported_epochs).unwritten_version();
        if let Some(version) = unwritten {
            let shared = Arc::clone(endpoint);
            let written = shard.call_async(beats::SHARD, move |owner| write(owner, shared));
            // The write continues after a timeout.
            let _timeout = task::timeout(WRITE_TIMEOUT, written).await;
            lock(&endpoint.reported_epochs).handle_written(version);
        }
        Some(leaders)
    })
}

fn report(shard: &Shard, endpoint: &Endpoint, key: LogKey) -> Leadership {
    let mut reported = lock(&endpoint.reported_epochs);
    let mut leadership = route::leadership(shard, key);
    if let Leadership::Vacant { epoch } = &mut leadership {
        *epoch = reported.epoch(key).max(*epoch);
    }
    reported.record(key, leadership.epoch());
    leadership
}

async fn write(shard: Rc<Shard>, endpoint: Arc<Endpoint>) {
    // The logs close after the links have stopped.
    if shard.peers().stopped.is_taken() {
        return;
    }
    let cursors = {
        let catalog = shard.catalog();
        let mut reported = lock(&endpoint.reported_epochs);
        reported.prune(|topic_id| catalog.topic_by_id(topic_id).is_some());
        reported.to_cursors()
    };
    let engine = shard.state().engine();
    // A failed journal is reported elsewhere, and ends the process.
    let _failure = engine.replace_cursors(CURSOR_PREFIX, cursors).await;
}
