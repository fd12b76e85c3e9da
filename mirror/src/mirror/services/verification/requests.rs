//! The requests for the queries of a verification, each for as many partitions as possible.
//!
//! Invariant: the absence of records in a fetch of several partitions decides nothing, because a
//! broker returns an oversized batch only for the first. Such a query is sent again, alone.

use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;

use kafka_lite::api::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use kafka_lite::api::list_offsets::ListOffsetsResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use kafka_lite::primitive::Uuid;
use mirror_client::fetched::{WITHHELD, first_header, offset_of};
use mirror_client::{ConnectionId, SendFault, is_elsewhere};
use mirror_policy::limits::{
    FETCH_WAIT, TAIL_FETCH_BYTES, VERIFY_KEPT_BYTES_MAX, VERIFY_QUERIES_MAX,
};
use mirror_policy::time::Now;
use mirror_state::progress::Target;

use super::{Download, Entry};
use crate::mirror::Mirror;
use crate::mirror::place::{EARLIEST, LATEST};
use crate::purpose::{Answer, Purpose};
use crate::schedule::Gate;
use crate::verify::{Response, Subject};

/// A query that can be sent now.
struct Question {
    id: u64,
    connection: ConnectionId,
    target: Target,
    subject: Subject,
    is_awaited: bool,
    goes_alone: bool,
}

impl Question {
    /// The offset and the bytes of a fetch.
    fn range(&self) -> Option<(i64, i32)> {
        let Subject::Records(offset, bytes) = self.subject else {
            return None;
        };
        Some((offset, bytes.clamp(1, TAIL_FETCH_BYTES)))
    }
}

/// Takes the questions that can share a request with `first`.
fn gather(first: Question, others: &mut VecDeque<Question>) -> Vec<Question> {
    let bytes_of = |question: &Question| question.range().map_or(0, |(_, bytes)| bytes);
    let place_of = |target: &Target| (target.topic.clone(), target.partition);
    let kind = (first.connection, discriminant(&first.subject));
    let (mut bytes, is_alone) = (bytes_of(&first), first.goes_alone);
    let mut gathered = BTreeMap::from([(place_of(&first.target), first)]);
    for other in std::mem::take(others) {
        if !is_alone
            && !other.goes_alone
            && (other.connection, discriminant(&other.subject)) == kind
            && bytes + bytes_of(&other) <= TAIL_FETCH_BYTES
            && !gathered.contains_key(&place_of(&other.target))
        {
            bytes += bytes_of(&other);
            gathered.insert(place_of(&other.target), other);
        } else {
            others.push_back(other);
        }
    }
    gathered.into_values().collect()
}

fn partitions<'r, 'a>(
    fetched: &'r FetchResponse<'a>,
) -> impl Iterator<Item = (&'r FetchableTopicResponse<'a>, &'r PartitionData<'a>)> {
    let topics = fetched.responses.iter();
    topics.flat_map(|topic| (topic.partitions.iter()).map(move |partition| (topic, partition)))
}

/// The response as if only the partition at this index had been fetched.
pub(super) fn single_partition<'a>(fetched: &FetchResponse<'a>, index: usize) -> FetchResponse<'a> {
    let found = partitions(fetched).nth(index);
    FetchResponse {
        throttle_time_ms: fetched.throttle_time_ms,
        error_code: fetched.error_code,
        responses: vec![FetchableTopicResponse {
            partitions: Vec::from_iter(found.map(|(_, partition)| partition.clone())),
            ..FetchableTopicResponse::default()
        }],
        ..FetchResponse::default()
    }
}

fn record_bytes(partition: &PartitionData<'_>) -> u64 {
    let records = partition.records.as_ref();
    records.map_or(0, |records| records.byte_count() as u64)
}

impl Mirror {
    pub(in crate::mirror) fn pump_verification(&mut self, now: &Now) {
        if !self.services.queries.wants_link() || self.gate(now) != Gate::Open {
            return;
        }
        let mut questions = VecDeque::new();
        let mut entries = std::mem::take(&mut self.services.queries.entries);
        for (id, entry) in &mut entries {
            let is_open = !entry.is_sent && entry.response.is_none();
            if is_open && self.link.metadata.is_current(&entry.topic) {
                match self.route(now, *id, entry) {
                    Ok(question) if entry.is_awaited => questions.push_front(question),
                    Ok(question) => questions.push_back(question),
                    Err(response) => entry.response = response,
                }
            }
        }
        self.services.queries.entries = entries;
        while let Some(first) = questions.pop_front() {
            if !first.is_awaited && !self.may_ask_ahead() {
                return;
            }
            self.send_questions(now, &gather(first, &mut questions));
        }
    }

    /// Whether there is memory for the responses to further announced queries.
    fn may_ask_ahead(&self) -> bool {
        let requests = self.link.unanswered();
        let requests = requests.filter(|(_, purpose)| matches!(purpose, Purpose::Verify(_)));
        let entries = self.services.queries.entries.values();
        let kept = entries.filter_map(|entry| Some(entry.download.as_ref()?.bytes));
        requests.count() < VERIFY_QUERIES_MAX && kept.sum::<u64>() < VERIFY_KEPT_BYTES_MAX
    }

    /// Errors: the result if it needs no request, or `None` if it has to wait.
    fn route(&mut self, now: &Now, id: u64, entry: &Entry) -> Result<Question, Option<Response>> {
        let (metadata, topic, partition) =
            (&self.link.metadata, &entry.topic, entry.query.partition);
        let count = match metadata.fault(topic) {
            _ if metadata.is_missing(topic) => 0,
            Some(fault) if fault.missing_right.is_some() => {
                return Err(Some(Response::Refused(fault.to_string())));
            }
            Some(fault) => return Err(Some(Response::Unavailable(fault.to_string()))),
            None => metadata.topic(topic).ok_or(None)?.leaders.len(),
        };
        if entry.query.subject == Subject::Topic {
            let count = i32::try_from(count).unwrap_or(i32::MAX);
            return Err(Some(Response::Topic(
                metadata.cluster_id().to_owned(),
                count,
            )));
        }
        let Some((target, leader)) = self
            .find_target(topic, partition)
            .zip(metadata.leader(topic, partition))
        else {
            let reason = format!("partition {partition} of {topic} has no leader at the centre");
            return Err(Some(Response::Unavailable(reason)));
        };
        let Some(connection) = self.link.connection_to(now, &leader) else {
            let fault = self.link.fault_of(&leader);
            return Err(fault.map(|fault| Response::Unavailable(fault.to_owned())));
        };
        if entry.query.subject == Subject::Policy {
            let settings = self.current_settings(now, (connection, topic), entry.created_at);
            let may_compact = settings.map(|settings| settings.cleanup.may_compact());
            return Err(may_compact.map(Response::MayCompact));
        }
        Ok(Question {
            id,
            connection,
            target,
            subject: entry.query.subject,
            is_awaited: entry.is_awaited,
            goes_alone: entry.goes_alone,
        })
    }

    /// They have the same connection and kind of subject.
    fn send_questions(&mut self, now: &Now, questions: &[Question]) {
        let Some(first) = questions.first() else {
            return;
        };
        let purpose = Purpose::Verify(questions.iter().map(|question| question.id).collect());
        let sent = if first.range().is_some() {
            let targets = Vec::from_iter(questions.iter().filter_map(|question| {
                let (offset, bytes) = question.range()?;
                Some((&question.target, offset, bytes))
            }));
            self.ask_fetches(now, first.connection, &targets, FETCH_WAIT, purpose)
        } else {
            let targets = Vec::from_iter(questions.iter().map(|question| &question.target));
            let timestamp = match first.subject == Subject::Start {
                true => EARLIEST,
                false => LATEST,
            };
            self.ask_offsets(now, first.connection, &targets, timestamp, purpose)
        };
        for question in questions {
            if let Some(entry) = self.services.queries.entries.get_mut(&question.id) {
                entry.is_sent = sent.is_ok();
                entry.response = (sent == Err(SendFault::Unsupported))
                    .then(|| Response::Refused("the centre does not support reading".to_owned()));
            }
        }
    }

    /// Errors: the response is not Kafka's.
    pub(in crate::mirror) fn handle_verify_response(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        ids: &[u64],
        answer: &Answer,
    ) -> Result<(), String> {
        self.traffic.spend(now, answer.frame.len() as u64);
        // This stands if the response cannot be decoded.
        self.services.queries.handle_lost(ids);
        let Some(entry) = ids
            .iter()
            .find_map(|id| self.services.queries.entries.get(id))
        else {
            return Ok(());
        };
        if matches!(entry.query.subject, Subject::Records(..)) {
            let fetched: FetchResponse<'_> = answer.read()?;
            self.handle_throttle(now, connection, fetched.throttle_time_ms);
            for id in ids {
                self.handle_fetched_partition(*id, ids.len(), answer, &fetched);
            }
            return Ok(());
        }
        let listed: ListOffsetsResponse<'_> = answer.read()?;
        for id in ids {
            let Some(entry) = self.services.queries.entries.get(id) else {
                continue;
            };
            let topics = listed.topics.iter();
            let found = topics
                .filter(|topic| *topic.name == *entry.topic)
                .flat_map(|topic| &topic.partitions)
                .find(|partition| partition.partition_index == entry.query.partition);
            self.complete_query(*id, offset_of(found).map(Response::Offset));
        }
        Ok(())
    }

    /// Keeps the response to a fetch for `count` queries, if it has records for this one.
    fn handle_fetched_partition(
        &mut self,
        id: u64,
        count: usize,
        answer: &Answer,
        fetched: &FetchResponse<'_>,
    ) {
        let Some(entry) = self.services.queries.entries.get_mut(&id) else {
            return;
        };
        let Subject::Records(offset, _) = entry.query.subject else {
            return;
        };
        let info = self.link.metadata.topic(&entry.topic);
        let topic_id = info
            .map(|info| info.topic_id)
            .filter(|id| *id != Uuid::ZERO);
        let index = partitions(fetched).position(|(topic, partition)| {
            let is_of_topic = *topic.topic == *entry.topic || Some(topic.topic_id) == topic_id;
            count == 1 || (is_of_topic && partition.partition_index == entry.query.partition)
        });
        let index = index.unwrap_or(usize::MAX);
        let own = single_partition(fetched, index);
        if count > 1 && first_header(&own).is_none() {
            (entry.response, entry.is_sent, entry.goes_alone) = (None, false, true);
            return;
        }
        let result = match FetchOutcome::of_single(&own, offset) {
            FetchOutcome::Withheld if fetched.throttle_time_ms > 0 => Ok(Response::Pending),
            FetchOutcome::Withheld => Ok(Response::Unavailable(WITHHELD.to_owned())),
            FetchOutcome::End => Err(ErrorCode::OffsetNotAvailable),
            FetchOutcome::Refused(code) => Err(code),
            FetchOutcome::Records(records) => {
                let all = partitions(fetched).map(|(_, partition)| record_bytes(partition));
                let overhead_bytes = (answer.frame.len() as u64).saturating_sub(all.sum());
                entry.download = Some(Download {
                    site: self.options.site.clone(),
                    answer: Answer {
                        purpose: Purpose::Verify(Vec::new()),
                        version: answer.version,
                        frame: answer.frame.clone(),
                    },
                    index,
                    offset,
                    bytes: records.len() as u64 + overhead_bytes.div_ceil(count as u64),
                });
                Ok(Response::Pending)
            }
        };
        self.complete_query(id, result);
    }

    fn complete_query(&mut self, id: u64, result: Result<Response, ErrorCode>) {
        let Some(entry) = self.services.queries.entries.get_mut(&id) else {
            return;
        };
        let topic = &entry.topic;
        let response = result.unwrap_or_else(|code| {
            let reason = format!(
                "failed to read topic {topic} at the centre: {}",
                code.name()
            );
            if code == ErrorCode::OffsetOutOfRange {
                Response::OutOfRange
            } else if is_elsewhere(code) {
                self.link.metadata.mark_stale(topic);
                Response::Unavailable(reason)
            } else {
                Response::Refused(reason)
            }
        });
        entry.response = Some(response);
    }
}
