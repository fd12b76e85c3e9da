//! ListOffsets: offsets by timestamp, and the ends of partitions.
//!
//! What it is        the meaning of the special timestamps; the search itself is the log's.
//! Invariants        1. nothing at or above the high watermark is told. Without transactions the
//!                   last stable offset is the high watermark, so the isolation level changes
//!                   nothing.
//!                   2. what is not found has no offset and no error.
//! Source            Kafka 4.3 `ListOffsetsRequest`, `KafkaApis.handleListOffsetRequest`,
//!                   `UnifiedLog.fetchOffsetByTimestamp`; ListOffsets 1–10.

use std::collections::BTreeSet;
use std::rc::Rc;

use daemon_node::partition::{Isolation, Partition, SearchError};
use daemon_node::shard::Shard;
use daemon_node::shard::service::TimeSearch;
use kafka_lite::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use storage::ReadError;

use super::fan_out::{ByTopic, Question, ask_partitions, ask_replicas, find};
use super::fetch::READ_COMMITTED;
use super::{Reply, RequestContext};

/// With this replica id, a follower answers too, from what it knows to be committed.
const DEBUGGING_REPLICA_ID: i32 = -2;

/// What a timestamp asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    /// The first record with at least this timestamp, ms since 1970.
    At(i64),
    Latest,
    Earliest,
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The first offset on the leader's disk.
    EarliestLocal,
    /// The last offset in the bucket.
    LatestTiered,
}

/// What is asked of one partition.
#[derive(Clone, Copy, Debug)]
struct Search {
    wanted: Wanted,
    isolation: Isolation,
    current_leader_epoch: Option<i32>,
}

/// An offset, its timestamp and its leader epoch; `None` where there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Found {
    offset: Option<i64>,
    timestamp: Option<i64>,
    leader_epoch: Option<i32>,
}

/// Answers ListOffsets.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: ListOffsetsRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let repeated = repeated(&body);
    let isolation = match body.isolation_level == READ_COMMITTED {
        true => Isolation::ReadCommitted,
        false => Isolation::ReadUncommitted,
    };
    let topics = body.topics.iter().map(|topic| {
        let name: &str = &topic.name;
        let searches = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let search = match repeated.contains(&(name, index)) {
                true => Err(ErrorCode::InvalidRequest),
                false => search(shard, (request.version, isolation), name, partition),
            };
            (index, search)
        });
        (name.to_owned(), searches.collect())
    });
    let searches: ByTopic<_> = topics.collect();
    let timeout_ms = needs_disk(&searches).then_some(body.timeout_ms);
    let is_for_any_replica = body.replica_id == DEBUGGING_REPLICA_ID;
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        let found = match is_for_any_replica {
            true => ask_replicas(&shard, timeout_ms, searches, look).await,
            false => ask_partitions(&shard, timeout_ms, searches, look).await,
        };
        let topics = found
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopicResponse {
                name: name.into(),
                partitions: partitions.into_iter().map(response).collect(),
            });
        reply.send(&ListOffsetsResponse {
            topics: topics.collect(),
            ..ListOffsetsResponse::default()
        });
    });
}

/// The ends of partitions are known without it, and wait for no search of somebody else.
fn needs_disk(searches: &ByTopic<Question<Search>>) -> bool {
    let questions = searches.iter().flat_map(|(_, partitions)| partitions);
    let mut asked = questions.filter_map(|(_, question)| question.as_ref().ok());
    asked.any(|(_, search)| matches!(search.wanted, Wanted::At(_) | Wanted::MaxTimestamp))
}

/// Partitions that stand more than once in the request.
fn repeated<'a>(body: &'a ListOffsetsRequest<'_>) -> BTreeSet<(&'a str, i32)> {
    let mut seen = BTreeSet::new();
    let all = body.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| (topic.name.as_ref(), partition.partition_index))
    });
    all.filter(|key| !seen.insert(*key)).collect_by_insert()
}

fn search(
    shard: &Shard,
    (version, isolation): (i16, Isolation),
    topic: &str,
    partition: &ListOffsetsPartition,
) -> Question<Search> {
    let wanted = Wanted::new(version, partition.timestamp).ok_or(ErrorCode::UnsupportedVersion)?;
    let place = find(shard, topic, partition.partition_index)?;
    Ok((
        place,
        Search {
            wanted,
            isolation,
            current_leader_epoch: partition.current_leader_epoch,
        },
    ))
}

impl Wanted {
    /// The meaning of a timestamp in this version; `None` if it has none there.
    fn new(version: i16, timestamp: i64) -> Option<Self> {
        match timestamp {
            0.. => Some(Self::At(timestamp)),
            -1 => Some(Self::Latest),
            -2 => Some(Self::Earliest),
            -4 if version >= 8 => Some(Self::EarliestLocal),
            -3 if version >= 7 => Some(Self::MaxTimestamp),
            -5 if version >= 9 => Some(Self::LatestTiered),
            _ => None,
        }
    }
}

async fn look(partition: Rc<Partition>, search: Search) -> Result<Found, ErrorCode> {
    partition.check_leader_epoch(search.current_leader_epoch)?;
    let end_offset = partition.readable_end(search.isolation);
    let at = |offset| Found {
        offset: Some(offset),
        timestamp: None,
        leader_epoch: partition.epoch_at(offset),
    };
    let by_time = match search.wanted {
        Wanted::Latest => {
            let leader_epoch = Some(partition.leader_epoch());
            return Ok(Found {
                leader_epoch,
                ..at(end_offset)
            });
        }
        Wanted::Earliest => return Ok(at(partition.first_offset())),
        Wanted::EarliestLocal => return Ok(at(partition.first_local_offset())),
        Wanted::LatestTiered => {
            return Ok(partition.last_tiered_offset().map(at).unwrap_or_default());
        }
        Wanted::At(timestamp) => TimeSearch::At(timestamp),
        Wanted::MaxTimestamp => TimeSearch::Max,
    };
    let found = partition.search_time(by_time, end_offset).await;
    let found = found.map_err(|error| match error {
        SearchError::Bucket(error) if error.is_data_loss() => ErrorCode::KafkaStorageError,
        SearchError::Bucket(_) => ErrorCode::LeaderNotAvailable,
        SearchError::Log(_) if partition.awaits_repair() => ErrorCode::NotLeaderOrFollower,
        SearchError::Log(error) => error_code(&error),
    })?;
    Ok(
        found.map_or_else(Found::default, |(found, leader_epoch)| Found {
            offset: Some(found.offset),
            timestamp: Some(found.timestamp),
            leader_epoch,
        }),
    )
}

fn error_code(error: &ReadError) -> ErrorCode {
    match error {
        // The start moved between the question and the search: the client asks again.
        ReadError::OutOfRange { .. } => ErrorCode::LeaderNotAvailable,
        ReadError::Disk(_) => ErrorCode::KafkaStorageError,
        ReadError::Corrupt(_) => ErrorCode::CorruptMessage,
    }
}

fn response((index, found): (i32, Result<Found, ErrorCode>)) -> ListOffsetsPartitionResponse {
    let error_code = found.err().unwrap_or(ErrorCode::None);
    let found = found.unwrap_or_default();
    ListOffsetsPartitionResponse {
        partition_index: index,
        error_code,
        timestamp: found.timestamp,
        offset: found.offset,
        leader_epoch: found.leader_epoch,
    }
}

#[cfg(test)]
mod tests {
    use kafka_lite::api::list_offsets::{
        ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    };
    use kafka_lite::error_code::ErrorCode;

    use super::{Found, Wanted, repeated, response};

    #[test]
    fn special_timestamps_come_with_their_versions() {
        for (timestamp, since, wanted) in [
            (-1, 1, Wanted::Latest),
            (-2, 1, Wanted::Earliest),
            (-3, 7, Wanted::MaxTimestamp),
            (-4, 8, Wanted::EarliestLocal),
            (-5, 9, Wanted::LatestTiered),
        ] {
            for version in 1..=10 {
                let expected = (version >= since).then_some(wanted);
                assert_eq!(
                    Wanted::new(version, timestamp),
                    expected,
                    "{timestamp} v{version}"
                );
            }
        }
        for version in 1..=10 {
            assert_eq!(Wanted::new(version, 0), Some(Wanted::At(0)));
            assert_eq!(Wanted::new(version, -6), None);
            assert_eq!(Wanted::new(version, i64::MIN), None);
        }
    }

    #[test]
    fn what_is_not_found_is_no_error() {
        let answer = response((4, Ok(Found::default())));
        assert_eq!(
            (answer.offset, answer.timestamp, answer.leader_epoch),
            (None, None, None)
        );
        assert_eq!(
            (answer.error_code, answer.partition_index),
            (ErrorCode::None, 4)
        );
        let answer = response((4, Err(ErrorCode::FencedLeaderEpoch)));
        assert_eq!(
            (answer.error_code, answer.offset),
            (ErrorCode::FencedLeaderEpoch, None)
        );
    }

    #[test]
    fn partitions_that_stand_twice_are_found() {
        let partition = |partition_index| ListOffsetsPartition {
            partition_index,
            timestamp: -1,
            ..ListOffsetsPartition::default()
        };
        let topic = |name: &'static str, indexes: &[i32]| ListOffsetsTopic {
            name: name.into(),
            partitions: indexes.iter().copied().map(partition).collect(),
        };
        let body = ListOffsetsRequest {
            topics: vec![
                topic("a", &[0, 1, 1]),
                topic("b", &[0]),
                topic("a", &[2, 0]),
            ],
            ..ListOffsetsRequest::default()
        };
        assert_eq!(
            repeated(&body).into_iter().collect::<Vec<_>>(),
            [("a", 0), ("a", 1)]
        );
    }
}
