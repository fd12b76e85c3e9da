//! The boundary to the parsers: jobs and replies that can cross a pipe.
//!
//! A library may panic, overflow its stack, or take any time and memory. So the broker never holds
//! a [`Parsed`]: it passes each [`Job`] to a [`Parser`], behind which another process runs an
//! [`Engine`]. A job names all that it needs, so that process can be replaced at any time.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::definition::{Bundle, Fingerprint};
use crate::error::Error;
use crate::formats::Parsed;
use crate::limits::{DECODED_BYTES_MAX, JOB_BYTES, JOB_PAYLOADS_MAX, REASONS_MAX};

/// What is done with each payload of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// [`Parsed::validate`].
    Validate,
    /// [`Parsed::decode`].
    Decode,
    /// Fails only for a payload that certainly was not written with the schema.
    Recognize,
}

/// Work for a parser.
#[derive(Debug, Serialize, Deserialize)]
pub enum Job {
    /// Yields a [`Description`].
    Describe(Bundle),
    /// Yields one text: a Protobuf schema's descriptor.
    Serialize(Bundle),
    /// Yields the reasons why the first schema cannot read what the second writes.
    Compare(Bundle, Bundle),
    /// Yields a result for each of the first payloads.
    Apply(Task, Bundle),
}

/// The result of a [`Job`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// To [`Job::Describe`].
    Description(Description),
    /// To [`Job::Serialize`] and [`Job::Compare`].
    Texts(Vec<String>),
    /// To [`Job::Apply`].
    Results(Vec<Result<String, String>>),
}

/// What the registry needs to know of a valid schema.
#[derive(Debug, Serialize, Deserialize)]
pub struct Description {
    pub(crate) fingerprint: Fingerprint,
    /// Of the normal form alone.
    digest: [u8; 32],
    /// The text that is stored and served.
    pub(crate) text: String,
    pub(crate) is_descriptor: bool,
    /// The names after which a serialiser may name a subject.
    pub record_names: Vec<String>,
}

/// Why a job has no reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// The schema is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The job has crashed the parser, or exceeded its time or memory.
    #[error("{0}")]
    Fatal(String),
    /// The job is not at fault, and may succeed later.
    #[error("the schema parser is not available: {0}")]
    Unavailable(String),
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Invalid(reason) | Failure::Fatal(reason) => Self::invalid_schema(reason),
            Failure::Unavailable(_) => Self::new(Self::STORE_FAILED, failure.to_string()),
        }
    }
}

/// Keys or values for one job, each after its length.
#[derive(Debug, Default)]
pub struct Payloads {
    bytes: Vec<u8>,
    count: usize,
}

impl Payloads {
    /// Adds one. Of one that is too large, only enough is kept for the parser to say so.
    pub fn push(&mut self, payload: &[u8]) {
        let payload = payload.get(..=DECODED_BYTES_MAX).unwrap_or(payload);
        self.bytes.extend_from_slice(&payload.len().to_ne_bytes());
        self.bytes.extend_from_slice(payload);
        self.count += 1;
    }

    /// Whether they are enough for a job.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.bytes.len() >= JOB_BYTES || self.count >= JOB_PAYLOADS_MAX
    }

    /// Removes the first `count`.
    pub fn advance(&mut self, count: usize) {
        let removed = split(&self.bytes).take(count);
        let length: usize = removed.map(|one| size_of::<usize>() + one.len()).sum();
        self.bytes.drain(..length);
        self.count = self.count.saturating_sub(count);
    }
}

fn split(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let (payload, rest) = rest.split_at_checked(usize::from_ne_bytes(*length))?;
        bytes = rest;
        Some(payload)
    })
}

fn unexpected() -> Failure {
    Failure::Unavailable("its reply does not fit the job".to_owned())
}

/// Runs jobs, and blocks meanwhile.
#[expect(clippy::missing_errors_doc, reason = "see `Failure`")]
pub trait Parser {
    /// Passes both arguments to an [`Engine`].
    fn run(&self, job: &Job, payloads: &[u8]) -> Result<Reply, Failure>;

    /// Checks a schema.
    fn describe(&self, bundle: &Bundle) -> Result<Description, Failure> {
        match self.run(&Job::Describe(bundle.clone()), &[])? {
            Reply::Description(description) => Ok(description),
            Reply::Texts(_) | Reply::Results(_) => Err(unexpected()),
        }
    }

    /// Whether two registries have the same schema, however they number its references.
    fn is_same(&self, one: &Bundle, other: &Bundle) -> Result<bool, Failure> {
        let compare = || Ok(self.describe(one)?.digest == self.describe(other)?.digest);
        match compare() {
            Err(Failure::Invalid(_) | Failure::Fatal(_)) => Ok(false),
            result @ (Ok(_) | Err(Failure::Unavailable(_))) => result,
        }
    }

    /// A Protobuf schema's file descriptor, in base64.
    fn serialize(&self, bundle: &Bundle) -> Result<String, Failure> {
        match self.run(&Job::Serialize(bundle.clone()), &[])? {
            Reply::Texts(texts) => Ok(texts.concat()),
            Reply::Description(_) | Reply::Results(_) => Err(unexpected()),
        }
    }

    /// Why `reader` cannot read what `writer` writes, or why that cannot be judged.
    fn compare(&self, reader: &Bundle, writer: &Bundle) -> Result<Vec<String>, Failure> {
        match self.run(&Job::Compare(reader.clone(), writer.clone()), &[]) {
            Ok(Reply::Texts(reasons)) => Ok(reasons),
            Ok(Reply::Description(_) | Reply::Results(_)) => Err(unexpected()),
            Err(Failure::Invalid(reason)) => Ok(vec![format!("it cannot be parsed: {reason}")]),
            Err(Failure::Fatal(reason)) => Ok(vec![format!("the comparison failed: {reason}")]),
            Err(failure @ Failure::Unavailable(_)) => Err(failure),
        }
    }

    /// The results for the first payloads, at least one.
    fn apply(
        &self,
        task: Task,
        bundle: &Bundle,
        payloads: &Payloads,
    ) -> Result<Vec<Result<String, String>>, Failure> {
        match self.run(&Job::Apply(task, bundle.clone()), &payloads.bytes)? {
            Reply::Results(all) if (1..=payloads.count).contains(&all.len()) => Ok(all),
            Reply::Results(_) | Reply::Description(_) | Reply::Texts(_) => Err(unexpected()),
        }
    }
}

/// Runs jobs in this process, and keeps the schemas that it has parsed last.
#[derive(Default)]
pub struct Engine {
    /// The most recently used first.
    cache: RefCell<VecDeque<(Bundle, Rc<Parsed>)>>,
    cache_bytes_max: usize,
}

impl Engine {
    /// The schema that was parsed last is kept even if it exceeds `cache_bytes_max`.
    #[must_use]
    pub fn new(cache_bytes_max: usize) -> Self {
        Self {
            cache: RefCell::default(),
            cache_bytes_max,
        }
    }

    fn parsed(&self, bundle: &Bundle) -> Result<Rc<Parsed>, Failure> {
        let mut cache = self.cache.borrow_mut();
        let position = cache.iter().position(|(known, _)| known == bundle);
        let parsed = match position.and_then(|position| cache.remove(position)) {
            Some((_, parsed)) => parsed,
            None => {
                let mut bytes = 0;
                cache.retain(|(_, parsed)| {
                    bytes += parsed.memory_bytes();
                    bytes <= self.cache_bytes_max
                });
                Rc::new(Parsed::new(bundle).map_err(|reason| Failure::Invalid(cut(&reason)))?)
            }
        };
        cache.push_front((bundle.clone(), Rc::clone(&parsed)));
        Ok(parsed)
    }

    /// Runs a job. It takes no further payload once `must_yield` returns true.
    ///
    /// # Errors
    /// A schema is invalid.
    pub fn run_until(
        &self,
        job: &Job,
        payloads: &[u8],
        must_yield: &dyn Fn() -> bool,
    ) -> Result<Reply, Failure> {
        Ok(match job {
            Job::Describe(bundle) => {
                let parsed = self.parsed(bundle)?;
                Reply::Description(Description {
                    fingerprint: bundle.fingerprint(parsed.normal_form()),
                    digest: Sha256::digest(parsed.normal_form()).into(),
                    text: parsed.stored_text(&bundle.definition.text),
                    is_descriptor: parsed.is_descriptor(),
                    record_names: parsed.record_names(),
                })
            }
            Job::Serialize(bundle) => {
                Reply::Texts(Vec::from_iter(self.parsed(bundle)?.serialized()))
            }
            Job::Compare(reader, writer) => {
                let (reader, writer) = (self.parsed(reader)?, self.parsed(writer)?);
                let reasons = reader.incompatibilities(&writer);
                Reply::Texts(
                    reasons
                        .iter()
                        .take(REASONS_MAX)
                        .map(|one| cut(one))
                        .collect(),
                )
            }
            Job::Apply(task, bundle) => {
                let (parsed, mut results, mut bytes) = (self.parsed(bundle)?, Vec::new(), 0);
                for payload in split(payloads) {
                    let result = match task {
                        Task::Validate => parsed.validate(payload).map(|()| String::new()),
                        Task::Decode => parsed.decode(payload),
                        Task::Recognize if parsed.may_have_written(payload) => Ok(String::new()),
                        Task::Recognize => Err(String::new()),
                    };
                    bytes += result.as_ref().unwrap_or_else(|reason| reason).len();
                    results.push(result.map_err(|reason| cut(&reason)));
                    if bytes >= 4 * JOB_BYTES || must_yield() {
                        break;
                    }
                }
                Reply::Results(results)
            }
        })
    }
}

/// A reason may quote the user's text.
fn cut(reason: &str) -> String {
    format!("{reason:.2000}")
}

impl Parser for Engine {
    fn run(&self, job: &Job, payloads: &[u8]) -> Result<Reply, Failure> {
        self.run_until(job, payloads, &|| false)
    }
}
