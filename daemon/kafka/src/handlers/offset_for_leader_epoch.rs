//! OffsetForLeaderEpoch: where a leader epoch ended, for readers that check for truncation.
//!
//! Source            KIP-320; Kafka 4.3 `LeaderEpochFileCache.endOffsetFor`.

use std::rc::Rc;

use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use kafka_lite::api::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};
use kafka_lite::error_code::ErrorCode;

use super::fan_out::{ByTopic, ask_partitions, find};
use super::{Reply, RequestContext};

/// What is asked of one partition.
#[derive(Clone, Copy, Debug)]
struct Question {
    current_leader_epoch: Option<i32>,
    leader_epoch: i32,
}

/// An epoch and its exclusive end; `None` is unknown.
type End = Option<(i32, i64)>;

/// Answers OffsetForLeaderEpoch.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    let body: OffsetForLeaderEpochRequest<'_> = match request.decode(shard) {
        Ok(body) => body,
        Err(error) => return reply.close_undecodable(&error),
    };
    let topics = body.topics.iter().map(|topic| {
        let questions = topic.partitions.iter().map(|partition| {
            let question = Question {
                current_leader_epoch: partition.current_leader_epoch,
                leader_epoch: partition.leader_epoch,
            };
            let place = find(shard, &topic.topic, partition.partition);
            (partition.partition, place.map(|place| (place, question)))
        });
        (topic.topic.clone().into_owned(), questions.collect())
    });
    let questions: ByTopic<_> = topics.collect();
    let shard = Rc::clone(shard);
    request.connection.spawn(async move {
        // An earlier fetch may still return new records. librdkafka takes an end offset below
        // those for a truncation of the log.
        reply.turn().await;
        let found = ask_partitions(&shard, None, questions, look).await;
        let topics = found
            .into_iter()
            .map(|(name, partitions)| OffsetForLeaderTopicResult {
                topic: name.into(),
                partitions: partitions.into_iter().map(response).collect(),
            });
        reply.send(&OffsetForLeaderEpochResponse {
            topics: topics.collect(),
            ..OffsetForLeaderEpochResponse::default()
        });
    });
}

async fn look(partition: Rc<Partition>, question: Question) -> Result<End, ErrorCode> {
    partition.check_leader_epoch(question.current_leader_epoch)?;
    let known = partition.last_term();
    let end = |term| partition.end_offset_of_term(term);
    Ok(end_of_epoch(
        question.leader_epoch,
        known,
        end,
        partition.end_of_epoch(question.leader_epoch.unsigned_abs()),
    ))
}

/// The end of an epoch: unknown when it is newer than all, the start of the log when it is older
/// than all. `newest` is the newest epoch of the log.
fn end_of_epoch(
    epoch: i32,
    newest: Option<u32>,
    end_of: impl FnOnce(u32) -> Option<(u32, i64)>,
    log_start_offset: i64,
) -> End {
    let term = u32::try_from(epoch).ok()?;
    if newest.is_none_or(|newest| term > newest) {
        return None;
    }
    match end_of(term) {
        Some((found, end_offset)) => Some((i32::try_from(found).ok()?, end_offset)),
        None => Some((epoch, log_start_offset)),
    }
}

fn response((partition, end): (i32, Result<End, ErrorCode>)) -> EpochEndOffset {
    let error_code = end.err().unwrap_or(ErrorCode::None);
    let end = end.unwrap_or_default();
    EpochEndOffset {
        error_code,
        partition,
        leader_epoch: end.map(|(epoch, _)| epoch),
        end_offset: end.map(|(_, end_offset)| end_offset),
    }
}

#[cfg(test)]
mod tests {
    use super::end_of_epoch;

    /// Epochs 2 (ends at 10) and 5 (ends at 30) of a log that starts at 4.
    fn end(epoch: i32) -> Option<(i32, i64)> {
        let end_of = |term| match term {
            0 | 1 => None,
            2..=4 => Some((2, 10)),
            _ => Some((5, 30)),
        };
        end_of_epoch(epoch, Some(5), end_of, 4)
    }

    #[test]
    fn the_largest_known_epoch_up_to_the_asked_one_answers() {
        assert_eq!(end(5), Some((5, 30)));
        assert_eq!(end(2), Some((2, 10)));
        assert_eq!(end(4), Some((2, 10)));
    }

    #[test]
    fn newer_than_all_is_unknown_and_older_than_all_ends_at_the_start() {
        assert_eq!(end(6), None);
        assert_eq!(end(-1), None);
        assert_eq!(end(1), Some((1, 4)));
        assert_eq!(end_of_epoch(0, None, |_| None, 0), None);
    }
}
