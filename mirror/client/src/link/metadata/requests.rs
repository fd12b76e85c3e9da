//! The requests for metadata and for missing topics, and their responses.
//!
//! Invariants        1. one request is under way at a time. 2. it names only the topics that are
//!                   due, except in the periodic refresh of a selection.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::api::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use kafka_lite::api::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseTopic,
};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::order::CollectByInsert;
use kafka_lite::primitive::Uuid;
use kafka_lite::random::Random;
use mirror_policy::brokers::Address;
use mirror_policy::fault::{Fault, Right};
use mirror_policy::limits::{EXCHANGE_BYTES, URGENT_PAUSE_MAX};
use mirror_policy::time::Now;
use mirror_policy::topic_names::near_miss;

use super::topic::Outcome;
use super::{Metadata, Respondent};
use crate::ConnectionId;
use crate::link::brokers::Need;

/// Time that the centre gets to create topics, ms.
const CREATE_TIMEOUT_MS: i32 = 30_000;

/// A request that awaits its response.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) connection: ConnectionId,
    topics: Vec<String>,
    is_refresh: bool,
    /// It is for all topics of the centre.
    is_listing: bool,
}

impl Metadata {
    fn is_refresh_due(&self, now: &Now) -> bool {
        let refresh = self.refresh.as_ref();
        refresh.is_some_and(|refresh| refresh.due_at <= now.monotonic)
    }

    /// What the topics that are due require of the broker that is asked.
    pub(in crate::link) fn need_of_request(&self, now: &Now) -> Need {
        let mut topics = self.topics.values();
        let mut need = Need {
            is_periodic: self.is_refresh_due(now)
                && topics.any(|topic| topic.wanted_partitions.is_some()),
            ..Need::default()
        };
        let due = self.schedule.due(now.monotonic);
        for topic in due.filter_map(|name| self.topics.get(name)) {
            need.is_urgent |= topic.is_urgent;
            need.is_disputed |= topic.is_disputed;
            need.add_cross_check(topic.cross_check.as_ref());
        }
        // A refresh asks for every topic, and postpones their own requests.
        if self.is_refresh_due(now) {
            for topic in self.topics.values() {
                need.add_cross_check(topic.cross_check.as_ref());
            }
        }
        need
    }

    /// Begins the request that creates the missing topics that are due, if there are any.
    pub(in crate::link) fn begin_creation(
        &mut self,
        now: &Now,
        connection: ConnectionId,
    ) -> Option<CreateTopicsRequest<'static>> {
        let creatable = |name: &String| {
            let topic = self.topics.get(name).filter(|_| self.creates_topics)?;
            (topic.is_missing && topic.is_needed).then(|| CreatableTopic {
                name: name.clone().into(),
                num_partitions: Some(topic.wanted_partitions.unwrap_or(1).max(1)),
                replication_factor: None,
                assignments: Vec::new(),
                configs: self.creation.configs(name),
            })
        };
        let topics = Vec::from_iter(self.schedule.due(now.monotonic).filter_map(creatable));
        if topics.is_empty() {
            return None;
        }
        self.request = Some(Request {
            connection,
            topics: topics.iter().map(|topic| topic.name.to_string()).collect(),
            is_refresh: false,
            is_listing: false,
        });
        Some(CreateTopicsRequest {
            topics,
            timeout_ms: CREATE_TIMEOUT_MS,
            validate_only: false,
        })
    }

    /// Begins the request for the metadata that is due.
    pub(in crate::link) fn begin_request(
        &mut self,
        now: &Now,
        connection: ConnectionId,
    ) -> MetadataRequest<'static> {
        let is_refresh = self.is_refresh_due(now);
        let refresh = self.refresh.as_ref().filter(|_| is_refresh);
        let is_listing = refresh.is_some_and(|refresh| refresh.lists_all(now.monotonic));
        let topics: Vec<String> = match is_refresh {
            true => self.topics.keys().cloned().collect(),
            false => self.schedule.due(now.monotonic).cloned().collect(),
        };
        let named = topics.iter().map(|name| MetadataRequestTopic {
            topic_id: Uuid::ZERO,
            name: Some(name.clone().into()),
        });
        let request = MetadataRequest {
            topics: (!is_listing).then(|| named.collect()),
            allow_auto_topic_creation: false,
            include_cluster_authorized_operations: false,
            include_topic_authorized_operations: false,
        };
        self.request = Some(Request {
            connection,
            topics,
            is_refresh,
            is_listing,
        });
        request
    }

    /// Begins a request for the brokers alone.
    pub(in crate::link) fn begin_brokers_request(
        &mut self,
        connection: ConnectionId,
    ) -> MetadataRequest<'static> {
        self.request = Some(Request {
            connection,
            topics: Vec::new(),
            is_refresh: false,
            is_listing: false,
        });
        MetadataRequest {
            topics: Some(Vec::new()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        }
    }

    /// Whether a request awaits its response.
    pub(in crate::link) const fn is_asking(&self) -> bool {
        self.request.is_some()
    }

    /// Takes a Metadata response of `bytes`. One without brokers says nothing (KIP-1102).
    pub(in crate::link) fn handle_metadata(
        &mut self,
        now: &Now,
        random: &mut Random,
        response: &MetadataResponse<'_>,
        bytes: u64,
        respondent: Respondent<'_>,
    ) {
        let Some(request) = self.request.take() else {
            return;
        };
        let refresh = self.refresh.as_mut().filter(|_| request.is_refresh);
        if response.brokers.is_empty() {
            if let Some(refresh) = refresh {
                refresh.handle_failed(now.monotonic);
            }
            return self.repeat(now, random, request.topics);
        }
        if let Some(refresh) = refresh {
            refresh.handle_answered(now.monotonic, bytes * u64::from(request.is_listing));
        }
        if request.topics.len() >= self.topics.len() {
            self.all_requested_at = now.monotonic;
        }
        self.take_cluster(response);
        let outcomes = self.take_topics(now, request, response, respondent);
        self.reschedule(now, random, outcomes);
    }

    fn take_cluster(&mut self, response: &MetadataResponse<'_>) {
        let brokers = response.brokers.iter().filter_map(|broker| {
            let port = u16::try_from(broker.port).ok()?;
            let host = broker.host.to_string();
            Some((broker.node_id, Address { host, port }))
        });
        self.brokers = brokers.collect_by_insert();
        let cluster_id = response.cluster_id.as_deref().unwrap_or_default();
        if self.cluster_id != cluster_id {
            cluster_id.clone_into(&mut self.cluster_id);
            for topic in self.topics.values_mut() {
                topic.info = None;
            }
        }
        self.is_identified = true;
    }

    fn take_topics(
        &mut self,
        now: &Now,
        request: Request,
        response: &MetadataResponse<'_>,
        respondent: Respondent<'_>,
    ) -> Vec<(String, Outcome)> {
        let listed = response.topics.iter();
        let listed: BTreeMap<&str, &MetadataResponseTopic<'_>> = listed
            .filter_map(|topic| Some((topic.name.as_deref()?, topic)))
            .collect_by_insert();
        let mut names = request.topics;
        if let Some(refresh) = self.refresh.as_ref().filter(|_| request.is_listing) {
            for (name, topic) in &listed {
                if !topic.is_internal && refresh.selection.patterns.matches(name) {
                    self.topics.entry((*name).to_owned()).or_default();
                }
            }
            names = self.topics.keys().cloned().collect();
        }
        let take = |name: String| {
            let topic = self.topics.get_mut(&name)?;
            let outcome = match listed.get(name.as_str()) {
                Some(found) => {
                    topic.handle_response(now.monotonic, &name, found, (respondent, &self.brokers))
                }
                None if request.is_listing => topic.handle_unlisted(now.monotonic),
                None => Outcome::Incomplete,
            };
            Some((name, outcome))
        };
        names.into_iter().filter_map(take).collect()
    }

    fn repeat(&mut self, now: &Now, random: &mut Random, names: Vec<String>) {
        let outcomes = names.into_iter().map(|name| (name, Outcome::Incomplete));
        self.reschedule(now, random, outcomes.collect());
    }

    /// Schedules the next request for each topic of a response. Those that fail together get the
    /// same pause, and all repeated requests share one budget.
    fn reschedule(&mut self, now: &Now, random: &mut Random, outcomes: Vec<(String, Outcome)>) {
        let mut bytes = self.overhead_bytes();
        for (name, outcome) in &outcomes {
            self.schedule.remove(name);
            if let Some(topic) = self.topics.get(name)
                && (topic.is_insufficient
                    || matches!(outcome, Outcome::Incomplete | Outcome::Denied))
            {
                bytes += topic.bytes(name);
            }
        }
        let request_count = self.schedule.request_count() + 1;
        self.retry_bytes = bytes * request_count;
        self.jitter_seed = random.below(u64::MAX);
        // A search may last for months, so it is never more expensive than more frequent refreshes.
        let selected = self.topics.iter().filter(|_| self.refresh.is_some());
        let refresh_bytes: u64 = selected.map(|(name, topic)| topic.bytes(name)).sum();
        let search_bytes = (self.overhead_bytes() + EXCHANGE_BYTES + refresh_bytes) * request_count;
        for (name, outcome) in outcomes {
            let is_absent = matches!(outcome, Outcome::Missing | Outcome::Unlisted);
            if is_absent && !self.is_named(&name) {
                self.topics.remove(&name);
            } else {
                self.follow_outcome(now, &name, outcome, search_bytes);
            }
        }
    }

    /// Whether a topic is requested even while it does not exist.
    fn is_named(&self, name: &str) -> bool {
        let mut selections = self.refresh.iter().map(|refresh| &refresh.selection);
        let topic = self.topics.get(name);
        topic.is_some_and(|topic| topic.wanted_partitions.is_some())
            || selections.any(|selection| selection.full_names().any(|full| full == name))
    }

    fn follow_outcome(&mut self, now: &Now, name: &str, outcome: Outcome, search_bytes: u64) {
        let Some(topic) = self.topics.get_mut(name) else {
            return;
        };
        let was_insufficient = std::mem::take(&mut topic.is_insufficient);
        let selection = self.refresh.as_ref().map(|refresh| &refresh.selection);
        match (outcome, selection) {
            (Outcome::Complete, _) if was_insufficient => {}
            (Outcome::Complete, _) => topic.reset_pauses(),
            (Outcome::Unlisted | Outcome::CrossChecking, _) => {
                self.schedule.request_by(name, Duration::ZERO);
            }
            (Outcome::Missing | Outcome::Denied, Some(selection)) => {
                if outcome == Outcome::Missing {
                    topic.fault = Some(missing_fault(name));
                }
                let pause = selection.search_pause(now.monotonic, topic, search_bytes);
                topic.is_urgent = pause < URGENT_PAUSE_MAX.min(selection.age);
                self.schedule.request_by(name, now.monotonic + pause);
            }
            (Outcome::Missing, None) if !topic.is_needed => topic.fault = None,
            // The fault of the last attempt to create it stays visible.
            (Outcome::Missing, None) if self.creates_topics => {
                topic.is_urgent = true;
                self.schedule.request_by(name, Duration::ZERO);
            }
            (Outcome::Missing, None) => {
                topic.fault = Some(missing_fault(name));
                self.retry(now, name);
            }
            (Outcome::Incomplete | Outcome::Denied, _) => self.retry(now, name),
        }
    }

    /// Requests a topic again after its next pause.
    pub(super) fn retry(&mut self, now: &Now, name: &str) {
        if let Some(topic) = self.topics.get_mut(name) {
            let pause = topic.retry_pause(now.monotonic, self.jitter_seed, self.retry_bytes);
            topic.is_urgent = pause < URGENT_PAUSE_MAX;
            self.schedule.request_by(name, now.monotonic + pause);
        }
    }

    /// Warnings about patterns of the selection that find nothing after this response.
    pub(in crate::link) fn unmatched(&self, response: &MetadataResponse<'_>) -> Vec<String> {
        let Some(refresh) = &self.refresh else {
            return Vec::new();
        };
        let listed = response.topics.iter();
        let listed = listed.filter(|topic| topic.error_code != ErrorCode::UnknownTopicOrPartition);
        let names = listed.filter_map(|topic| topic.name.as_deref());
        let warning = |pattern: &str| {
            let is_missing = !pattern.contains('*') && self.topic(pattern).is_none();
            let fault = self.fault(pattern).filter(|_| is_missing);
            let known = self.topics().map(|(name, _)| name);
            near_miss(pattern, names.clone().chain(known)).or_else(|| fault.map(Fault::to_string))
        };
        let patterns = refresh.selection.patterns.iter();
        patterns.filter_map(warning).collect()
    }

    /// The centre does not offer CreateTopics: somebody else must create what is needed.
    pub(in crate::link) fn handle_creation_unsupported(&mut self, now: &Now, random: &mut Random) {
        let names = self.request.take().map(|request| request.topics);
        let names = names.unwrap_or_default();
        for name in &names {
            if let Some(topic) = self.topics.get_mut(name) {
                let missing = missing_fault(name);
                let text = format!("{missing}, which does not support CreateTopics");
                (topic.fault, topic.is_missing) = (Some(text.into()), false);
            }
        }
        self.repeat(now, random, names);
    }

    /// Returns warnings about settings that were left out. Even after a success, it takes a moment
    /// until every broker of the centre knows the topic.
    pub(in crate::link) fn handle_created(
        &mut self,
        now: &Now,
        random: &mut Random,
        response: &CreateTopicsResponse<'_>,
    ) -> Vec<String> {
        let names = self.request.take().map(|request| request.topics);
        self.repeat(now, random, names.unwrap_or_default());
        let mut warnings = Vec::new();
        for result in &response.topics {
            let (name, code) = (result.name.as_ref(), result.error_code);
            let Some(topic) = self.topics.get_mut(name) else {
                continue;
            };
            if code.is_none() || code == ErrorCode::TopicAlreadyExists {
                warnings.extend(self.creation.handle_created(name));
                (topic.fault, topic.is_missing) = (None, false);
            } else if self.creation.leave_out(result) {
                self.schedule.request_by(name, Duration::ZERO);
            } else {
                let sentence = result.error_message.as_deref().unwrap_or_default();
                let text = format!("failed to create topic {name}: {} {sentence}", code.name());
                topic.fault = Some(Fault::of_response(text, code, Right::Create));
                topic.is_missing = false;
            }
        }
        warnings
    }
}

fn missing_fault(topic: &str) -> Fault {
    format!("topic {topic} does not exist at the centre").into()
}
