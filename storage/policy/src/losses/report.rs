//! The loss list as `GET /losses` shows it. Field names are part of the admin interface.

use kafka_lite::order::StableSort;
use serde::{Deserialize, Serialize};

use super::entry::{Cause, Certainty, Loss, Recipient, RecipientKind, intersection, length};
use super::ledger::Ledger;

/// All losses of a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Offsets that are lost. One that several readers have missed counts once.
    pub lost_records: u64,
    /// The same for those that may be lost.
    pub possibly_lost_records: u64,
    /// The entries, the latest last.
    pub losses: Vec<Row>,
}

/// One [`Loss`]. A summary and a count of refusals have no topic, partition or offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Topic name.
    pub topic: Option<String>,
    /// Topic id in hex, since a name can be reused.
    pub topic_id: Option<String>,
    /// Partition number.
    pub partition: Option<i32>,
    /// The first lost offset.
    pub first_offset: Option<i64>,
    /// The last lost offset, inclusive, if it is known.
    pub last_offset: Option<i64>,
    /// How many of these offsets are lost.
    pub records: u64,
    /// How sure that is.
    pub certainty: Certainty,
    /// The kind of reader that did not get them.
    pub reader_kind: RecipientKind,
    /// Its name.
    pub reader: String,
    /// Why.
    pub cause: Cause,
    /// Timestamp of the first batch.
    pub first_timestamp_ms: Option<i64>,
    /// Timestamp of the last batch.
    pub last_timestamp_ms: Option<i64>,
    /// When the entry was made.
    pub first_recorded_ms: i64,
    /// When it last grew.
    pub last_recorded_ms: i64,
    /// Whether the verdict warns of it now.
    pub warning: bool,
}

impl Report {
    /// The report of a node whose total uptime is `uptime_ms`.
    pub fn new(ledger: &Ledger, uptime_ms: i64) -> Self {
        let mut losses = ledger.select(|_| true);
        losses.stable_sort_by_key(|one| one.recorded_ms.1);
        Self {
            lost_records: count_distinct(&losses, Certainty::Lost),
            possibly_lost_records: count_distinct(&losses, Certainty::Possible),
            losses: losses
                .into_iter()
                .map(|one| Row::new(one, uptime_ms))
                .collect(),
        }
    }

    /// The offsets that one reader has certainly missed.
    pub fn lost_for(&self, kind: RecipientKind, name: &str) -> u64 {
        let rows = self
            .losses
            .iter()
            .filter(|row| row.certainty == Certainty::Lost);
        let own = rows.filter(|row| row.reader_kind == kind && row.reader == name);
        own.map(|row| row.records).fold(0, u64::saturating_add)
    }
}

fn count_distinct(losses: &[Loss], certainty: Certainty) -> u64 {
    let log = |one: &Loss| (one.key(), one.recipient.kind == RecipientKind::Downlink);
    let mut losses: Vec<&Loss> = losses
        .iter()
        .filter(|one| one.certainty == certainty)
        .collect();
    losses.stable_sort_by_key(|one| (log(one), one.offsets.start));
    let mut total: u64 = 0;
    for of_log in losses.chunk_by(|one, next| log(one) == log(next)) {
        let mut counted = 0..0;
        for loss in of_log {
            let repeated = length(&intersection(&loss.offsets, &counted));
            total = total.saturating_add(loss.records.saturating_sub(repeated));
            counted.end = counted.end.max(loss.offsets.end);
        }
    }
    total
}

impl Row {
    fn new(loss: Loss, uptime_ms: i64) -> Self {
        let key = loss.key();
        Self {
            warning: loss.is_alarming() && loss.is_recent(uptime_ms),
            topic_id: key.map(|key| format!("{:032x}", u128::from_be_bytes(key.topic_id))),
            partition: key.map(|key| key.partition),
            first_offset: key.map(|_| loss.offsets.start),
            last_offset: (!loss.offsets.is_empty()).then(|| loss.offsets.end - 1),
            topic: loss.source.map(|source| source.topic),
            records: loss.records,
            certainty: loss.certainty,
            reader_kind: loss.recipient.kind,
            reader: loss.recipient.name,
            cause: loss.cause,
            first_timestamp_ms: loss.timestamps_ms.map(|(first, _)| first),
            last_timestamp_ms: loss.timestamps_ms.map(|(_, last)| last),
            first_recorded_ms: loss.recorded_ms.0,
            last_recorded_ms: loss.recorded_ms.1,
        }
    }

    /// Who did not get the records.
    pub fn recipient(&self) -> Recipient {
        Recipient::new(self.reader_kind, &self.reader)
    }

    /// Such as `readings/0`.
    pub fn partition_text(&self) -> String {
        match self.topic.as_ref().zip(self.partition) {
            Some((topic, partition)) => format!("{topic}/{partition}"),
            None if self.reader_kind.is_refusal() => "not stored".to_owned(),
            None => "other partitions".to_owned(),
        }
    }

    /// Such as `60`, `100-120` or `100 on`.
    pub fn offsets_text(&self) -> Option<String> {
        let first = self.first_offset?;
        Some(match self.last_offset {
            Some(last) if last == first => first.to_string(),
            Some(last) => format!("{first}-{last}"),
            None => format!("{first} on"),
        })
    }

    /// Such as `21`, or `up to 21` if the loss is not certain.
    pub fn records_text(&self) -> String {
        match (self.certainty, self.records) {
            (Certainty::Lost, records) => records.to_string(),
            (Certainty::Possible, 0) => "unknown".to_owned(),
            (Certainty::Possible, records) => format!("up to {records}"),
        }
    }
}
