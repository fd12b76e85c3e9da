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
use crate::route::{Format, Write};

/// What became of the batch for one partition. It is sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It is committed at this offset; -1 if a transform has dropped all its records.
    Stored(i64),
    /// An earlier request with the same idempotency key is committed at this offset.
    Duplicate(i64),
    /// The device has already stored this higher counter.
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

/// The error of a request of which not all records are known to be committed.
#[must_use]
pub fn refusal(batches: &Batches, outcomes: &Outcomes) -> Option<Refusal> {
    let failed = outcomes.iter().filter_map(|(partition, outcome)| {
        Some(
            outcome
                .base_offset()
                .err()?
                .at(format_args!("partition {partition}")),
        )
    });
    // An unknown outcome comes first, then what a retry can still store.
    let worst = failed.max_by_key(|refusal| refusal.status)?;
    let is_stored = |partition| {
        outcomes
            .get(partition)
            .is_some_and(|one| one.base_offset().is_ok())
    };
    let stored = batches
        .records
        .iter()
        .filter(|(one, _)| is_stored(one))
        .count();
    if stored == 0 {
        return Some(worst);
    }
    let (all, cause) = (batches.records.len(), worst.message);
    let status = if worst.status == 503 {
        504
    } else {
        worst.status
    };
    let message = format!("{cause}; {stored} of {all} records are stored in other partitions");
    Some(Refusal::new(status, message))
}

/// The body of the response; empty for InfluxDB's success. `refusal` is that of [`refusal`].
#[must_use]
pub fn body(
    write: &Write,
    cluster_id: &str,
    (batches, outcomes): (&Batches, &Outcomes),
    refusal: Option<&Refusal>,
) -> String {
    let (partition, _) = batches.records.first().copied().unwrap_or_default();
    let offset = outcomes
        .get(&partition)
        .and_then(|one| one.base_offset().ok());
    let (topic, offset) = (&write.topic, offset.unwrap_or(-1));
    match (write.format, refusal) {
        (Format::Envelope(_), _) => envelope(batches, outcomes, refusal),
        (_, Some(refusal)) => refusal.to_json(),
        (Format::Influx(_), None) => String::new(),
        (Format::Plain | Format::Ndjson, None) => format!(
            "{{\"topic\":\"{topic}\",\"partition\":{partition},\"offset\":{offset},\"count\":{}}}\n",
            batches.records.len()
        ),
        (Format::Record, None) => record(cluster_id, (topic, partition, offset), &batches.echo),
    }
}

/// The v2 response, which tells for each record whether it is stored.
fn envelope(batches: &Batches, outcomes: &Outcomes, refusal: Option<&Refusal>) -> String {
    let entry = |(partition, index): &(i32, i32)| {
        let base = outcomes.get(partition).map_or(Ok(-1), Outcome::base_offset);
        let (offset, error_code) = match base {
            Ok(-1) => ("-1".to_owned(), "null".to_owned()),
            Ok(base) => ((base + i64::from(*index)).to_string(), "null".to_owned()),
            Err(refusal) => ("null".to_owned(), refusal.error_code.to_string()),
        };
        format!("{{\"partition\":{partition},\"offset\":{offset},\"error_code\":{error_code}}}")
    };
    let offsets: Vec<String> = batches.records.iter().map(entry).collect();
    let error = refusal.map_or_else(String::new, |refusal| {
        let message = crate::json::string(&refusal.message);
        format!(
            "\"error_code\":{},\"message\":{message},",
            refusal.error_code
        )
    });
    format!("{{{error}\"offsets\":[{}]}}\n", offsets.join(","))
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
