//! Fetch sessions (KIP-227): a request and its response name only the partitions that have changed,
//! so a poll or a command costs the same for any number of partitions.
//!
//! A broker has few sessions, and may refuse or evict one. Then the next request is a full one.

use std::borrow::Cow;
use std::collections::BTreeMap;

use kafka_lite::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic, PartitionData,
};
use kafka_lite::fetch_session::SessionRequest;
use kafka_lite::primitive::Uuid;

/// What a fetch asks of one partition.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) topic: String,
    pub(super) topic_id: Uuid,
    pub(super) partition: FetchPartition,
}

/// What the broker knows of a partition.
#[derive(Debug)]
struct Cached {
    topic_id: Uuid,
    request: FetchPartition,
    /// The high watermark and the last stable offset that it has returned last.
    ends: Option<(i64, i64)>,
}

/// The session of one connection.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// Those of the last request, by topic and partition.
    partitions: BTreeMap<(String, i32), Cached>,
    /// 0 without a session.
    id: i32,
    /// Of the last request: -1 without a session, 0 to open one.
    epoch: i32,
}

impl Session {
    /// The partitions and the session fields of the next request. Without `is_wanted` it is a full
    /// one, which the broker serves in the given order.
    pub(super) fn next_request(
        &mut self,
        partitions: Vec<Wanted>,
        is_wanted: bool,
    ) -> FetchRequest<'static> {
        self.epoch = self.next_epoch(&partitions, is_wanted);
        let mut previous = std::mem::take(&mut self.partitions);
        if !self.is_incremental() {
            previous.clear();
        }
        let mut request = FetchRequest {
            // Only the response confirms the id again.
            session_id: std::mem::take(&mut self.id),
            session_epoch: self.epoch,
            ..FetchRequest::default()
        };
        for wanted in partitions {
            let key = wanted.key();
            let known = previous.remove(&key);
            let cached = Cached {
                topic_id: wanted.topic_id,
                request: wanted.partition.clone(),
                ends: known.as_ref().and_then(|known| known.ends),
            };
            self.partitions.insert(key, cached);
            if known.is_none_or(|known| known.request != wanted.partition) {
                add_partition(&mut request.topics, wanted);
            }
        }
        for ((topic, partition), cached) in previous {
            request.forgotten_topics_data.push(ForgottenTopic {
                topic: topic.into(),
                topic_id: cached.topic_id,
                partitions: vec![partition],
            });
        }
        request
    }

    fn next_epoch(&self, partitions: &[Wanted], is_wanted: bool) -> i32 {
        // A link that keeps losing its connections would leave a session behind with each.
        let is_first_fetch = self.partitions.is_empty();
        let is_recreated = |wanted: &Wanted| {
            let cached = self.partitions.get(&wanted.key());
            cached.is_some_and(|cached| cached.topic_id != wanted.topic_id)
        };
        if !is_wanted || is_first_fetch {
            SessionRequest::FINAL_EPOCH
        } else if self.id == 0 || partitions.iter().any(is_recreated) {
            SessionRequest::INITIAL_EPOCH
        } else {
            self.epoch.checked_add(1).unwrap_or(1)
        }
    }

    /// Whether the response to the last request omits the partitions without news.
    pub(super) const fn is_incremental(&self) -> bool {
        self.epoch > SessionRequest::INITIAL_EPOCH
    }

    /// After an error, such as an evicted session, the next request is a full one.
    pub(super) fn handle_response(&mut self, response: &FetchResponse<'_>) {
        if self.epoch != SessionRequest::FINAL_EPOCH && response.error_code.is_none() {
            self.id = response.session_id;
        }
    }

    /// What a full response would have said about a partition, of which this one says `returned`.
    pub(super) fn complete<'r, 'a>(
        &mut self,
        (topic, partition): (&str, i32),
        returned: Option<&'r PartitionData<'a>>,
    ) -> Option<Cow<'r, PartitionData<'a>>> {
        let cached = self.partitions.get_mut(&(topic.to_owned(), partition))?;
        if let Some(data) = returned {
            let ends = (data.high_watermark, data.last_stable_offset);
            cached.ends = data.error_code.is_none().then_some(ends);
            return Some(Cow::Borrowed(data));
        }
        let (high_watermark, last_stable_offset) = cached.ends?;
        Some(Cow::Owned(PartitionData {
            partition_index: partition,
            high_watermark,
            last_stable_offset,
            ..PartitionData::default()
        }))
    }
}

impl Wanted {
    fn key(&self) -> (String, i32) {
        (self.topic.clone(), self.partition.partition)
    }
}

fn add_partition(topics: &mut Vec<FetchTopic<'static>>, wanted: Wanted) {
    match topics.last_mut() {
        Some(last) if last.topic == wanted.topic => last.partitions.push(wanted.partition),
        Some(_) | None => topics.push(FetchTopic {
            topic: wanted.topic.into(),
            topic_id: wanted.topic_id,
            partitions: vec![wanted.partition],
        }),
    }
}
