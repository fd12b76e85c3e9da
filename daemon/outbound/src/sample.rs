//! Reads the newest records of some topics at the centre, within one budget of bytes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use daemon_config::HostPort;
use kafka_lite::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use kafka_lite::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::record_batch::Record;
use mirror_client::fetched::{listed_offset, visit_records};

use crate::kafka::{Connection, NAMED_TOPICS_VERSION, Problem};

/// Bytes of all samples of one mirror, which may have a metered link. One batch can exceed it.
const SAMPLE_BYTES: usize = 1 << 20;

/// What a request costs at least, so that a slow link waits for at most 256 round trips.
const REQUEST_BYTES: usize = 4 << 10;

/// Bytes that one fetch asks for, and that a partition may always use while the budget lasts.
const FETCH_BYTES: u16 = 32 << 10;

/// Offsets that are read first. Each further step back is twice as long.
const FIRST_STEP_OFFSETS: i64 = 256;

/// ListOffsets' timestamps for the end and the start of the log.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

type Open<'a> = &'a dyn Fn(&HostPort) -> Result<Connection, Problem>;

/// Takes a record, and returns whether more are wanted.
type Visit<'a> = dyn FnMut(&Record<'_>) -> bool + 'a;

/// Reads the newest records of topics, within one budget of bytes.
pub struct Sampler<'a> {
    open: Open<'a>,
    /// By address.
    connections: BTreeMap<String, Connection>,
    remaining_bytes: usize,
    remaining_partitions: usize,
}

/// Why the sample of a partition has ended.
#[derive(PartialEq, Eq)]
enum End {
    LogStart,
    Budget,
    Visitor,
}

impl<'a> Sampler<'a> {
    /// `open` connects to the leader of a partition.
    pub fn new(open: Open<'a>) -> Self {
        Self {
            open,
            connections: BTreeMap::new(),
            remaining_bytes: SAMPLE_BYTES,
            remaining_partitions: 0,
        }
    }

    /// Shares the budget among this many partitions.
    pub fn plan(&mut self, partition_count: usize) {
        self.remaining_partitions = partition_count;
    }

    /// Returns whether `visit` got every record of the topic.
    ///
    /// # Errors
    /// A leader cannot be reached, or refuses the read.
    pub fn read(
        &mut self,
        topic: &str,
        leaders: &BTreeMap<i32, HostPort>,
        visit: &mut Visit<'_>,
    ) -> Result<bool, Problem> {
        let mut is_complete = true;
        for (index, leader) in leaders {
            if self.remaining_bytes == 0 {
                return Ok(false);
            }
            let connection = match self.connections.entry(leader.to_string()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert((self.open)(leader)?),
            };
            let mut partition = Partition {
                connection,
                topic,
                index: *index,
                spent_bytes: 0,
            };
            let share = self.remaining_bytes.checked_div(self.remaining_partitions);
            let end = partition.read_backwards(share.unwrap_or(0).max(FETCH_BYTES.into()), visit);
            self.remaining_bytes = self.remaining_bytes.saturating_sub(partition.spent_bytes);
            self.remaining_partitions = self.remaining_partitions.saturating_sub(1);
            match end? {
                End::LogStart => {}
                End::Budget => is_complete = false,
                End::Visitor => return Ok(false),
            }
        }
        Ok(is_complete)
    }
}

struct Partition<'a> {
    connection: &'a mut Connection,
    topic: &'a str,
    index: i32,
    spent_bytes: usize,
}

impl Partition<'_> {
    fn read_backwards(&mut self, bytes_max: usize, visit: &mut Visit<'_>) -> Result<End, Problem> {
        let mut end = self.offset(LATEST)?;
        let log_start = if end > 0 { self.offset(EARLIEST)? } else { end };
        let mut step = FIRST_STEP_OFFSETS;
        while end > log_start {
            let start = end.saturating_sub(step).max(log_start);
            let mut offset = start;
            while offset < end {
                if self.spent_bytes >= bytes_max {
                    return Ok(End::Budget);
                }
                let mut wants_more = true;
                offset = self.fetch(offset, &mut |record| {
                    if record.offset >= end {
                        return false;
                    }
                    wants_more = visit(record);
                    wants_more
                })?;
                if !wants_more {
                    return Ok(End::Visitor);
                }
            }
            end = start;
            step = step.saturating_mul(2);
        }
        Ok(End::LogStart)
    }

    fn offset(&mut self, timestamp: i64) -> Result<i64, Problem> {
        self.spent_bytes += REQUEST_BYTES;
        let frame = self.connection.call(&ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: self.topic.into(),
                partitions: vec![ListOffsetsPartition {
                    partition_index: self.index,
                    current_leader_epoch: None,
                    timestamp,
                }],
            }],
            ..ListOffsetsRequest::default()
        })?;
        let response: ListOffsetsResponse<'_> = frame.decode()?;
        listed_offset(&response).map_err(problem_of)
    }

    /// Returns where the next fetch starts.
    fn fetch(&mut self, offset: i64, visit: &mut Visit<'_>) -> Result<i64, Problem> {
        let request = FetchRequest {
            replica_id: -1,
            max_bytes: FETCH_BYTES.into(),
            session_epoch: -1,
            topics: vec![FetchTopic {
                topic: self.topic.into(),
                partitions: vec![FetchPartition {
                    partition: self.index,
                    fetch_offset: offset,
                    partition_max_bytes: FETCH_BYTES.into(),
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let frame = self.connection.call_up_to(NAMED_TOPICS_VERSION, &request)?;
        let response: FetchResponse<'_> = frame.decode()?;
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let records = partitions.filter_map(|partition| partition.records.as_ref());
        let bytes: usize = records.map(|records| records.contiguous().len()).sum();
        self.spent_bytes += bytes.max(REQUEST_BYTES);
        visit_records(&response, offset, |_, record| visit(record)).map_err(problem_of)
    }
}

fn problem_of(code: ErrorCode) -> Problem {
    Problem {
        is_denied: code == ErrorCode::TopicAuthorizationFailed,
        ..Problem::new(code.name(), "check the topic on the remote cluster")
    }
}
