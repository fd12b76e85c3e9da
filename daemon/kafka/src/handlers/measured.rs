//! Answers whose size is known only when they are built.
//!
//! What it is        build, measure, reserve. Where there is no room the answer is dropped, and
//!                   built again when there is.
//! What it is not    for requests that change something, or whose answer waits for disk or clients.
//! Invariants        1. a request that waits holds nothing but its frame.
//!                   2. a shard builds one such answer at a time.

use std::rc::Rc;

use daemon_node::shard::Shard;
use kafka_lite::error::DecodeError;
use kafka_lite::primitive::EncodedFrame;

use super::{Encoded, Reply, RequestContext};
use crate::limits::SMALL_ANSWER_BYTES;

/// The answer, unless the request cannot be decoded.
pub(super) type Built = Result<Encoded, DecodeError>;

/// Answers with what `build` gives when the earlier requests of the connection are answered. The
/// memory is that of `cluster_view::make_room`, and reserved as long.
pub(super) fn answer(
    shard: &Rc<Shard>,
    request: &RequestContext,
    reply: Reply,
    build: impl AsyncFn(&Rc<Shard>, &RequestContext) -> Built + 'static,
) {
    let (shard, kept) = (Rc::clone(shard), request.clone());
    request.connection.spawn(async move {
        reply.turn().await;
        // Boxed, so that the many that wait for their turn are small.
        Box::pin(build_and_send(&shard, &kept, reply, build)).await;
    });
}

async fn build_and_send(
    shard: &Rc<Shard>,
    request: &RequestContext,
    reply: Reply,
    build: impl AsyncFn(&Rc<Shard>, &RequestContext) -> Built,
) {
    let budgets = shard.budgets();
    let (mut memory, mut allowed_bytes) = (None, SMALL_ANSWER_BYTES);
    let frame = loop {
        let building = budgets.answers_in_building.reserve(1).await;
        let frame = match build(shard, request).await {
            Ok(frame) => frame,
            Err(error) => return reply.close_undecodable(&error),
        };
        let bytes = frame.as_ref().map_or(0, EncodedFrame::byte_count);
        if bytes <= allowed_bytes {
            break frame;
        }
        let wanted = u64::try_from(bytes).unwrap_or(u64::MAX);
        memory = budgets.responses.try_reserve(wanted);
        if memory.is_some() {
            break frame;
        }
        drop((frame, building));
        memory = Some(budgets.small_responses.reserve(wanted).await);
        // An answer that grows a little all the time must not wait for ever.
        allowed_bytes = bytes.saturating_mul(2);
    };
    if let Some(memory) = memory {
        reply.hold(memory);
    }
    reply.send_encoded(frame);
}
