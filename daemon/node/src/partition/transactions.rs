//! Transactions in a partition: markers, and what is aborted.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use cluster::Refusal;
use daemon_node_base::append::{AppendFault, AppendResult, AppendedBatch};
use daemon_node_base::limits::{MARKER_ATTEMPTS, MARKER_RETRY_PAUSE};
use daemon_runtime::task;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::producer::{AbortedTransaction, Marker, OpenTransaction};
use storage::{AppendError, ReadError};

use super::Partition;
use super::observe::CommitWaiter;
use crate::append::Callback;

impl Partition {
    /// Ends a transaction here, ahead of the appends that wait for space. `done` gets whether a
    /// marker was written, once the end of the transaction is committed.
    pub fn append_marker(
        self: &Rc<Self>,
        marker: Marker,
        done: impl FnOnce(Result<bool, ErrorCode>) + 'static,
    ) {
        self.try_marker(marker, MARKER_ATTEMPTS, Box::new(done));
    }

    fn try_marker(
        self: &Rc<Self>,
        marker: Marker,
        attempts: u32,
        done: Box<dyn FnOnce(Result<bool, ErrorCode>)>,
    ) {
        let now_ms = self
            .shard
            .upgrade()
            .map_or(0, |shard| shard.wall_clock_ms());
        let appended = match self.replica.append_marker(&marker, now_ms) {
            Ok(appended) => appended,
            // The journal is busy, or the directory's format is being raised.
            Err(Refusal::Log(AppendError::NoRoom)) if attempts > 1 => {
                // A later leadership does not know which grants came in between.
                let term = self.replica.leadership().map(|leadership| leadership.term);
                let (this, marker) = (Rc::clone(self), Marker { term, ..marker });
                return task::spawn(async move {
                    task::sleep(MARKER_RETRY_PAUSE).await;
                    this.try_marker(marker, attempts - 1, done);
                });
            }
            Err(refusal) => return done(Err(AppendFault::of_refusal(&refusal).error)),
        };
        let then = move |result: AppendResult| {
            done(result.map(|_| appended.is_written).map_err(|one| one.error));
        };
        let waiter = CommitWaiter {
            appended: AppendedBatch {
                base_offset: self.log().log_end_offset(),
                log_append_time_ms: None,
                log_start_offset: self.log().log_start_offset(),
            },
            observer: Rc::new(Callback(Cell::new(Some(then)))),
            place: 0,
        };
        self.replica.wait(appended.last_index, 1, waiter);
    }

    /// First offset of the oldest undecided transaction, or else the high watermark.
    pub fn last_stable_offset(&self) -> i64 {
        self.replica.last_stable_offset()
    }

    /// The open transaction with the lowest first offset.
    pub fn oldest_open_transaction(&self) -> Option<OpenTransaction> {
        self.log().open_transactions().first().copied()
    }

    /// The aborted transactions with a batch in `pieces`, which were just read from this partition.
    ///
    /// # Errors
    /// Those of [`storage::PartitionLog::read`].
    #[inline(never)]
    pub fn aborted_in(
        &self,
        pieces: &[Bytes],
    ) -> impl Future<Output = Result<Vec<AbortedTransaction>, ReadError>> {
        task::outlined(async move { self.log().aborted_in(pieces).await })
    }
}
