//! AlterReplicaLogDirs: a broker has one log directory, where all its replicas already are.
//!
//! Source            Kafka 4.3 `ReplicaManager.alterReplicaLogDirs`.

use std::path::Path;

use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_lite::api::alter_replica_log_dirs::AlterReplicaLogDirsRequest;
use kafka_lite::error_code::ErrorCode;

use super::{Reply, RequestContext};

/// Answers AlterReplicaLogDirs.
pub(super) fn handle(shard: &Shard, request: &RequestContext, reply: Reply) {
    let body: AlterReplicaLogDirsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let (catalog, directory) = (shard.catalog(), &shard.config().data_dir);
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
    reply.send(&body.respond(|path, name, index| {
        let topic = catalog.topic(name);
        match topic.filter(|topic| topic.partition(index).is_some()) {
            _ if Path::new(path) != directory.as_path() => ErrorCode::LogDirNotFound,
            None => ErrorCode::UnknownTopicOrPartition,
            Some(topic) if controller::place(shard, topic, index).is_some() => ErrorCode::None,
            Some(_) => ErrorCode::ReplicaNotAvailable,
        }
    }));
}
