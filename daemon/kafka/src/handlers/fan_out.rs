//! Questions to partitions, on whatever shard of this node they live.
//!
//! What it is        one message per shard and request; the answers stand by topic and in the order
//!                   of the questions.
//! Invariants        1. every question has exactly one answer.
//!                   2. a leader's answer waits until a majority has confirmed it: clients move
//!                      their position by what it says.
//! Source            the APIs that name partitions: ListOffsets, OffsetForLeaderEpoch,
//!                   DeleteRecords, DescribeProducers.

use std::collections::BTreeMap;
use std::rc::Rc;

use backpressure::memory_budget::MemoryBudget;
use daemon_node::append::Location;
use daemon_node::partition::Partition;
use daemon_node::shard::Shard;
use daemon_node_base::ShardId;
use daemon_runtime::task;
use kafka_lite::catalog::Topic;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::topic_config::is_tiered;

use super::deadline::within;
use crate::limits::PARTITION_QUESTIONS_AT_ONCE;

/// What stands in a request or an answer for each partition, by topic.
pub(super) type ByTopic<T> = Vec<(String, Vec<(i32, T)>)>;

/// What is asked of a partition, or why it cannot be asked.
pub(super) type Question<K> = Result<(Location, K), ErrorCode>;

/// Finds the partition of that topic and number.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER when another node has it.
pub(super) fn find(shard: &Shard, topic: &str, index: i32) -> Result<Location, ErrorCode> {
    let catalog = shard.catalog();
    let topic = catalog
        .topic(topic)
        .ok_or(ErrorCode::UnknownTopicOrPartition)?;
    locate(shard, topic, index)
}

/// Finds this node's replica of a partition, whether or not it leads.
///
/// # Errors
/// As [`find`].
pub(super) fn locate(shard: &Shard, topic: &Topic, index: i32) -> Result<Location, ErrorCode> {
    Location::find(shard, topic, index).ok_or_else(|| match topic.partition(index) {
        Some(_) => ErrorCode::NotLeaderOrFollower,
        None => ErrorCode::UnknownTopicOrPartition,
    })
}

/// As [`ask_replicas`], for what only a partition's leader may answer.
pub(super) async fn ask_partitions<K, T, L>(
    shard: &Rc<Shard>,
    timeout_ms: Option<i32>,
    questions: ByTopic<Question<K>>,
    look: L,
) -> ByTopic<Result<T, ErrorCode>>
where
    K: Send + 'static,
    T: Send + 'static,
    L: AsyncFn(Rc<Partition>, K) -> Result<T, ErrorCode> + Copy + Send + 'static,
{
    let as_leader = async move |partition: Rc<Partition>, what: K| {
        partition.confirm_leadership().await?;
        look(partition, what).await
    };
    ask_replicas(shard, timeout_ms, questions, as_leader).await
}

/// Asks each replica on its shard; a question that is an error already is its own answer.
/// Questions that need the disk come with `timeout_ms` of the client: they take turns with others
/// of their kind, and all answers are REQUEST_TIMED_OUT when they are not there in time.
pub(super) async fn ask_replicas<K, T, L>(
    shard: &Rc<Shard>,
    timeout_ms: Option<i32>,
    questions: ByTopic<Question<K>>,
    look: L,
) -> ByTopic<Result<T, ErrorCode>>
where
    K: Send + 'static,
    T: Send + 'static,
    L: AsyncFn(Rc<Partition>, K) -> Result<T, ErrorCode> + Copy + Send + 'static,
{
    let mut asked = Vec::new();
    let mut topics: Vec<(String, Vec<i32>)> = Vec::with_capacity(questions.len());
    for (name, partitions) in questions {
        let (indexes, questions): (_, Vec<_>) = partitions.into_iter().unzip();
        topics.push((name, indexes));
        asked.extend(questions);
    }
    let here = Rc::clone(shard);
    let answers = async move { ask_in_order(&here, asked, look).await };
    let answers = match timeout_ms {
        Some(timeout_ms) => {
            within(timeout_ms, async {
                Ok(in_turn(turns_for(shard, &topics), answers).await)
            })
            .await
        }
        None => Ok(answers.await),
    };
    let missing = answers.as_ref().err().copied();
    let missing = missing.unwrap_or(ErrorCode::NotLeaderOrFollower);
    let mut answers = answers.unwrap_or_default().into_iter();
    let mut next = |index| (index, answers.next().unwrap_or(Err(missing)));
    let topics = topics.into_iter();
    topics
        .map(|(name, indexes)| (name, indexes.into_iter().map(&mut next).collect()))
        .collect()
}

/// Questions that may wait for the bucket take no turn from the others.
fn turns_for<'a>(shard: &'a Shard, topics: &[(String, Vec<i32>)]) -> &'a Rc<MemoryBudget> {
    let catalog = shard.catalog();
    let mut known = topics.iter().filter_map(|(name, _)| catalog.topic(name));
    match known.any(|topic| is_tiered(&topic.configs)) {
        true => &shard.budgets().requests_at_bucket,
        false => &shard.budgets().requests_at_disk,
    }
}

/// Work that cannot be called back keeps its turn until it ends, whether or not anybody waits.
async fn in_turn<T: 'static>(
    turns: &Rc<MemoryBudget>,
    work: impl Future<Output = T> + 'static,
) -> T {
    let turn = turns.reserve(1).await;
    let finished = task::spawn_joinable(async move {
        let _turn = turn;
        work.await
    });
    finished.await
}

async fn ask_in_order<K, T, L>(
    shard: &Rc<Shard>,
    questions: Vec<Question<K>>,
    look: L,
) -> Vec<Result<T, ErrorCode>>
where
    K: Send + 'static,
    T: Send + 'static,
    L: AsyncFn(Rc<Partition>, K) -> Result<T, ErrorCode> + Copy + Send + 'static,
{
    let mut answers: Vec<Result<T, ErrorCode>> = Vec::with_capacity(questions.len());
    let mut by_shard: BTreeMap<ShardId, Vec<(usize, Location, K)>> = BTreeMap::new();
    for (number, question) in questions.into_iter().enumerate() {
        answers.push(Err(question
            .as_ref()
            .err()
            .copied()
            .unwrap_or(ErrorCode::NotLeaderOrFollower)));
        if let Ok((place, what)) = question {
            by_shard
                .entry(place.shard)
                .or_default()
                .push((number, place, what));
        }
    }
    let calls: Vec<_> = by_shard
        .into_iter()
        .map(|(owner, questions)| {
            shard.call_with(owner, move |there, answer| {
                let there = Rc::clone(there);
                task::spawn(async move {
                    let found = ask_here(&there, questions, look).await;
                    answer.send(&there, found);
                });
            })
        })
        .collect();
    for call in calls {
        for (number, found) in call.await {
            if let Some(answer) = answers.get_mut(number) {
                *answer = found;
            }
        }
    }
    answers
}

/// Asks partitions of this shard, a bounded number at a time.
async fn ask_here<K, T, L>(
    shard: &Rc<Shard>,
    questions: Vec<(usize, Location, K)>,
    look: L,
) -> Vec<(usize, Result<T, ErrorCode>)>
where
    K: 'static,
    T: 'static,
    L: AsyncFn(Rc<Partition>, K) -> Result<T, ErrorCode> + Copy + 'static,
{
    let mut answers = Vec::with_capacity(questions.len());
    let mut questions = questions.into_iter().peekable();
    while questions.peek().is_some() {
        if !answers.is_empty() {
            shard.yield_if_due().await;
        }
        let asked: Vec<_> = questions
            .by_ref()
            .take(PARTITION_QUESTIONS_AT_ONCE)
            .map(|(number, place, what)| {
                let partition = replica_at(shard, place);
                let answer = async move { look(partition?, what).await };
                (number, task::spawn_joinable(answer))
            })
            .collect();
        for (number, answer) in asked {
            answers.push((number, answer.await));
        }
    }
    answers
}

/// This shard's replica of the partition.
fn replica_at(shard: &Shard, place: Location) -> Result<Rc<Partition>, ErrorCode> {
    let partition = shard.state().partitions().get(place.topic_id, place.index);
    let partition = partition.ok_or(ErrorCode::NotLeaderOrFollower)?;
    if partition.is_deleted() {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    Ok(partition)
}
