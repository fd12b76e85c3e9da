//! Reads and copies the records of `sluice mirror request`, on the shard that has the command.
//!
//! It uses the calls that transforms make to the leaders of partitions, so it follows a failover.
//! Nothing is stored but the copies. The rules are in [`transform::request`].

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use daemon_node::shard::Shard;
use kafka_lite::catalog::Topic;
use kafka_lite::record_batch::BatchError;
use storage_segments::disk::Clock;
use transform::delivery::Delivery;
use transform::limits::PASS_OUTPUT_BYTES;
use transform::request::{Found, Scan, Selection};
use transform::{Output, StartOffset};

use super::calls::{self, Request, Response};
use super::running::Backoff;
use super::writer;

/// Time for which a failed call is repeated. It covers a failover, and a new topic's first leader.
const RETRY_TIME: Duration = Duration::from_secs(8);

/// Every copy keeps its timestamp and stays, whatever the defaults of the broker are.
const TARGET_CONFIGS: &[(&str, Option<&str>)] = &[
    ("message.timestamp.type", Some("CreateTime")),
    ("cleanup.policy", Some("delete")),
];

/// Why a request has ended early. What it has copied stays.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// A leader did not read or write.
    #[error("{0}")]
    Unavailable(String),
    /// A stored batch is corrupt.
    #[error("failed to read offset {0}: {1}")]
    Corrupt(i64, BatchError),
    /// The target does not accept a record.
    #[error("the record at offset {0} was not copied: {1}")]
    Refused(i64, String),
}

/// The result of [`PartitionRequest::scan`].
#[derive(Debug)]
pub struct Scanned {
    /// The selected records.
    pub found: Found,
    /// How many of them it has written. An equal request had passed the others.
    pub copied_records: u64,
    /// The offset from which to continue.
    pub next_offset: i64,
}

/// One partition of a request.
pub struct PartitionRequest<'a> {
    /// The shard that does the work.
    pub shard: &'a Rc<Shard>,
    /// The topic that has the records.
    pub topic: &'a Topic,
    /// The index of the partition.
    pub partition: i32,
    /// The wanted records.
    pub selection: &'a Selection,
}

impl PartitionRequest<'_> {
    /// The offsets that may hold selected records, and whether earlier ones may have been deleted.
    ///
    /// # Errors
    /// [`RequestError::Unavailable`].
    pub async fn locate(&self) -> Result<(Range<i64>, bool), RequestError> {
        let clock = self.shard.clock_status();
        let lowest_ms = (clock.corrections).lowest_stored_ms(self.selection.times_ms.start);
        let start = self.offset_of(StartOffset::Time(lowest_ms)).await?;
        let end = self.offset_of(StartOffset::BeforeEnd(0)).await?;
        let log_start = self.offset_of(StartOffset::AfterStart(0)).await?;
        Ok((start..end, log_start > 0 && start <= log_start))
    }

    /// Scans `offsets` until the shard's clock reaches `deadline`, and copies the selected records
    /// to `target`, if there is one.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn scan(
        &self,
        offsets: Range<i64>,
        target: Option<&str>,
        deadline: Duration,
    ) -> Result<Scanned, RequestError> {
        let limits = super::lane::pass_options(self.shard).decompress_limits;
        let mut scan = Scan::new(self.selection, offsets.clone(), limits);
        let (mut next_offset, mut copied_records) = (offsets.start, 0);
        while next_offset < offsets.end && self.shard.clock().now() < deadline {
            let (batches, clock) = (self.read(next_offset).await?, self.shard.clock_status());
            if self.selection.ends_before(&batches, &clock.corrections) {
                next_offset = offsets.end;
                break;
            }
            scan.handle_batches(batches);
            let corrupt = |error| RequestError::Corrupt(next_offset, error);
            let mut has_more = true;
            while has_more {
                has_more = scan.run(&clock.corrections).map_err(corrupt)?;
                if scan.output_bytes() >= PASS_OUTPUT_BYTES {
                    copied_records += self.copy(&scan.take_output(), target).await?;
                }
                self.shard.yield_if_due().await;
            }
            if scan.remaining().start == next_offset {
                let reason = format!("the log has no batch at offset {next_offset}");
                return Err(RequestError::Unavailable(reason));
            }
            next_offset = scan.remaining().start;
        }
        copied_records += self.copy(&scan.take_output(), target).await?;
        Ok(Scanned {
            found: scan.finish(),
            copied_records,
            next_offset,
        })
    }

    async fn offset_of(&self, place: StartOffset) -> Result<i64, RequestError> {
        match self.ask(Request::Locate(place)).await? {
            (Response::Offset(offset), _) => Ok(offset),
            _ => Err(RequestError::Unavailable(calls::UNEXPECTED.to_owned())),
        }
    }

    /// Committed batches from `offset` on, as they are stored; none at the end of the log.
    async fn read(&self, offset: i64) -> Result<Vec<Bytes>, RequestError> {
        let (_, batches) = self.ask(Request::Batches(offset)).await?;
        Ok(vec![batches])
    }

    async fn ask(&self, request: Request) -> Result<(Response, Bytes), RequestError> {
        let source = (self.topic, self.partition);
        self.retry(async || calls::ask(self.shard, source, request.clone(), Bytes::new()).await)
            .await
    }

    /// Returns the number of records that it has written.
    async fn copy(&self, records: &Output, target: Option<&str>) -> Result<u64, RequestError> {
        let Some(name) = target.filter(|_| !records.is_empty()) else {
            return Ok(0);
        };
        let producer_id = (self.selection).producer_id(self.topic.topic_id, self.partition);
        let input = &self.topic.name;
        let mut delivery = Delivery::new(records, 0, producer_id);
        loop {
            let sent = self.retry(async || {
                let topic =
                    writer::output_topic_with(self.shard, input, name, TARGET_CONFIGS).await?;
                let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
                let partition = self.partition % count.max(1);
                writer::send(self.shard, (&topic, partition), &mut delivery).await
            });
            let Some(reason) = sent.await? else {
                return Ok(u64::try_from(delivery.committed_inputs()).unwrap_or(u64::MAX));
            };
            // Smaller batches follow, until a single record is refused.
            if let Some(record) = delivery.take_refused().unwrap_or_default().first() {
                return Err(RequestError::Refused(record.offset, reason));
            }
        }
    }

    async fn retry<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Result<T, RequestError> {
        let (deadline, mut backoff) = (self.shard.clock().now() + RETRY_TIME, Backoff::new());
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(reason) if self.shard.clock().now() >= deadline || self.shard.is_stopping() => {
                    return Err(RequestError::Unavailable(reason));
                }
                Err(_) => backoff.wait().await,
            }
        }
    }
}
