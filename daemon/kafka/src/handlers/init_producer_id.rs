//! InitProducerId: an identity for an idempotent or a transactional producer.
//!
//! Source            Kafka 4.3 `KafkaApis.handleInitProducerIdRequest`; InitProducerId 0–5. Without
//!                   a transactional id the id is always new and the epoch 0, whatever the client
//!                   had.

use std::rc::Rc;

use daemon_node::controller;
use daemon_node::shard::Shard;
use kafka_coordinator::transaction::{Producer, Request};
use kafka_lite::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use kafka_lite::error_code::ErrorCode;

use super::{Reply, RequestContext, transactions};

/// Answers InitProducerId.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: InitProducerIdRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    if let Some(error_code) = fault(&body) {
        return reply.send(&response(Err(error_code)));
    }
    if let Some(id) = &body.transactional_id {
        let current = body.producer_id.zip(body.producer_epoch);
        let init = Request::Init {
            timeout_ms: body.transaction_timeout_ms,
            current: current.map(|(id, epoch)| Producer { id, epoch }),
        };
        let (result, knows_fenced) = (transactions::submit(shard, id, init), request.version >= 4);
        return request.connection.spawn(async move {
            let result = result.await.map_err(|error| error.error_code(knows_fenced));
            reply.send(&response(result));
        });
    }
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        // Producers ask again on this code; what the controller says might end them.
        let allocated = controller::next_producer_id(&shard).await;
        let allocated = allocated.map(|id| Producer { id, epoch: 0 });
        reply.send(&response(
            allocated.map_err(|_reason| ErrorCode::CoordinatorNotAvailable),
        ));
    });
}

fn fault(body: &InitProducerIdRequest<'_>) -> Option<ErrorCode> {
    if body.transactional_id.as_deref() == Some("") {
        return Some(ErrorCode::InvalidRequest);
    }
    // An epoch without an id, or the reverse, means nothing.
    let is_half = body.producer_id.is_some() != body.producer_epoch.is_some();
    is_half.then_some(ErrorCode::InvalidRequest)
}

fn response(allocated: Result<Producer, ErrorCode>) -> InitProducerIdResponse {
    match allocated {
        Ok(producer) => InitProducerIdResponse {
            producer_id: Some(producer.id),
            producer_epoch: producer.epoch,
            ..InitProducerIdResponse::default()
        },
        Err(error_code) => InitProducerIdResponse {
            error_code,
            producer_id: None,
            producer_epoch: -1,
            ..InitProducerIdResponse::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::init_producer_id::InitProducerIdRequest;
    use kafka_lite::error_code::ErrorCode;

    use super::{fault, response};

    fn request(
        transactional_id: Option<&str>,
        producer_id: Option<i64>,
        producer_epoch: Option<i16>,
    ) -> InitProducerIdRequest<'_> {
        InitProducerIdRequest {
            transactional_id: transactional_id.map(Into::into),
            transaction_timeout_ms: 60_000,
            producer_id,
            producer_epoch,
        }
    }

    #[test]
    fn an_empty_transactional_id_or_half_an_identity_is_invalid() {
        let wrong = Some(ErrorCode::InvalidRequest);
        assert_eq!(fault(&request(None, None, None)), None);
        assert_eq!(fault(&request(None, Some(7), Some(2))), None);
        assert_eq!(fault(&request(None, Some(7), None)), wrong);
        assert_eq!(fault(&request(None, None, Some(2))), wrong);
        assert_eq!(fault(&request(Some(""), None, None)), wrong);
        assert_eq!(fault(&request(Some("orders"), None, None)), None);
        assert_eq!(fault(&request(Some("orders"), Some(7), None)), wrong);
    }

    #[test]
    fn a_response_has_id_and_epoch_and_a_failure_has_no_id() {
        let new = response(Ok(super::Producer {
            id: 4_000,
            epoch: 0,
        }));
        assert_eq!((new.producer_id, new.producer_epoch), (Some(4_000), 0));
        let failed = response(Err(ErrorCode::CoordinatorNotAvailable));
        assert_eq!((failed.producer_id, failed.producer_epoch), (None, -1));
        assert_eq!(failed.error_code, ErrorCode::CoordinatorNotAvailable);
    }
}
