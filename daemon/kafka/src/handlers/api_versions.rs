//! ApiVersions: the first request of every client.

use kafka_lite::api::api_versions;
use node::shard::Shard;

use super::{Reply, RequestContext};

/// Answers what the broker speaks.
pub(super) fn handle(shard: &Shard, request: &RequestContext, reply: Reply) {
    let features = shard.catalog().features_epoch();
    match api_versions::respond(
        request.correlation_id,
        request.version,
        request.body(),
        features,
    ) {
        Ok(frame) => reply.send_encoded(frame),
        Err(error) => reply.close_undecodable(&error),
    }
}
