//! Requests to the leader of a partition, on whichever node and shard it is.
//!
//! Every request can be repeated, so a caller treats all failures alike and tries again.

use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::catalog::Topic;
use kafka_lite::primitive::Uuid;
use node::controller;
use node::partition::Partition;
use node::peers::{self, Call};
use node::route::{Route, route};
use node::shard::Shard;
use serde::{Deserialize, Serialize};
use transform::StartOffset;

use super::limits::CALL_TIMEOUT;
use super::{TransformService, run_on};

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Append the batch in the payload unless the writer's watermark covers it.
    Offer { producer_id: i64, first_offset: i64 },
    /// Resolve a start offset.
    Locate(StartOffset),
    /// Return the chunk with this key of the state topic.
    Read(Vec<u8>),
    /// Write the payload under this key of the state topic. Returns the merged checkpoint.
    Write(Vec<u8>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    Done,
    /// The watermark that covers an offer, or a start offset.
    Offset(i64),
    /// The topic does not take the records of an offer.
    Refused(String),
}

/// A response with its payload, or why there is none for now.
pub(super) type Outcome = Result<(Response, Bytes), String>;

#[derive(Debug, Serialize, Deserialize)]
struct LeaderCall {
    topic_id: [u8; 16],
    partition: i32,
    request: Request,
}

impl Call for LeaderCall {
    const ID: u16 = 80;
    type Response = Result<Response, String>;
}

/// Serves the calls of other nodes.
pub(super) fn serve(shard: &Shard) {
    peers::serve(
        shard,
        |shard, _from, call: LeaderCall, payload| async move {
            match ask_here(&shard, call, payload).await {
                Ok((response, payload)) => (Ok(response), payload),
                Err(reason) => (Err(reason), Bytes::new()),
            }
        },
    );
}

/// Sends a request to the leader of a partition.
pub(super) async fn ask(
    shard: &Rc<Shard>,
    (topic, partition): (&Topic, i32),
    request: Request,
    payload: Bytes,
) -> Outcome {
    let call = LeaderCall {
        topic_id: topic.topic_id,
        partition,
        request,
    };
    let outcome = match route(shard, topic, partition) {
        Route::Here(_) => ask_here(shard, call, payload).await,
        Route::At(node) => match peers::call(shard, node, call, payload, CALL_TIMEOUT).await {
            Ok((response, payload)) => response.map(|response| (response, payload)),
            Err(error) => Err(error.to_string()),
        },
        Route::NoLeader => Err("it has no leader".to_owned()),
        Route::Absent => Err("it does not exist".to_owned()),
    };
    outcome.map_err(|reason| format!("partition {}-{partition}: {reason}", topic.name))
}

async fn ask_here(shard: &Rc<Shard>, call: LeaderCall, payload: Bytes) -> Outcome {
    let not_leader = || "its leader is changing".to_owned();
    let catalog = shard.catalog();
    let topic = catalog.topic_by_id(&call.topic_id);
    let owner = topic.and_then(|topic| controller::place(shard, topic, call.partition));
    let handled = run_on(
        shard,
        owner.ok_or_else(not_leader)?,
        async move |there: Rc<Shard>| {
            let partitions = there.state().partitions();
            let partition = partitions.get(Uuid(call.topic_id), call.partition);
            let partition = partition.filter(|one| one.is_ready());
            handle(
                &there,
                &partition.ok_or_else(not_leader)?,
                call.request,
                payload,
            )
            .await
        },
    );
    handled.await
}

async fn handle(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    request: Request,
    payload: Bytes,
) -> Outcome {
    let service = shard.service::<TransformService>();
    let store = || service.store.borrow().clone().ok_or("it is not loaded yet");
    match request {
        Request::Offer {
            producer_id,
            first_offset,
        } => {
            let offer = (producer_id, first_offset, payload);
            let response = service.offers.handle(shard, partition, offer).await?;
            Ok((response, Bytes::new()))
        }
        Request::Locate(start) => Ok((Response::Offset(locate(partition, start).await?), payload)),
        Request::Read(key) => Ok((Response::Done, store()?.read(&key).await?)),
        Request::Write(key) => Ok((Response::Done, store()?.write(&key, payload).await?)),
    }
}

async fn locate(partition: &Partition, start: StartOffset) -> Result<i64, String> {
    let (log, end) = (partition.log(), partition.readable_end());
    let offset = match start {
        StartOffset::AfterStart(count) => log.log_start_offset().saturating_add_unsigned(count),
        StartOffset::BeforeEnd(count) => end.saturating_sub_unsigned(count),
        StartOffset::Time(ms) => {
            let found = log.offset_for_timestamp(ms, end).await;
            let found = found.map_err(|error| error.to_string())?;
            found.map_or(end, |record| record.offset)
        }
    };
    Ok(offset.max(log.log_start_offset()).min(end))
}
