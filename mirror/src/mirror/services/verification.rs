//! The queries of `sluice mirror verify` to the centre.
//!
//! The command announces the queries that it is about to make, so that they share round trips.
//!
//! Invariants        1. they obey the pause, the windows, the rate and the monthly cap.
//!                   2. the command decides whether a query that has failed is repeated.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kafka_lite::api::fetch::FetchResponse;
use mirror_client::fetched::{first_offset, visit_records};
use mirror_policy::limits::{VERIFY_ANNOUNCED_MAX, VERIFY_QUERIES_MAX, VERIFY_QUERY_TIMEOUT};
use mirror_policy::time::Now;
use mirror_state::origin::Site;

use crate::mirror::Mirror;
use crate::purpose::Answer;
use crate::verify::{Origins, Query, Response, Subject};

mod requests;

#[derive(Debug)]
struct Entry {
    topic: String,
    query: Query,
    created_at: Duration,
    expires_at: Duration,
    is_sent: bool,
    /// The command has asked for its result. Otherwise it has only announced it.
    is_awaited: bool,
    /// A request for several partitions has brought no result for it.
    goes_alone: bool,
    response: Option<Response>,
    /// Records that take the place of the response.
    download: Option<Download>,
}

impl Entry {
    fn new(now: &Now, topic: String, query: Query) -> Self {
        Self {
            topic,
            query,
            created_at: now.monotonic,
            expires_at: now.monotonic + VERIFY_QUERY_TIMEOUT,
            is_sent: false,
            is_awaited: false,
            goes_alone: false,
            response: None,
            download: None,
        }
    }
}

/// The state of a query.
#[derive(Debug)]
pub enum Polled {
    /// Its result, or [`Response::Pending`].
    Response(Response),
    /// The caller gets the result with [`Download::read`].
    Download(Download),
}

/// Fetched records, which the caller may read on another thread.
#[derive(Debug)]
pub struct Download {
    site: Site,
    answer: Answer,
    /// The index of its partition among those of the response.
    index: usize,
    /// Where the next read begins.
    offset: i64,
    /// Downloaded, and not reported yet.
    bytes: u64,
}

impl Download {
    /// The gateway's records in it. If they exceed one response, it also returns the rest, for
    /// [`Mirror::keep_download`].
    #[must_use]
    pub fn read(mut self) -> (Response, Option<Self>) {
        let mut origins = Origins {
            bytes: std::mem::take(&mut self.bytes),
            ..Origins::default()
        };
        let mut has_rest = false;
        let next_offset = self.answer.read().and_then(|fetched: FetchResponse<'_>| {
            let fetched = requests::single_partition(&fetched, self.index);
            origins.first_offset = first_offset(&fetched).unwrap_or(self.offset);
            let visited = visit_records(&fetched, self.offset, |batch, record| {
                let has_space = origins.add_copy(&self.site, batch, record);
                has_rest = !has_space && record.offset < batch.last_offset();
                has_space
            });
            visited.map_err(|code| code.name().to_owned())
        });
        match next_offset {
            Ok(next_offset) => {
                origins.next_offset = next_offset;
                self.offset = next_offset;
                (Response::Origins(origins), has_rest.then_some(self))
            }
            Err(reason) => {
                let reason = format!(
                    "failed to read offset {} at the centre: {reason}",
                    self.offset
                );
                (Response::Refused(reason), None)
            }
        }
    }
}

/// The queries whose results have not been collected.
#[derive(Debug, Default)]
pub(super) struct Queries {
    /// The latest runs that have begun.
    runs: VecDeque<u64>,
    entries: BTreeMap<u64, Entry>,
    /// A download that the last response has not finished.
    rest: Option<Entry>,
    next_id: u64,
}

impl Queries {
    pub(super) fn wants_link(&self) -> bool {
        self.entries.values().any(|one| one.response.is_none())
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let entries = self.entries.values().chain(&self.rest);
        entries.map(|entry| entry.expires_at).min()
    }

    pub(super) fn expire(&mut self, now: &Now) {
        self.entries.retain(|_, one| one.expires_at > now.monotonic);
        self.rest.take_if(|rest| rest.expires_at <= now.monotonic);
    }

    pub(super) fn handle_lost(&mut self, ids: &[u64]) {
        for id in ids {
            let reason = "the connection to the centre was lost".to_owned();
            self.complete(*id, Response::Unavailable(reason));
        }
    }

    fn find(&self, topic: &str, query: &Query) -> Option<u64> {
        let mut entries = self.entries.iter();
        let found = entries.find(|(_, entry)| entry.query == *query && entry.topic == topic);
        found.map(|(id, _)| *id)
    }

    fn insert(&mut self, entry: Entry) -> u64 {
        self.next_id += 1;
        self.entries.insert(self.next_id, entry);
        self.next_id
    }

    fn take_response(&mut self, id: u64) -> Option<Response> {
        let response = self.entries.get_mut(&id)?.response.take()?;
        self.entries.remove(&id);
        Some(response)
    }

    fn take_download(&mut self, topic: &str, query: &Query) -> Option<Download> {
        let Subject::Records(offset, _) = query.subject else {
            return None;
        };
        let is_wanted = |entry: &Entry| {
            entry.topic == topic
                && entry.query.run == query.run
                && entry.query.partition == query.partition
                && entry.download.as_ref().map(|download| download.offset) == Some(offset)
        };
        if let Some(rest) = self.rest.take_if(|rest| is_wanted(rest)) {
            return rest.download;
        }
        let (&id, _) = self.entries.iter().find(|(_, entry)| is_wanted(entry))?;
        self.entries.remove(&id)?.download
    }

    fn complete(&mut self, id: u64, response: Response) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.response = Some(response);
        }
    }
}

impl Mirror {
    /// Allows the queries of a run, and has every lane check its receipts.
    pub fn begin_verification(&mut self, now: &Now, run: u64) {
        if self.services.queries.runs.contains(&run) {
            return;
        }
        self.services.queries.runs.push_front(run);
        self.services.queries.runs.truncate(VERIFY_QUERIES_MAX);
        for (key, lane) in self.lanes.iter_mut() {
            lane.receipt_state.confirmed_on = None;
            self.queues.wake(*key);
        }
        self.link.metadata.mark_all_stale();
        self.checks.begin_round(now);
        self.retry_now(now);
    }

    /// Whether a run has begun on this leader.
    #[must_use]
    pub fn has_begun_verification(&self, run: u64) -> bool {
        self.services.queries.runs.contains(&run)
    }

    /// Queues queries about the target of a local topic. They leave with the next input at the
    /// latest, which usually is the first [`Mirror::poll_query`].
    pub fn announce_queries(&mut self, now: &Now, topic: &str, queries: Vec<Query>) {
        let topic = self.target_of(topic);
        for query in queries {
            if self.has_begun_verification(query.run)
                && self.may_connect(now)
                && self.services.queries.entries.len() < VERIFY_ANNOUNCED_MAX
                && self.services.queries.find(&topic, &query).is_none()
            {
                self.link.metadata.want(&topic, 1);
                self.services
                    .queries
                    .insert(Entry::new(now, topic.clone(), query));
            }
        }
    }

    /// Starts a query about the target of a local topic, or collects its result.
    pub fn poll_query(&mut self, now: &Now, topic: &str, query: &Query) -> Polled {
        let target = self.target_of(topic);
        let is_wanted = |entry: &&mut Entry| match entry.is_awaited {
            true => entry.query == *query && entry.topic == target,
            false => entry.query.run == query.run,
        };
        for entry in self.services.queries.entries.values_mut().filter(is_wanted) {
            entry.expires_at = now.monotonic + VERIFY_QUERY_TIMEOUT;
        }
        match self.services.queries.take_download(&target, query) {
            Some(download) => Polled::Download(download),
            None => Polled::Response(self.poll_response(now, topic, query)),
        }
    }

    /// Keeps the rest of a download for the next query, so that no batch is fetched twice.
    pub fn keep_download(&mut self, now: &Now, topic: &str, query: &Query, rest: Download) {
        self.services.queries.rest = Some(Entry {
            download: Some(rest),
            ..Entry::new(now, self.target_of(topic), query.clone())
        });
    }

    fn poll_response(&mut self, now: &Now, topic: &str, query: &Query) -> Response {
        if !self.services.queries.runs.contains(&query.run) {
            return Response::NotBegun;
        }
        if !self.may_connect(now) {
            let reason = match self.traffic.is_paused() {
                true => "the mirror is paused",
                false => "mirror.windows or mirror.month.bytes.max forbids traffic now",
            };
            return Response::Refused(reason.to_owned());
        }
        let topic = self.target_of(topic);
        let known = self.services.queries.find(&topic, query);
        if let Some(response) = known.and_then(|id| self.services.queries.take_response(id)) {
            return response;
        }
        let entries = &self.services.queries.entries;
        if let Some(entry) = known.and_then(|id| entries.get(&id))
            && entry.is_awaited
        {
            if entry.is_sent || !self.link.is_failing() {
                return Response::Pending;
            }
            let fault = self.link.last_fault.as_deref().unwrap_or("no connection");
            return Response::Unavailable(format!("cannot reach the centre: {fault}"));
        }
        if entries.values().filter(|entry| entry.is_awaited).count() >= VERIFY_QUERIES_MAX {
            return Response::Pending;
        }
        self.link.metadata.want(&topic, 1);
        let id = known.unwrap_or_else(|| {
            self.services
                .queries
                .insert(Entry::new(now, topic, query.clone()))
        });
        if let Some(entry) = self.services.queries.entries.get_mut(&id) {
            entry.is_awaited = true;
        }
        self.drive(now);
        self.services
            .queries
            .take_response(id)
            .unwrap_or(Response::Pending)
    }
}
