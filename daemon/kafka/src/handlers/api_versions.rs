//! ApiVersions: the first request of every client.

use daemon_access::proof;
use daemon_node::shard::Shard;
use kafka_lite::api::api_versions;

use super::{Reply, RequestContext};

/// Answers what the broker speaks.
pub(super) fn handle(shard: &Shard, request: &RequestContext, reply: Reply) {
    let features = shard.catalog().features_epoch();
    let needs_proof = proof::has_logins() && !request.connection.session().is_restricted();
    let local_socket = needs_proof.then(proof::announcement).flatten();
    match api_versions::respond(
        request.correlation_id,
        request.version,
        request.body(),
        features,
        local_socket.as_deref(),
    ) {
        Ok(frame) => reply.send_encoded(frame),
        Err(error) => reply.close_undecodable(&error),
    }
}
