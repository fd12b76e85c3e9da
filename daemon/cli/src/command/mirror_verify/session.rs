//! The steps of a verification as requests to the admin listener, repeated across failovers.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::{Duration, Instant};

use daemon_client::ClientError;
use mirror::verify::{Fingerprints, Leaders, Plan, Query, Request, Response, Subject};

use crate::command::admin_client::AdminOptions;
use crate::command::client::CommandError;
use crate::command::progress::write_to_terminal;

/// Time for which a step may be unavailable: an election, or a handover to the node with the link.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for a step that is in progress: a batch of 1 MB on the slowest link.
const PENDING_TIMEOUT: Duration = Duration::from_secs(1200);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Pause while the receipts of a partition are checked, which takes about a round trip.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// A local partition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) has_dead_letters: bool,
}

pub(super) struct Session<'a> {
    admin: &'a AdminOptions,
    mirror: &'a str,
    run: u64,
    /// Only the first step that stays unavailable is waited for: an outage affects all topics.
    has_timed_out: Cell<bool>,
    began: Instant,
}

/// Why a step has failed.
pub(super) enum StepError {
    /// The topic cannot be verified, for this reason. The others may.
    Topic(String),
    /// The command cannot continue.
    Fatal(CommandError),
}

impl From<CommandError> for StepError {
    fn from(error: CommandError) -> Self {
        Self::Fatal(error)
    }
}

pub(super) fn failure(line: String) -> CommandError {
    ClientError::Other(line).into()
}

pub(super) fn unexpected_response() -> CommandError {
    failure("unexpected response; does the broker run this release?".to_owned())
}

pub(super) fn unexpected() -> StepError {
    unexpected_response().into()
}

impl<'a> Session<'a> {
    pub(super) fn new(admin: &'a AdminOptions, mirror: &'a str) -> Self {
        Self {
            admin,
            mirror,
            run: RandomState::new().hash_one(mirror),
            has_timed_out: Cell::new(false),
            began: Instant::now(),
        }
    }

    /// The partitions that the mirror forwards, of one topic or all.
    pub(super) fn sources(&self, only: Option<&str>) -> Result<Vec<Source>, CommandError> {
        let mirror = self.mirror;
        let topics = self.admin.ask_json(&format!("/mirrors/{mirror}/verify"))?;
        let mut topics: Vec<(String, i32, bool)> =
            serde_json::from_value(topics).map_err(|_| unexpected_response())?;
        topics.retain(|(topic, ..)| only.is_none_or(|only| only == topic));
        if let Some(topic) = only.filter(|_| topics.is_empty()) {
            return Err(failure(format!(
                "mirror {mirror} forwards no topic {topic}"
            )));
        }
        let sources = topics
            .into_iter()
            .flat_map(|(topic, count, has_dead_letters)| {
                (0..count).map(move |partition| Source {
                    topic: topic.clone(),
                    partition,
                    has_dead_letters,
                })
            });
        Ok(sources.collect())
    }

    /// The plan of a source, once its receipts are checked or that has taken too long.
    pub(super) fn plan(&self, source: &Source, request: &Request) -> Result<Plan, StepError> {
        let began = Instant::now();
        loop {
            let Response::Plan(plan) = self.step(source, request)? else {
                return Err(unexpected());
            };
            if !plan.is_checking || began.elapsed() > UNAVAILABLE_TIMEOUT {
                return Ok(plan);
            }
            std::thread::sleep(CHECK_PAUSE);
        }
    }

    /// Asks the centre about the target of `source`.
    pub(super) fn query(
        &self,
        source: &Source,
        partition: i32,
        subject: Subject,
    ) -> Result<Response, StepError> {
        self.step(
            source,
            &Request::Centre(Query {
                run: self.run,
                partition,
                subject,
            }),
        )
    }

    pub(super) fn offset(
        &self,
        source: &Source,
        partition: i32,
        subject: Subject,
    ) -> Result<i64, StepError> {
        let Response::Offset(offset) = self.query(source, partition, subject)? else {
            return Err(unexpected());
        };
        Ok(offset)
    }

    /// The fingerprints of the first records of `offsets`. There are none if the leader refuses.
    pub(super) fn fingerprints(
        &self,
        source: &Source,
        offsets: Range<i64>,
    ) -> Result<Fingerprints, StepError> {
        let next_offset = offsets.end;
        let response = self.step(source, &Request::Fingerprints(self.run, offsets))?;
        if let Response::Fingerprints(fingerprints) = response {
            return Ok(fingerprints);
        }
        Ok(Fingerprints {
            records: Vec::new(),
            next_offset,
        })
    }

    fn path(&self, source: &Source) -> String {
        let (mirror, topic, partition) = (self.mirror, &source.topic, source.partition);
        format!("/mirrors/{mirror}/verify/{topic}/{partition}")
    }

    pub(super) fn step(&self, source: &Source, request: &Request) -> Result<Response, StepError> {
        let (topic, partition, path) = (&source.topic, source.partition, self.path(source));
        let method = if request.is_change() { "POST" } else { "GET" };
        let body = admin_api::to_json(request).into_bytes();
        let may_be_refused = matches!(request, Request::Fingerprints(..));
        let (began, mut unavailable_since) = (Instant::now(), None);
        let reason = loop {
            let response = self.admin.ask_with(method, &path, &body)?;
            let response = serde_json::from_str(&response).map_err(|_| unexpected())?;
            if may_be_refused && matches!(response, Response::Refused(_)) {
                return Ok(response);
            } else if let Response::Refused(reason) = response {
                break reason;
            } else if let Response::Unavailable(reason) = response {
                let since = unavailable_since.get_or_insert_with(|| {
                    let reason = health::text::printable(&reason);
                    write_to_terminal(&format!("waiting for {topic}/{partition}: {reason}\n"));
                    Instant::now()
                });
                if self.has_timed_out.get() || since.elapsed() > UNAVAILABLE_TIMEOUT {
                    self.has_timed_out.set(true);
                    break reason;
                }
                std::thread::sleep(RETRY_PAUSE);
            } else if response == Response::NotBegun {
                self.step(source, &Request::Begin(self.run))?;
            } else if response != Response::Pending {
                return Ok(response);
            }
            if began.elapsed() > PENDING_TIMEOUT {
                break "timed out".to_owned();
            }
        };
        Err(StepError::Topic(format!(
            "cannot verify partition {partition} of topic {topic}: {reason}"
        )))
    }
}

impl Leaders for Session<'_> {
    type Source = Source;
    type Error = CommandError;

    fn announce(&self, source: &Source, subjects: &[(i32, Subject)]) {
        let queries = subjects.iter().map(|&(partition, subject)| Query {
            run: self.run,
            partition,
            subject,
        });
        let body = admin_api::to_json(&Request::Announce(queries.collect())).into_bytes();
        // It only saves time. The queries themselves report what is wrong.
        self.admin.ask_with("GET", &self.path(source), &body).ok();
    }

    fn result(
        &self,
        source: &Source,
        partition: i32,
        subject: Subject,
    ) -> Result<Response, CommandError> {
        match self.query(source, partition, subject) {
            Ok(response) => Ok(response),
            Err(StepError::Topic(reason)) => Ok(Response::Refused(reason)),
            Err(StepError::Fatal(error)) => Err(error),
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }
}
