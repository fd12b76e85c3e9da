//! DescribeLogDirs: the data directory, how full it is, and the size of each log.
//!
//! Source            Kafka 4.3 `ReplicaManager.describeLogDirs`; KIP-827 (total and usable bytes).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use daemon_node::shard::Shard;
use daemon_runtime::task;
use kafka_lite::api::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_lite::primitive::Uuid;

use super::cluster_view::{answer_bytes, make_room};
use super::{Reply, RequestContext};

/// Partitions that are asked for, by topic; `None` is all.
type Wanted = Option<BTreeMap<String, BTreeSet<i32>>>;

/// Topic, partition and bytes of a log.
type Size = (Arc<str>, i32, u64);

/// Answers DescribeLogDirs.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: DescribeLogDirsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let wanted: Arc<Wanted> = Arc::new(wanted(&body));
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        // What is asked for by name is bounded by the request.
        let bytes = match wanted.is_none() {
            true => all_bytes(&shard),
            false => 0,
        };
        make_room(&shard, &reply, bytes).await;
        let mut topics = sizes_of_all(&shard, &wanted).await;
        let directory = &shard.config().data_dir;
        let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
        let volume = volume_bytes(&shard, directory.clone()).await;
        let topics = topics.iter_mut().map(|(name, partitions)| {
            partitions.sort_unstable_by_key(|partition| partition.partition_index);
            DescribeLogDirsTopic {
                name: name.as_ref().into(),
                partitions: std::mem::take(partitions),
            }
        });
        let result = DescribeLogDirsResult {
            log_dir: directory.to_string_lossy(),
            topics: topics.collect(),
            total_bytes: volume.map(|(total, _)| total),
            usable_bytes: volume.map(|(_, usable)| usable),
            ..DescribeLogDirsResult::default()
        };
        reply.send(&DescribeLogDirsResponse {
            results: vec![result],
            ..DescribeLogDirsResponse::default()
        });
    });
}

fn all_bytes(shard: &Shard) -> usize {
    let catalog = shard.catalog();
    let names = catalog.topics().map(|topic| topic.name.len());
    answer_bytes(names, catalog.partitions_count())
}

fn wanted(body: &DescribeLogDirsRequest<'_>) -> Wanted {
    let topics = body.topics.as_ref()?;
    let mut wanted: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        let partitions = wanted.entry(topic.topic.clone().into_owned()).or_default();
        partitions.extend(topic.partitions.iter().copied());
    }
    Some(wanted)
}

/// Sizes of the wanted logs of all shards, by topic.
async fn sizes_of_all(
    shard: &Rc<Shard>,
    wanted: &Arc<Wanted>,
) -> BTreeMap<Arc<str>, Vec<DescribeLogDirsPartition>> {
    let calls: Vec<_> = (0..shard.shard_count())
        .map(|id| {
            let wanted = Arc::clone(wanted);
            shard.call(id, move |there| sizes_here(there, &wanted))
        })
        .collect();
    let mut topics: BTreeMap<Arc<str>, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for call in calls {
        for (topic, partition_index, bytes) in call.await {
            topics
                .entry(topic)
                .or_default()
                .push(DescribeLogDirsPartition {
                    partition_index,
                    partition_size: i64::try_from(bytes).unwrap_or(i64::MAX),
                    offset_lag: 0,
                    is_future_key: false,
                });
        }
    }
    topics
}

/// Sizes of the wanted logs of this shard that belong to topics of the catalog.
fn sizes_here(shard: &Rc<Shard>, wanted: &Wanted) -> Vec<Size> {
    let (catalog, all) = (shard.catalog(), shard.state().partitions());
    let mut partitions = Vec::new();
    for (name, indexes) in wanted.iter().flatten() {
        if let Some(topic) = catalog.topic(name) {
            let find = |index: &i32| all.get(Uuid(topic.topic_id), *index);
            partitions.extend(indexes.iter().filter_map(find));
        }
    }
    if wanted.is_none() {
        partitions = all.all();
    }
    partitions
        .into_iter()
        .filter(|one| catalog.topic_by_id(&one.topic_id().0).is_some())
        .map(|one| (Arc::clone(one.topic()), one.index(), one.stored_bytes()))
        .collect()
}

/// Bytes of the volume and how many of them this process may still use; `None` if it does not say.
async fn volume_bytes(shard: &Rc<Shard>, directory: PathBuf) -> Option<(i64, i64)> {
    let helper = shard.helper().clone();
    // A task of its own: the helper counts a job only while somebody waits for it.
    let asked = async move { helper.run(move || rustix::fs::statvfs(&directory)).await };
    let found = task::spawn_joinable(asked).await.ok()?;
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(found.f_frsize)).ok();
    Some((bytes(found.f_blocks)?, bytes(found.f_bavail)?))
}
