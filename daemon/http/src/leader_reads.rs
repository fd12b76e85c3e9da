//! The leader's side of a read. It renders the records, so that only their text is sent on.

use std::rc::Rc;
use std::time::Duration;

use daemon_node::leader_call::Answered;
use daemon_node::leader_read::ReadQuery;
use daemon_node::partition::{Isolation, Partition};
use daemon_node::peers::Call;
use daemon_node::shard::Shard;
use http_api::render::{Renderer, Style};
use http_api::route::Start;
use kafka_lite::record_batch::DecompressLimits;
use serde::{Deserialize, Serialize};
use storage::ReadError;

use crate::limits::{COMMIT_TIMEOUT, LEADER_TIMEOUT};

/// Reads committed records. The payload of the response is their text.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReadRecords {
    pub(crate) start: Start,
    pub(crate) style: Style,
    pub(crate) bytes_max: usize,
}

/// Where a read has ended.
#[derive(Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) next_offset: i64,
    pub(crate) is_at_end: bool,
}

/// An HTTP status and the cause.
type Failure = (u16, String);

/// The status for a replica that no longer leads. No client gets it.
const NOT_LEADER: u16 = 421;

/// The status for records that are being downloaded from the bucket. The caller asks again.
pub(crate) const DOWNLOADING: u16 = 503;

impl Call for ReadRecords {
    const ID: u16 = 181;
    type Response = Result<Position, Failure>;
}

impl ReadQuery for ReadRecords {
    const LEADER_TIMEOUT: Duration = LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = COMMIT_TIMEOUT;

    async fn respond(self, shard: &Rc<Shard>, partition: &Rc<Partition>) -> Answered<Self> {
        match self.read(shard, partition).await {
            Ok((position, text)) => (Ok(position), vec![text.into()]),
            Err(failure) => (Err(failure), Vec::new()),
        }
    }

    /// Committed records are the same on every replica, but a deposed leader has an old end.
    fn needs_confirmation(&self) -> bool {
        self.start == Start::Latest
    }

    fn is_not_leader(response: &Self::Response) -> bool {
        matches!(response, Err((NOT_LEADER, _)))
    }
}

impl ReadRecords {
    async fn read(
        &self,
        shard: &Shard,
        partition: &Partition,
    ) -> Result<(Position, String), Failure> {
        let _memory = shard.budgets().reserve_first_batch(0, 1).await;
        let end = partition.readable_end(Isolation::ReadCommitted);
        let offset = match self.start {
            Start::Earliest => partition.first_offset(),
            Start::Latest => end,
            Start::Offset(offset) => offset,
        };
        if !(partition.first_offset()..=partition.log_end_offset()).contains(&offset) {
            return Err(out_of_range(partition, offset).await);
        }
        let (topic, index) = (partition.topic(), partition.index());
        let mut renderer = Renderer::new(topic, index, offset, self.style, self.bytes_max);
        let mut fault = None;
        if offset < end {
            let pieces = match partition.try_read_stable(offset..end, self.bytes_max).await {
                Ok(Some(pieces)) => pieces,
                Ok(None) => {
                    let reason = format!("the bucket has not sent offset {offset} yet");
                    return Err((DOWNLOADING, reason));
                }
                Err(ReadError::OutOfRange { .. }) => {
                    return Err(out_of_range(partition, offset).await);
                }
                Err(error) => {
                    return Err((500, format!("offset {offset} cannot be read: {error}")));
                }
            };
            let limits = DecompressLimits {
                output_bytes_max: shard.budgets().plan.stored_decompressed_bytes_max(),
            };
            let mut rendered = pieces
                .iter()
                .map(|piece| renderer.handle_batches(piece, &limits));
            fault = rendered.find_map(Result::err);
            if pieces.is_empty() {
                renderer.skip_to(end);
            }
        }
        let next_offset = renderer.next_offset();
        if let Some(fault) = fault.filter(|_| next_offset == offset) {
            return Err((500, format!("offset {offset} cannot be read: {fault}")));
        }
        let is_at_end = next_offset >= end;
        Ok((
            Position {
                next_offset,
                is_at_end,
            },
            renderer.finish(),
        ))
    }
}

async fn out_of_range(partition: &Partition, offset: i64) -> Failure {
    if partition.confirm_leadership().await.is_err() {
        return (NOT_LEADER, String::new());
    }
    let (start, end) = (partition.first_offset(), partition.high_watermark());
    (
        416,
        format!(
            "offset {offset} is out of range: the partition begins at {start}, and its next record gets {end}"
        ),
    )
}

/// Waits for a record at an offset or above. The response is true if the reader should read again.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AwaitRecords {
    pub(crate) offset: i64,
    pub(crate) time: Duration,
}

impl Call for AwaitRecords {
    const ID: u16 = 182;
    type Response = bool;
}

impl ReadQuery for AwaitRecords {
    const LEADER_TIMEOUT: Duration = LEADER_TIMEOUT;
    const RESPONSE_TIMEOUT: Duration = COMMIT_TIMEOUT;

    fn wait(&self, partition: &Partition) -> Option<Duration> {
        (partition.last_stable_offset() <= self.offset).then_some(self.time)
    }

    async fn respond(self, _: &Rc<Shard>, partition: &Rc<Partition>) -> Answered<Self> {
        (partition.last_stable_offset() > self.offset, Vec::new())
    }
}
