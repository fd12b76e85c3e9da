//! `deadband` and `downsample`: the built-ins that drop records by what they passed for a key.
//!
//! Invariants        1. a record whose key is not remembered passes, so losing state never drops
//!                   a record. 2. decisions depend on records alone, never on the broker's clock.

use json_fields::members::Members;
use json_fields::reader::{number_of, text_of, trimmed};
use kafka_lite::record_batch::Record;
use kafka_lite::wall_clock::{Arrival, arrival_ms};

use super::key_table::KeyTable;
use super::variables::{Variables, duration_ms};
use super::{BARE_VALUE, Decision};

/// 2^53: from here on different integers, such as 64-bit status words, parse to the same `f64`.
const EXACT_INTEGERS_END: f64 = 9_007_199_254_740_992.0;

/// The last reading that passed for a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    number: f64,
    timestamp: i64,
    arrival_ms: i64,
}

/// What last passed for a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The last two intervals in which a record passed, so that a late record is no second one.
    intervals: [i64; 2],
    arrival_ms: i64,
}

/// Whether a record must pass because its device's clock may stand still. The arrival alone would
/// thin an uploaded backlog to one reading.
fn is_overdue(last_arrival_ms: i64, arrival_ms: i64, interval_ms: i64) -> bool {
    arrival_ms.abs_diff(last_arrival_ms) >= 2 * interval_ms.unsigned_abs()
}

#[derive(Debug)]
pub(super) struct Deadband {
    pub(super) member: Members,
    band: f64,
    heartbeat_ms: i64,
    pub(super) passed: KeyTable<Reading>,
}

impl Deadband {
    pub(super) fn new(variables: Variables<'_>, passed: KeyTable<Reading>) -> Result<Self, String> {
        let band = |text: &str| {
            let band = number_of(text.as_bytes()).filter(|band| *band >= 0.0);
            band.ok_or_else(|| format!("expected a number of 0 or more such as 0.5, got `{text}`"))
        };
        Ok(Self {
            member: variables.optional("FIELD", BARE_VALUE, |path| Members::at_paths([path]))?,
            band: variables.required("DEADBAND", "0.5", band)?,
            heartbeat_ms: variables.optional("HEARTBEAT", "15m", duration_ms)?,
            passed,
        })
    }

    pub(super) fn decide(
        &mut self,
        partition: i32,
        record: &Record<'_>,
        scratch: &mut Vec<u8>,
    ) -> Decision {
        let value = record.value.unwrap_or_default();
        let mut number = number_of(text_of(trimmed(value), scratch));
        if number.is_some() {
            self.member.mark_all_seen();
        } else {
            let mut count = 0_usize;
            let read = self.member.for_each(value, |found| {
                count += 1;
                number = number_of(text_of(found, scratch));
            });
            if read.is_ok() && count == 0 && trimmed(value).starts_with(b"{") {
                return Decision::Pass;
            }
            number = number.filter(|_| read.is_ok() && count == 1);
        }
        self.passed.select(partition, record);
        let Some(number) = number else {
            // Consumers now have something else than the last reading, such as a sensor's error.
            self.passed.remove();
            return Decision::Pass;
        };
        let reading = Reading {
            number,
            timestamp: record.timestamp,
            arrival_ms: arrival_ms(record),
        };
        if (self.passed.get()).is_some_and(|last| self.is_redundant(last, reading)) {
            return Decision::Drop;
        }
        self.passed.set(reading);
        Decision::Pass
    }

    fn is_redundant(&self, last: Reading, next: Reading) -> bool {
        let change = (next.number - last.number).abs();
        // In binary, 0.3 - 0.2 is a little less than 0.1.
        let rounding = 2.0 * f64::EPSILON * next.number.abs().max(last.number.abs());
        let is_equal = change <= 0.0 && next.number.abs() < EXACT_INTEGERS_END;
        let is_steady = is_equal || change + rounding < self.band;
        is_steady
            && next.timestamp.abs_diff(last.timestamp) < self.heartbeat_ms.unsigned_abs()
            && !is_overdue(last.arrival_ms, next.arrival_ms, self.heartbeat_ms)
    }
}

#[derive(Debug)]
pub(super) struct Downsample {
    interval_ms: i64,
    pub(super) passed: KeyTable<Sample>,
}

impl Downsample {
    pub(super) fn new(variables: Variables<'_>, passed: KeyTable<Sample>) -> Result<Self, String> {
        Ok(Self {
            interval_ms: variables.required("INTERVAL", "1m", duration_ms)?,
            passed,
        })
    }

    pub(super) fn decide(&mut self, partition: i32, record: &Record<'_>) -> Decision {
        self.passed.select(partition, record);
        if record.timestamp < 0 || record.value.is_none_or(<[u8]>::is_empty) {
            self.passed.remove();
            return Decision::Pass;
        }
        let interval = record.timestamp.div_euclid(self.interval_ms);
        let arrival_ms = Arrival::of(record).map(Arrival::ms);
        let intervals = match self.passed.get() {
            None => [interval, interval],
            Some(last) if !last.intervals.contains(&interval) => [interval, last.intervals[0]],
            Some(last)
                if arrival_ms
                    .is_some_and(|ms| is_overdue(last.arrival_ms, ms, self.interval_ms)) =>
            {
                last.intervals
            }
            Some(_) => return Decision::Drop,
        };
        self.passed.set(Sample {
            intervals,
            arrival_ms: arrival_ms.unwrap_or(record.timestamp),
        });
        Decision::Pass
    }
}
