//! Batches that the broker itself writes: positions, topics, sessions, what mirrors bring and keep.
//!
//! What it is        the request of such a batch, and the wait for its commit.
//! What it is not    a way to other shards: the partition lives on this one.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use kafka_lite::error_code::ErrorCode;
use runtime::notify::Notify;

use crate::partition::{
    AppendObserver, AppendRequest, AppendResult, AppendedBatch, Author, Partition,
};

/// Produce version that the broker's own batches count as.
const API_VERSION: i16 = 9;

/// The request to append a batch of the broker's own.
pub fn request(batch: impl Into<Bytes>, now_ms: i64) -> AppendRequest {
    AppendRequest {
        batch: batch.into(),
        api_version: API_VERSION,
        now_ms,
        author: Author::Broker,
    }
}

/// Appends a batch and waits until it is committed; returns where it stands.
///
/// # Errors
/// Why the log did not take it.
pub async fn append(
    partition: &Rc<Partition>,
    batch: impl Into<Bytes>,
    now_ms: i64,
) -> Result<AppendedBatch, ErrorCode> {
    let committed = Rc::new(Committed::default());
    let observer = Rc::clone(&committed) as Rc<dyn AppendObserver>;
    partition.append(request(batch, now_ms), observer, 0);
    committed.wait().await
}

/// Waits for one append.
#[derive(Default)]
struct Committed {
    result: RefCell<Option<AppendResult>>,
    told: Notify,
}

impl Committed {
    async fn wait(&self) -> Result<AppendedBatch, ErrorCode> {
        loop {
            let result = self.result.borrow_mut().take();
            match result {
                Some(result) => return result.map_err(|fault| fault.error),
                None => self.told.wait().await,
            }
        }
    }
}

impl AppendObserver for Committed {
    fn handle_append(&self, _place: usize, result: AppendResult) {
        *self.result.borrow_mut() = Some(result);
        self.told.notify();
    }
}
