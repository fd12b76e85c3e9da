//! SaslHandshake and SaslAuthenticate on a listener without SASL, or after the login.
//!
//! What it is        the refusal that clients understand at once: Kafka's PLAINTEXT listener
//!                   answers so too. A client whose connection is closed instead takes that for a
//!                   broken network and tries for ever.
//! Source            Kafka 4.3 `KafkaApis.handleSaslHandshakeRequest` and
//!                   `handleSaslAuthenticateRequest`.

use daemon_node::shard::Shard;
use kafka_lite::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use kafka_lite::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use kafka_lite::error_code::ErrorCode;
use tracing::debug;

use super::{Reply, RequestContext};

/// Answers SaslHandshake.
pub(super) fn handshake(shard: &Shard, request: &RequestContext, reply: Reply) {
    let body: SaslHandshakeRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    debug!(
        mechanism = &*body.mechanism,
        peer = %request.connection.peer(),
        "client requested SASL, which is not enabled on this listener"
    );
    reply.send(&SaslHandshakeResponse {
        error_code: ErrorCode::IllegalSaslState,
        mechanisms: Vec::new(),
    });
}

/// Answers SaslAuthenticate.
pub(super) fn authenticate(shard: &Shard, request: &RequestContext, reply: Reply) {
    if let Err(error) = request.decode::<SaslAuthenticateRequest<'_>>(shard) {
        return reply.close_undecodable(&error);
    }
    reply.send(&SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState,
        error_message: Some("This connection takes no SASL login.".into()),
        ..SaslAuthenticateResponse::default()
    });
}
