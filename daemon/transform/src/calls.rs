//! Requests to the leader of a partition, on whichever node and shard it is.
//!
//! Every request can be repeated, so a caller treats all failures alike and tries again.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::leader_call::{Answered, LeaderCall, serve_leader};
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use kafka_lite::catalog::{CatalogSnapshot, Topic};
use serde::{Deserialize, Serialize};
use storage_segments::log_key::LogKey;
use transform::StartOffset;
use transform::progress::StoredCheckpoint;

use super::limits::CALL_TIMEOUT;
use super::{TransformService, births, progress};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Append the batch in the payload unless the writer's watermark covers it.
    Offer { producer_id: i64, first_offset: i64 },
    /// Resolve a start offset.
    Locate(StartOffset),
    /// Return the chunk with this key of the state topic.
    Read(Vec<u8>),
    /// Write the payload under this key of the state topic. Returns the merged checkpoint.
    Write(Vec<u8>),
    /// Return batches from this offset on; none at the end.
    Batches(i64),
    /// Return the checkpoints in this topic, and those of this id.
    Checkpoints(Option<[u8; 16]>, Option<u64>),
    /// List these offsets as skipped by the transform of this name.
    Skip(String, Range<i64>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    Done,
    /// The watermark that covers an offer, or a start offset.
    Offset(i64),
    /// The topic does not take the records of an offer.
    Refused(String),
    Checkpoints(Vec<StoredCheckpoint>),
}

pub(super) const UNEXPECTED: &str = "a leader sent an unexpected response";

/// A response with its payload, or why there is none for now.
pub(super) type Outcome = Result<(Response, Bytes), String>;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct TransformCall {
    topic_id: [u8; 16],
    partition: i32,
    request: Request,
}

impl Call for TransformCall {
    const ID: u16 = 80;
    type Response = Result<Response, String>;
}

impl LeaderCall for TransformCall {
    /// The callers retry, and show the reason meanwhile.
    const LEADER_TIMEOUT: Duration = Duration::ZERO;
    const RESPONSE_TIMEOUT: Duration = CALL_TIMEOUT;
    const IS_IDEMPOTENT: bool = true;

    fn partition(&self, _catalog: &CatalogSnapshot, _payload: &[u8]) -> Option<LogKey> {
        let (topic_id, partition) = (self.topic_id, self.partition);
        Some(LogKey {
            topic_id,
            partition,
        })
    }

    async fn handle(
        self,
        shard: &Rc<Shard>,
        partition: &Rc<Partition>,
        payload: Bytes,
    ) -> Answered<Self> {
        match handle(shard, partition, self.request, payload).await {
            Ok((response, payload)) => (Ok(response), vec![payload]),
            Err(reason) => (Err(reason), Vec::new()),
        }
    }

    /// An offer is committed, or covered by what is; the store confirms its own reads.
    fn needs_confirmation(&self) -> bool {
        matches!(
            self.request,
            Request::Locate(_) | Request::Batches(_) | Request::Checkpoints(..)
        )
    }
}

/// Serves the calls of other nodes.
pub(crate) fn serve(shard: &Shard) {
    serve_leader::<TransformCall>(shard);
}

/// Sends a request to the leader of a partition.
pub(super) async fn ask(
    shard: &Rc<Shard>,
    (topic, partition): (&Topic, i32),
    request: Request,
    payload: Bytes,
) -> Outcome {
    let call = TransformCall {
        topic_id: topic.topic_id,
        partition,
        request,
    };
    let outcome = match daemon_node::call_leader(shard, call, payload).await {
        Ok((response, mut pieces)) => response.map(|one| (one, pieces.pop().unwrap_or_default())),
        Err(error) => Err(error.to_string()),
    };
    outcome.map_err(|reason| format!("partition {}-{partition}: {reason}", topic.name))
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
        Request::Batches(offset) => Ok((Response::Done, births::read(partition, offset).await?)),
        Request::Checkpoints(topic_id, id) => {
            let mut all = store()?.checkpoints().await?;
            all.retain(|stored| Some(stored.topic_id) == topic_id || Some(stored.id) == id);
            Ok((Response::Checkpoints(all), payload))
        }
        Request::Skip(name, offsets) => {
            progress::record_skip(shard, partition, &name, offsets).await;
            Ok((Response::Done, payload))
        }
    }
}

async fn locate(partition: &Rc<Partition>, start: StartOffset) -> Result<i64, String> {
    let end = partition.readable_end(Isolation::ReadCommitted);
    let offset = match start {
        StartOffset::AfterStart(count) => partition.first_offset().saturating_add_unsigned(count),
        StartOffset::BeforeEnd(count) => end.saturating_sub_unsigned(count),
        StartOffset::Time(ms) => {
            let found = partition.offset_at_time(ms, end).await;
            found.map_err(|error| error.to_string())?
        }
    };
    Ok(offset.max(partition.first_offset()).min(end))
}
