//! DescribeTopicPartitions: topics in pages.
//!
//! Source            KIP-966; Kafka 4.3 `DescribeTopicPartitionsRequestHandler`,
//!                   `KRaftMetadataCache.describeTopicResponse`.
//! Reading order     [`handle`], [`page`].

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use daemon_node::route::Leadership;
use daemon_node::shard::Shard;
use kafka_lite::api::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_lite::catalog::{CatalogSnapshot, Topic, check_topic_name};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;

use super::cluster_view::{PartitionView, TOPIC_OPERATIONS, leaders, live_nodes, with_leaving};
use super::measured::{self, Built};
use super::{Reply, RequestContext};
use crate::limits::DESCRIBED_PARTITIONS_MAX;

/// A topic of the answer: its name, and what it is if it exists.
struct Entry {
    name: String,
    topic: Option<Arc<Topic>>,
}

/// Which partitions of which entries make the page, and where the next one starts.
#[derive(Debug, PartialEq, Eq)]
struct Page {
    /// Number of the entry and its partitions; empty for a topic that does not exist.
    parts: Vec<(usize, Range<usize>)>,
    /// Number of the entry and of its partition; `None` if this is the last page.
    next: Option<(usize, usize)>,
}

/// Answers DescribeTopicPartitions.
pub(super) fn handle(shard: &Rc<Shard>, request: &RequestContext, reply: Reply) {
    measured::answer(shard, request, reply, build);
}

async fn build(shard: &Rc<Shard>, request: &RequestContext) -> Built {
    let body: DescribeTopicPartitionsRequest<'_> = request.decode(shard)?;
    let cursor = body.cursor.as_ref();
    let first = cursor.map_or(Ok(0), |cursor| usize::try_from(cursor.partition_index));
    let Ok(first) = first else {
        return Ok(request.encode(&refusal(&body)));
    };
    let entries = entries(&shard.catalog(), &body);
    let starts_there = entries
        .first()
        .zip(cursor)
        .is_some_and(|(entry, cursor)| entry.name == cursor.topic_name);
    let limit = usize::try_from(body.response_partition_limit).unwrap_or(0);
    let counts: Vec<usize> = entries
        .iter()
        .map(|entry| {
            entry
                .topic
                .as_ref()
                .map_or(0, |topic| topic.partitions.len())
        })
        .collect();
    let first = if starts_there { first } else { 0 };
    let page = page(&counts, first, limit.clamp(1, DESCRIBED_PARTITIONS_MAX));
    Ok(request.encode(&response(shard, &entries, &page).await))
}

/// The answer to a cursor with a partition number below 0.
fn refusal<'a>(
    body: &'a DescribeTopicPartitionsRequest<'a>,
) -> DescribeTopicPartitionsResponse<'a> {
    let topics = body
        .topics
        .iter()
        .map(|topic| DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::InvalidRequest,
            name: Some(topic.name.clone()),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
    DescribeTopicPartitionsResponse {
        topics: topics.collect(),
        ..DescribeTopicPartitionsResponse::default()
    }
}

/// The topics of all pages from the cursor on, by name; no names in the request are all topics.
fn entries(catalog: &CatalogSnapshot, body: &DescribeTopicPartitionsRequest<'_>) -> Vec<Entry> {
    let from = body
        .cursor
        .as_ref()
        .map_or("", |cursor| cursor.topic_name.as_ref());
    let names: BTreeSet<&str> = if body.topics.is_empty() {
        catalog
            .topics()
            .map(|topic| topic.name.as_ref())
            .collect_by_insert()
    } else {
        body.topics
            .iter()
            .map(|topic| topic.name.as_ref())
            .collect_by_insert()
    };
    let from_cursor = names.into_iter().filter(|name| *name >= from);
    from_cursor
        .map(|name| Entry {
            name: name.to_owned(),
            topic: catalog.topic(name).cloned(),
        })
        .collect()
}

/// Cuts a page of at most `limit` partitions, from partition `first` of the first topic on.
fn page(counts: &[usize], first: usize, limit: usize) -> Page {
    let mut parts = Vec::new();
    let mut left = limit;
    for (number, count) in counts.iter().enumerate() {
        if left == 0 {
            return Page {
                parts,
                next: Some((number, 0)),
            };
        }
        let start = if number == 0 { first.min(*count) } else { 0 };
        let end = count.saturating_sub(start).min(left) + start;
        parts.push((number, start..end));
        if end < *count {
            return Page {
                parts,
                next: Some((number, end)),
            };
        }
        left -= end - start;
    }
    Page { parts, next: None }
}

async fn response<'a>(
    shard: &Rc<Shard>,
    entries: &'a [Entry],
    page: &Page,
) -> DescribeTopicPartitionsResponse<'a> {
    let on_page: Vec<(&Entry, Range<usize>)> = page
        .parts
        .iter()
        .filter_map(|(number, range)| Some((entries.get(*number)?, range.clone())))
        .collect();
    let topics: Vec<Arc<Topic>> = on_page
        .iter()
        .filter_map(|(entry, _)| entry.topic.clone())
        .collect();
    let mut leaders = leaders(shard, &topics).await.into_iter();
    let live = live_nodes(shard);
    let witnesses: Vec<i32> = shard.catalog().witnesses().collect();
    let topics = on_page
        .into_iter()
        .map(|(entry, range)| match &entry.topic {
            None => missing(&entry.name),
            Some(topic) => {
                let leaders = leaders.next().unwrap_or_default();
                DescribeTopicPartitionsResponseTopic {
                    name: Some(entry.name.as_str().into()),
                    topic_id: Uuid(topic.topic_id),
                    is_internal: topic.is_internal(),
                    partitions: partitions(&live, &witnesses, topic, leaders, range),
                    topic_authorized_operations: TOPIC_OPERATIONS,
                    ..DescribeTopicPartitionsResponseTopic::default()
                }
            }
        });
    let next_cursor = page.next.and_then(|(number, partition)| {
        Some(Cursor {
            topic_name: entries.get(number)?.name.as_str().into(),
            partition_index: i32::try_from(partition).ok()?,
        })
    });
    DescribeTopicPartitionsResponse {
        topics: topics.collect(),
        next_cursor,
        ..DescribeTopicPartitionsResponse::default()
    }
}

fn missing(name: &str) -> DescribeTopicPartitionsResponseTopic<'_> {
    let is_valid = check_topic_name(name).is_ok();
    DescribeTopicPartitionsResponseTopic {
        error_code: if is_valid {
            ErrorCode::UnknownTopicOrPartition
        } else {
            ErrorCode::InvalidTopicException
        },
        name: Some(name.into()),
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

fn partitions(
    live: &[i32],
    witnesses: &[i32],
    topic: &Topic,
    leaders: Vec<Leadership>,
    range: Range<usize>,
) -> Vec<DescribeTopicPartitionsResponsePartition> {
    let all = (0..).zip(topic.partitions.iter().zip(leaders));
    let on_page = all.skip(range.start).take(range.len());
    on_page
        .map(|(index, (assignment, leader))| {
            let assignment = with_leaving(topic, index, assignment);
            let view = PartitionView::new(&assignment, leader, live).without(witnesses);
            DescribeTopicPartitionsResponsePartition {
                error_code: view.error_code,
                partition_index: index,
                leader_id: view.leader_id,
                leader_epoch: Some(view.leader_epoch),
                replica_nodes: view.replicas,
                isr_nodes: view.in_sync,
                eligible_leader_replicas: Some(Vec::new()),
                last_known_elr: Some(Vec::new()),
                offline_replicas: view.offline,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{Page, page};

    #[test]
    fn pages_follow_each_other_without_gap_or_overlap() {
        let counts = [5, 0, 1, 4];
        for limit in 1..12 {
            let (mut seen, mut from, mut first) = (Vec::new(), 0, 0);
            loop {
                let page = page(&counts[from..], first, limit);
                let on_page: usize = page.parts.iter().map(|(_, range)| range.len()).sum();
                assert!(on_page <= limit);
                for (number, range) in page.parts {
                    seen.extend(range.map(|partition| (from + number, partition)));
                }
                match page.next {
                    None => break,
                    Some((number, partition)) => (from, first) = (from + number, partition),
                }
            }
            let all: Vec<_> = (0..4)
                .flat_map(|topic| (0..counts[topic]).map(move |one| (topic, one)))
                .collect();
            assert_eq!(seen, all, "limit {limit}");
        }
    }

    #[test]
    fn the_next_page_starts_at_the_next_topic_when_one_ends_with_the_page() {
        let parts = vec![(0, 0..2)];
        assert_eq!(
            page(&[2, 3], 0, 2),
            Page {
                parts,
                next: Some((1, 0))
            }
        );
        let parts = vec![(0, 1..2), (1, 0..1)];
        assert_eq!(
            page(&[2, 3], 1, 2),
            Page {
                parts,
                next: Some((1, 1))
            }
        );
    }

    #[test]
    fn a_cursor_behind_the_last_partition_goes_on_with_the_next_topic() {
        let parts = vec![(0, 2..2), (1, 0..3)];
        assert_eq!(page(&[2, 3], 9, 10), Page { parts, next: None });
    }
}
