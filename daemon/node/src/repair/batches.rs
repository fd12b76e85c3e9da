//! Carries the requests for intact batches between the replicas of a partition.

use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cluster::{BatchRequest, NoResponse};
use serde::{Deserialize, Serialize};
use storage_segments::disk::Clock;
use storage_segments::log_key::LogKey;
use storage_segments::segment::Holding;

use crate::peers::{self, Call, CallError};
use crate::shard::Shard;

/// The first response about a damaged segment follows a read of all of it.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
struct Request(LogKey, BatchRequest);

/// A [`Holding`], whose batches are the payload.
#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Unavailable,
    Batches(i64),
    Deleted(i64),
    Missing(i64),
}

impl Call for Request {
    const ID: u16 = 125;
    type Response = Response;
}

/// Asks the replica of `key` on `node`.
pub(crate) async fn request_batches(
    shard: Weak<Shard>,
    node: i32,
    (key, request): (LogKey, BatchRequest),
) -> Result<Holding, NoResponse> {
    let shard = shard.upgrade().ok_or(NoResponse::Unavailable)?;
    let deadline = shard.clock().now() + TIMEOUT;
    match peers::call(&shard, node, Request(key, request), Bytes::new(), TIMEOUT).await {
        Ok((Response::Batches(end), batches)) => Ok(Holding::Batches(batches, end)),
        Ok((Response::Deleted(end), _)) => Ok(Holding::Deleted(end)),
        Ok((Response::Missing(end), _)) => Ok(Holding::Missing(end)),
        // This release serves the call before it opens any link.
        Err(CallError::NotSent) if peers::is_up(&shard, node) && shard.clock().now() < deadline => {
            Err(NoResponse::Unsupported)
        }
        Ok((Response::Unavailable, _)) | Err(_) => Err(NoResponse::Unavailable),
    }
}

pub(super) fn serve(shard: &Shard) {
    peers::serve(
        shard,
        |shard: Rc<Shard>, _, request: Request, _| async move {
            match read(&shard, request).await {
                Some(Holding::Batches(batches, end)) => (Response::Batches(end), batches),
                Some(Holding::Deleted(end)) => (Response::Deleted(end), Bytes::new()),
                Some(Holding::Missing(end)) => (Response::Missing(end), Bytes::new()),
                None => (Response::Unavailable, Bytes::new()),
            }
        },
    );
}

async fn read(shard: &Rc<Shard>, Request(key, request): Request) -> Option<Holding> {
    let read = shard.call_async(peers::owner(shard, key)?, move |there| async move {
        let replica = there.state().groups().get(key)?;
        replica.handle_batch_request(request).await
    });
    read.await
}
