//! From the results of a request's batches to its response.
//!
//! Invariants        1. a status below 300 means that every record is committed.
//!                   2. 503 means that none is, or ever will be.

use std::collections::BTreeMap;

use kafka_lite::error_code::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Refusal;
use crate::batches::{Batches, Echo};
use crate::limits::RECORDS_MAX;
use crate::route::{Format, Write};

/// What became of the batch for one partition. It is sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is committed at this offset; -1 if a transform has dropped all its records.
    Stored(i64),
    /// An earlier request with the same idempotency key is committed at this offset.
    Duplicate(i64),
    /// The device has already stored this counter, which is higher or had other records.
    Stale(i64),
    /// It is not stored: a Kafka error code and the cause.
    Refused(i16, String),
    /// It may be stored, now or later.
    Unknown(String),
}

/// The outcomes of a request, by partition.
pub type Outcomes = BTreeMap<i32, Outcome>;

impl Outcome {
    fn base_offset(&self) -> Result<i64, Refusal> {
        Err(match self {
            Self::Stored(offset) | Self::Duplicate(offset) => return Ok(*offset),
            Self::Stale(counter) => Refusal::new(
                409,
                format!("this device has already stored counter {counter}; use a higher one"),
            ),
            Self::Refused(code, cause) => {
                Refusal::new(status_of(ErrorCode::from_code(*code)), cause)
            }
            Self::Unknown(cause) => Refusal::new(504, format!("the outcome is unknown: {cause}")),
        })
    }
}

fn status_of(code: ErrorCode) -> u16 {
    let statuses = [
        (ErrorCode::InvalidTopicException, 403),
        (ErrorCode::UnknownTopicOrPartition, 404),
        (ErrorCode::MessageTooLarge, 413),
        (ErrorCode::RecordListTooLarge, 413),
        (ErrorCode::InvalidRecord, 422),
        (ErrorCode::InvalidTimestamp, 422),
        (ErrorCode::CorruptMessage, 422),
    ];
    let found = statuses.into_iter().find(|(known, _)| *known == code);
    found.map_or(503, |(_, status)| status)
}

/// What became of the parts of a request so far.
#[derive(Debug, Default)]
pub struct Summary {
    record_count: usize,
    stored_count: usize,
    /// Records that this request has stored, and no earlier one.
    pub new_count: usize,
    /// The partition and the offset of the first record.
    first: Option<(i32, i64)>,
    /// The entries of a v2 response.
    entries: Vec<Entry>,
    echo: Echo,
    failure: Option<Refusal>,
}

/// What a v2 response says about a record. Its text is three times as large.
#[derive(Debug)]
struct Entry {
    partition: i32,
    /// 0 if the record is stored.
    error_code: u32,
    offset: i64,
}

impl Entry {
    fn to_json(&self, separator: &str) -> String {
        let (offset, code) = match self.error_code {
            0 => (json!(self.offset), Value::Null),
            code => (Value::Null, json!(code)),
        };
        let partition = self.partition;
        format!(
            "{separator}{{\"partition\":{partition},\"offset\":{offset},\"error_code\":{code}}}"
        )
    }
}

impl Summary {
    /// The memory that it takes for each record of a v2 envelope.
    pub const ENTRY_BYTES: usize = size_of::<Entry>();

    /// Adds a part. One without outcomes was not sent, because an earlier one has failed.
    pub fn add(&mut self, write: &Write, part: Batches, outcomes: &Outcomes) {
        let failed = outcomes.iter().filter_map(|(partition, outcome)| {
            let refusal = outcome.base_offset().err()?;
            Some(refusal.at(format_args!("partition {partition}")))
        });
        // An unknown outcome comes first, then what a retry can still store.
        self.failure = failed
            .chain(self.failure.take())
            .max_by_key(|one| one.status);
        for (partition, index) in part.records {
            let offset = match outcomes.get(&partition).map(Outcome::base_offset) {
                Some(Ok(-1)) => Ok(-1),
                Some(Ok(base)) => Ok(base + i64::from(index)),
                Some(Err(refusal)) => Err(refusal.error_code),
                None => Err(503),
            };
            self.record_count += 1;
            self.stored_count += usize::from(offset.is_ok());
            self.new_count +=
                usize::from(matches!(outcomes.get(&partition), Some(Outcome::Stored(_))));
            self.first
                .get_or_insert_with(|| (partition, offset.unwrap_or(-1)));
            if matches!(write.format, Format::Envelope(_)) {
                self.entries.push(Entry {
                    partition,
                    error_code: offset.err().unwrap_or(0),
                    offset: offset.unwrap_or(-1),
                });
            }
        }
        self.echo = part.echo;
    }

    /// Whether a batch has failed. Later parts are not sent then, so that a retry keeps the order.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether an earlier request with the same idempotency key has stored all records.
    #[must_use]
    pub const fn is_replay(&self) -> bool {
        self.new_count == 0 && self.stored_count > 0
    }

    /// The error of a request of which not all records are known to be committed.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        let worst = self.failure.clone()?;
        if self.stored_count == 0 {
            return Some(worst);
        }
        let status = if worst.status == 503 {
            504
        } else {
            worst.status
        };
        let (cause, stored, all) = (worst.message, self.stored_count, self.record_count);
        Some(Refusal::new(
            status,
            format!("{cause}; {stored} of {all} records are stored"),
        ))
    }

    /// Whether the body of the response is too long to be in memory whole.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.entries.len() > RECORDS_MAX
    }

    /// The body of the response in short pieces; empty for InfluxDB's success.
    pub fn into_body(
        self,
        write: &Write,
        cluster_id: &str,
        refusal: Option<&Refusal>,
    ) -> impl Iterator<Item = String> + use<> {
        let start = self.start_of_body(write, cluster_id, refusal);
        let entries = (self.entries.into_iter().enumerate())
            .map(|(index, entry)| entry.to_json(if index == 0 { "" } else { "," }));
        let end = matches!(write.format, Format::Envelope(_)).then(|| "]}\n".to_owned());
        std::iter::once(start).chain(entries).chain(end)
    }

    /// The body up to the entries of a v2 response; for other formats, all of it.
    fn start_of_body(&self, write: &Write, cluster_id: &str, refusal: Option<&Refusal>) -> String {
        let (topic, (partition, offset)) = (&write.topic, self.first.unwrap_or((0, -1)));
        match (write.format, refusal) {
            (Format::Envelope(_), _) => start_of_envelope(refusal),
            (Format::Influx(_), _) => refusal.map(crate::influx_api::error).unwrap_or_default(),
            (_, Some(refusal)) => refusal.to_json(),
            (Format::Plain | Format::Divisible(_) | Format::Ndjson, None) => format!(
                "{{\"topic\":\"{topic}\",\"partition\":{partition},\"offset\":{offset},\
                 \"count\":{}}}\n",
                self.record_count
            ),
            (Format::Record, None) => record(cluster_id, (topic, partition, offset), &self.echo),
        }
    }
}

fn start_of_envelope(refusal: Option<&Refusal>) -> String {
    let error = refusal.map_or_else(String::new, |refusal| {
        let (code, message) = (refusal.error_code, crate::json::string(&refusal.message));
        format!("\"error_code\":{code},\"message\":{message},")
    });
    format!("{{{error}\"offsets\":[")
}

fn record(cluster_id: &str, (topic, partition, offset): (&str, i32, i64), echo: &Echo) -> String {
    let time = jiff::Timestamp::from_millisecond(echo.timestamp_ms).unwrap_or_default();
    let typed = |typed: Option<(&str, usize)>| {
        typed.map_or(
            Value::Null,
            |(name, size)| json!({"type": name, "size": size}),
        )
    };
    let response = json!({
        "error_code": 200,
        "cluster_id": cluster_id,
        "topic_name": topic,
        "partition_id": partition,
        "offset": offset,
        "timestamp": time.to_string(),
        "key": typed(echo.key),
        "value": typed(echo.value),
    });
    format!("{response}\n")
}
