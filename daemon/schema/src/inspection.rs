//! The check of some batches of one topic, in short turns on a helper thread.
//!
//! Invariants        1. a record is refused for its cost only after it has failed alone in the slow
//!                   lane. 2. a batch's verdict names its first invalid record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use schema::parser::{Failure, Parser, Payloads, Task};
use schema::{Bundle, Requirement};

use crate::limits::{BATCH_CPU_TIME_MAX, TURN_TIME};
use crate::worker::{Isolated, Lane};

/// What the keys and the values of a topic must be. Null ones meet everything.
#[derive(Default, PartialEq)]
pub(crate) struct Requirements {
    pub(crate) key: Option<Requirement>,
    pub(crate) value: Option<Requirement>,
    /// A subject and its JSON schema. It applies after a required id.
    pub(crate) json: Option<(String, Arc<Bundle>)>,
}

impl Requirements {
    /// Checks the ids, and returns the JSON that is left to check.
    fn json_of<'a>(&self, record: &Record<'a>) -> Result<Option<&'a [u8]>, String> {
        let check = |part, required: &Option<Requirement>, bytes: Option<&'a [u8]>| {
            let rest =
                bytes.map(|bytes| required.as_ref().map_or(Ok(bytes), |one| one.check(bytes)));
            rest.transpose()
                .map_err(|reason| format!("the {part} {reason}"))
        };
        check("key", &self.key, record.key)?;
        Ok(check("value", &self.value, record.value)?.filter(|_| self.json.is_some()))
    }
}

/// The number of a batch's first invalid record, if it can be read at all, and what is wrong.
pub(crate) type Violation = (Option<i32>, String);

/// The number of a batch, and of a record in it.
type Place = (usize, i32);

pub(crate) struct Inspection {
    pub(crate) requirements: Arc<Requirements>,
    batches: Vec<Bytes>,
    limits: DecompressLimits,
    verdicts: Vec<Option<Violation>>,
    /// Where the next turn begins.
    next: Place,
    /// A job with the records up to here has ended a parser, so each gets a job of its own.
    suspects_end: Option<Place>,
    /// Of the turns that began and ended in the batch of `next`.
    cpu_time: Duration,
}

/// The values for the next job.
#[derive(Default)]
struct Pending {
    payloads: Payloads,
    places: Vec<Place>,
}

impl Inspection {
    pub(crate) fn new(
        requirements: Requirements,
        batches: Vec<Bytes>,
        limits: DecompressLimits,
    ) -> Self {
        Self {
            requirements: Arc::new(requirements),
            verdicts: vec![None; batches.len()],
            batches,
            limits,
            next: (0, 0),
            suspects_end: None,
            cpu_time: Duration::ZERO,
        }
    }

    /// The verdicts of the first batches, as far as they are final.
    pub(crate) fn verdicts(&self) -> &[Option<Violation>] {
        self.verdicts.get(..self.next.0).unwrap_or(&self.verdicts)
    }

    /// Continues for about [`TURN_TIME`].
    pub(crate) fn take_turn(&mut self, parser: &Isolated) -> Result<(), Failure> {
        let first = self.next.0;
        self.next = self.advance(parser)?;
        self.cpu_time += parser.cpu_time.get();
        if self.next.0 == first && self.cpu_time > BATCH_CPU_TIME_MAX {
            let reason =
                format!("its batch takes more than {BATCH_CPU_TIME_MAX:?} of CPU time to validate");
            self.refuse(first, (Some(self.next.1), reason));
        }
        if self.is_refused(self.next) {
            self.next = (self.next.0 + 1, 0);
        }
        if self.next.0 > first {
            self.cpu_time = Duration::ZERO;
        }
        Ok(())
    }

    fn advance(&mut self, parser: &Isolated) -> Result<Place, Failure> {
        let (start, first) = (Instant::now(), self.next);
        let (mut pending, mut scratch) = (Pending::default(), Vec::new());
        let mut end = first.0;
        while let Some(bytes) = self.batches.get(end).cloned()
            && (end == first.0 || start.elapsed() < TURN_TIME)
        {
            let batch = end;
            end += 1;
            // The partition refuses these with the codes that clients expect.
            let Some(view) = BatchView::new(&bytes)
                .ok()
                .filter(|one| one.check_crc().is_ok())
            else {
                continue;
            };
            let limits = self.limits;
            let records = view.records(&limits, &mut scratch);
            let records = records.map_err(|error| self.refuse(batch, (None, error.to_string())));
            // Each turn decompresses the batch again, which must not take all its time.
            let turn_time = TURN_TIME + 2 * start.elapsed();
            for (number, record) in (0..).zip(records.into_iter().flatten()) {
                let place = (batch, number);
                if self.is_refused(place) {
                    break;
                } else if place < first {
                    continue;
                }
                match record.map(|record| self.requirements.json_of(&record)) {
                    Err(error) => self.refuse(batch, (None, error.to_string())),
                    Ok(Err(reason)) => self.refuse(batch, (Some(number), reason)),
                    Ok(Ok(None)) => {}
                    Ok(Ok(Some(json))) => {
                        pending.payloads.push(json);
                        pending.places.push(place);
                    }
                }
                if pending.payloads.is_full() || Some(place) <= self.suspects_end {
                    let unfinished = self.validate(parser, &std::mem::take(&mut pending))?;
                    if unfinished.is_some() || start.elapsed() > turn_time {
                        return Ok(unfinished.unwrap_or((batch, number + 1)));
                    }
                }
            }
        }
        Ok(self.validate(parser, &pending)?.unwrap_or((end, 0)))
    }

    /// Runs one job. Returns the first of its records that has no result.
    fn validate(&mut self, parser: &Isolated, pending: &Pending) -> Result<Option<Place>, Failure> {
        let (requirements, places) = (Arc::clone(&self.requirements), &pending.places);
        let Some((subject, schema)) = requirements.json.as_ref().filter(|_| !places.is_empty())
        else {
            return Ok(None);
        };
        let results = match parser.apply(Task::Validate, schema, &pending.payloads) {
            Ok(results) => results,
            Err(Failure::Fatal(_)) if parser.lane == Lane::Fast || places.len() > 1 => {
                self.suspects_end = self.suspects_end.max(places.last().copied());
                Vec::new()
            }
            Err(Failure::Fatal(reason) | Failure::Invalid(reason)) => vec![Err(reason)],
            Err(failure @ Failure::Unavailable(_)) => return Err(failure),
        };
        for ((batch, number), result) in places.iter().zip(&results) {
            if let Err(reason) = result {
                let reason = format!("the value does not follow subject {subject}: {reason}");
                self.refuse(*batch, (Some(*number), reason));
            }
        }
        Ok(places.get(results.len()).copied())
    }

    /// Whether this record or an earlier one of its batch is invalid.
    fn is_refused(&self, (batch, number): Place) -> bool {
        matches!(self.verdicts.get(batch), Some(Some((first, _))) if *first <= Some(number))
    }

    fn refuse(&mut self, batch: usize, violation: Violation) {
        if let Some(verdict) = self.verdicts.get_mut(batch)
            && verdict
                .as_ref()
                .is_none_or(|(first, _)| violation.0 < *first)
        {
            *verdict = Some(violation);
        }
    }
}
