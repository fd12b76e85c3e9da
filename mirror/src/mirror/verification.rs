//! The queries of `sluice mirror verify` to the centre.
//!
//! Invariants        1. they obey the pause, the windows, the rate and the monthly cap.
//!                   2. a query is sent once: the command decides what is repeated.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kafka_lite::api::fetch::FetchResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::fetch_outcome::FetchOutcome;
use mirror_client::fetched::{WITHHELD, first_offset, listed_offset, visit_records};
use mirror_client::{ConnectionId, SendFault, is_elsewhere};
use mirror_policy::cleanup::CleanupPolicy;
use mirror_policy::limits::{
    FETCH_WAIT, TAIL_FETCH_BYTES, VERIFY_QUERIES_MAX, VERIFY_QUERY_TIMEOUT,
};
use mirror_policy::time::Now;
use mirror_state::origin::Site;

use super::Mirror;
use super::place::{EARLIEST, LATEST};
use crate::purpose::{Answer, Purpose};
use crate::schedule::Gate;
use crate::verify::{Origins, Query, Response, Subject};

#[derive(Debug)]
struct Entry {
    topic: String,
    query: Query,
    created_at: Duration,
    expires_at: Duration,
    is_sent: bool,
    response: Option<Response>,
    /// Records that take the place of the response.
    download: Option<Download>,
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

    pub(super) fn handle_lost(&mut self, id: u64) {
        self.complete(
            id,
            Response::Unavailable("the connection to the centre was lost".to_owned()),
        );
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
        if self.queries.runs.contains(&run) {
            return;
        }
        self.queries.runs.push_front(run);
        self.queries.runs.truncate(VERIFY_QUERIES_MAX);
        for (key, lane) in self.lanes.iter_mut() {
            lane.receipt_state.confirmed_on = None;
            self.due.insert(*key);
        }
        self.link.metadata.mark_all_stale();
        self.idle_checks.open(now);
        self.retry_now(now);
    }

    /// Whether a run has begun on this leader.
    #[must_use]
    pub fn has_begun_verification(&self, run: u64) -> bool {
        self.queries.runs.contains(&run)
    }

    /// Starts a query about the target of a local topic, or collects its result.
    pub fn poll_query(&mut self, now: &Now, topic: &str, query: &Query) -> Polled {
        match self.queries.take_download(&self.target_of(topic), query) {
            Some(download) => Polled::Download(download),
            None => Polled::Response(self.poll_response(now, topic, query)),
        }
    }

    /// Keeps the rest of a download for the next query, so that no batch is fetched twice.
    pub fn keep_download(&mut self, now: &Now, topic: &str, query: &Query, rest: Download) {
        self.queries.rest = Some(Entry {
            topic: self.target_of(topic),
            query: query.clone(),
            created_at: now.monotonic,
            expires_at: now.monotonic + VERIFY_QUERY_TIMEOUT,
            is_sent: true,
            response: None,
            download: Some(rest),
        });
    }

    fn poll_response(&mut self, now: &Now, topic: &str, query: &Query) -> Response {
        if !self.queries.runs.contains(&query.run) {
            return Response::NotBegun;
        }
        if !self.may_connect(now) {
            let reason = match self.is_paused {
                true => "the mirror is paused",
                false => "mirror.windows or mirror.month.bytes.max forbids traffic now",
            };
            return Response::Refused(reason.to_owned());
        }
        let (topic, expires_at) = (self.target_of(topic), now.monotonic + VERIFY_QUERY_TIMEOUT);
        let entries = &mut self.queries.entries;
        let known = entries
            .iter_mut()
            .find(|(_, one)| one.topic == topic && one.query == *query);
        if let Some((&id, entry)) = known {
            entry.expires_at = expires_at;
            if let Some(response) = entry.response.take() {
                entries.remove(&id);
                return response;
            }
            if !entry.is_sent && self.link.is_failing() {
                let fault = self.link.last_fault.as_deref().unwrap_or("no connection");
                return Response::Unavailable(format!("cannot reach the centre: {fault}"));
            }
        } else if entries.len() < VERIFY_QUERIES_MAX {
            self.link.metadata.want(&topic, 1);
            let entry = Entry {
                topic,
                query: query.clone(),
                created_at: now.monotonic,
                expires_at,
                is_sent: false,
                response: None,
                download: None,
            };
            let id = self.queries.next_id;
            entries.insert(id, entry);
            self.queries.next_id += 1;
            self.drive(now);
            let entry = self.queries.entries.get_mut(&id);
            if let Some(response) = entry.and_then(|entry| entry.response.take()) {
                self.queries.entries.remove(&id);
                return response;
            }
        }
        Response::Pending
    }

    pub(super) fn pump_verification(&mut self, now: &Now) {
        if !self.queries.wants_link() || self.gate(now) != Gate::Open {
            return;
        }
        let mut entries = std::mem::take(&mut self.queries.entries);
        for (id, entry) in &mut entries {
            let is_located = self.link.metadata.is_current(&entry.topic);
            if is_located && !entry.is_sent && entry.response.is_none() {
                entry.response = self.send_query(now, *id, entry);
            }
        }
        self.queries.entries = entries;
    }

    /// Returns the result if it needs no request.
    fn send_query(&mut self, now: &Now, id: u64, entry: &mut Entry) -> Option<Response> {
        let (metadata, topic, partition) =
            (&self.link.metadata, &entry.topic, entry.query.partition);
        let count = match metadata.fault(topic) {
            _ if metadata.is_missing(topic) => 0,
            Some(fault) if fault.missing_right.is_some() => {
                return Some(Response::Refused(fault.to_string()));
            }
            Some(fault) => return Some(Response::Unavailable(fault.to_string())),
            None => i32::try_from(metadata.topic(topic)?.leaders.len()).unwrap_or(i32::MAX),
        };
        if entry.query.subject == Subject::Topic {
            return Some(Response::Topic(metadata.cluster_id().to_owned(), count));
        }
        let Some((target, leader)) = self
            .find_target(topic, partition)
            .zip(metadata.leader(topic, partition))
        else {
            let reason = format!("partition {partition} of {topic} has no leader at the centre");
            return Some(Response::Unavailable(reason));
        };
        let Some(connection) = self.link.connection_to(now, &leader) else {
            return self
                .link
                .fault_of(&leader)
                .map(|fault| Response::Unavailable(fault.to_owned()));
        };
        let (to, purpose) = ((connection, &target), Purpose::Verify(id));
        let sent = match entry.query.subject {
            Subject::Start => self.ask_offset(now, to, EARLIEST, purpose),
            Subject::End => self.ask_offset(now, to, LATEST, purpose),
            Subject::Records(offset, bytes) => self.ask_fetch(
                now,
                to,
                (offset, bytes.clamp(1, TAIL_FETCH_BYTES)),
                FETCH_WAIT,
                purpose,
            ),
            Subject::Policy | Subject::Topic => {
                let settings = self.current_settings(now, (connection, topic), entry.created_at)?;
                return Some(Response::MayCompact(
                    settings.cleanup != CleanupPolicy::Delete,
                ));
            }
        };
        entry.is_sent = sent.is_ok();
        (sent == Err(SendFault::Unsupported))
            .then(|| Response::Refused("the centre does not support reading".to_owned()))
    }

    /// Errors: the response is not Kafka's.
    pub(super) fn handle_verify_response(
        &mut self,
        now: &Now,
        connection: ConnectionId,
        id: u64,
        answer: &Answer,
    ) -> Result<(), String> {
        let bytes = answer.frame.len() as u64;
        self.schedule.spend(now, bytes);
        // This stands if the response cannot be decoded.
        self.queries.handle_lost(id);
        let Some(entry) = self.queries.entries.get(&id) else {
            return Ok(());
        };
        let topic = entry.topic.clone();
        let result = match entry.query.subject {
            Subject::Start | Subject::End => listed_offset(&answer.read()?).map(Response::Offset),
            // These send no request of their own.
            Subject::Policy | Subject::Topic => return Ok(()),
            Subject::Records(offset, _) => {
                let download = Download {
                    site: self.options.site.clone(),
                    answer: Answer {
                        purpose: Purpose::Verify(id),
                        version: answer.version,
                        frame: answer.frame.clone(),
                    },
                    offset,
                    bytes,
                };
                let fetched: FetchResponse<'_> = answer.read()?;
                self.handle_throttle(now, connection, fetched.throttle_time_ms);
                self.accept_download(id, &fetched, download)
            }
        };
        let response = result.unwrap_or_else(|code| {
            let reason = format!(
                "failed to read topic {topic} at the centre: {}",
                code.name()
            );
            if code == ErrorCode::OffsetOutOfRange {
                Response::OutOfRange
            } else if is_elsewhere(code) {
                self.link.metadata.mark_stale(&topic);
                Response::Unavailable(reason)
            } else {
                Response::Refused(reason)
            }
        });
        self.queries.complete(id, response);
        Ok(())
    }

    /// Keeps a response for its query if it has records.
    fn accept_download(
        &mut self,
        id: u64,
        fetched: &FetchResponse<'_>,
        download: Download,
    ) -> Result<Response, ErrorCode> {
        match FetchOutcome::of_single(fetched, download.offset) {
            FetchOutcome::Withheld if fetched.throttle_time_ms > 0 => Ok(Response::Pending),
            FetchOutcome::Withheld => Ok(Response::Unavailable(WITHHELD.to_owned())),
            FetchOutcome::End => Err(ErrorCode::OffsetNotAvailable),
            FetchOutcome::Refused(code) => Err(code),
            FetchOutcome::Records(_) => {
                if let Some(entry) = self.queries.entries.get_mut(&id) {
                    entry.download = Some(download);
                }
                Ok(Response::Pending)
            }
        }
    }
}
