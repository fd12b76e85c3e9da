//! ApiVersions: the first request of every client.

use kafka_lite::api::api_versions;

use super::{Reply, RequestContext};

/// Answers what the broker speaks.
pub(super) fn handle(request: &RequestContext, reply: Reply) {
    match api_versions::respond(request.correlation_id, request.version, request.body()) {
        Ok(frame) => reply.send_encoded(frame),
        Err(error) => reply.close_undecodable(&error),
    }
}
