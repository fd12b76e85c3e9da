//! One entry of the loss list. The order of fields and variants is part of the stored format.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use storage_segments::limits::{LOSS_NAME_BYTES_MAX, LOSS_WARNING_MS};
use storage_segments::log_key::LogKey;

use crate::readers::{Reader, ReaderKind};

/// Why records are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Deleted at `storage.bytes.max`.
    DiskFull,
    /// Deleted by the topic's retention, on the disk or in the bucket.
    Retention,
    /// Deleted by DeleteRecords.
    Trim,
    /// Deleted with their topic.
    TopicDeleted,
    /// In a corrupt or unreadable file.
    Damage,
    /// In an object that the bucket has lost.
    ObjectLost,
    /// Only on nodes that `sluice cluster recover` has given up, or on the disk that
    /// `sluice tier restore` has replaced.
    Recovery,
    /// An operator has removed the reader's position.
    Forgotten,
    /// Neither deliverable nor stored as a dead letter.
    Refused,
    /// The centre has lost them.
    CentreLost,
    /// The centre deleted them before the downlink had them.
    CentreDeleted,
    /// A reader has found them deleted, and nothing says why.
    Unknown,
    /// They have arrived, but the centre's registry has lost the schema of their id.
    SchemaLost,
    /// Their MQTT session was ended at the limit of sessions.
    SessionLimit,
    /// Acknowledged but not stored: an ACL denies their MQTT topic.
    Denied,
    /// Acknowledged but not stored: they exceed a limit on size.
    TooLarge,
    /// Acknowledged but not stored: a schema or a transform on ingest rejects them. Or a reader has
    /// skipped them, because a redaction rejects them.
    Rejected,
    /// Acknowledged but not stored: the packet or its topic name is not allowed.
    Invalid,
    /// Acknowledged but not stored: no Kafka topic can be created or written for them.
    NoTopic,
}

impl Cause {
    /// The name in JSON and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DiskFull => "disk_full",
            Self::Retention => "retention",
            Self::Trim => "trim",
            Self::TopicDeleted => "topic_deleted",
            Self::Damage => "damage",
            Self::ObjectLost => "object_lost",
            Self::Recovery => "recovery",
            Self::Forgotten => "forgotten",
            Self::Refused => "refused",
            Self::CentreLost => "centre_lost",
            Self::CentreDeleted => "centre_deleted",
            Self::Unknown => "unknown",
            Self::SchemaLost => "schema_lost",
            Self::SessionLimit => "session_limit",
            Self::Denied => "denied",
            Self::TooLarge => "too_large",
            Self::Rejected => "rejected",
            Self::Invalid => "invalid",
            Self::NoTopic => "no_topic",
        }
    }
}

/// What is known of the offsets of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Certainty {
    /// They were assigned, and the recipient has not confirmed them.
    Lost,
    /// They may have had no records, or none that the recipient still needed.
    Possible,
}

impl Certainty {
    /// The name in JSON and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Possible => "possible",
        }
    }
}

/// The kinds of [`Recipient`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecipientKind {
    /// Whoever had not read the records: the log itself has lost them.
    All,
    /// A mirror.
    Mirror,
    /// A forwarding MQTT bridge.
    Bridge,
    /// The bucket.
    Upload,
    /// A transform.
    Transform,
    /// A mirror's downlink. The offsets are the centre's.
    Downlink,
    /// A persistent MQTT session or shared subscription.
    MqttSession,
    /// The destination that had refused these dead letters.
    DeadLetters,
    /// Nobody yet. The entry is no loss, but keeps the cause of a deletion for readers that have no
    /// position with the partition, and find the records missing later.
    Nobody,
    /// The broker, of what an MQTT user has published.
    MqttUser,
    /// The broker, of what a bridge has received.
    IncomingBridge,
}

impl RecipientKind {
    /// The name in JSON and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Mirror => "mirror",
            Self::Bridge => "bridge",
            Self::Upload => "upload",
            Self::Transform => "transform",
            Self::Downlink => "downlink",
            Self::MqttSession => "mqtt_session",
            Self::DeadLetters => "dead_letters",
            Self::Nobody => "nobody",
            Self::MqttUser => "mqtt_user",
            Self::IncomingBridge => "incoming_bridge",
        }
    }

    /// Whether its entries count messages that were never stored, and so have no offsets.
    pub const fn is_refusal(self) -> bool {
        matches!(self, Self::MqttUser | Self::IncomingBridge)
    }
}

/// Who did not get the records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Recipient {
    /// Its kind.
    pub kind: RecipientKind,
    /// Its name; empty if the kind has none, or for a sum over several.
    pub name: String,
}

impl Recipient {
    /// Shortens a long name, and replaces control characters: clients choose their own ids.
    pub fn new(kind: RecipientKind, name: impl AsRef<str>) -> Self {
        let characters = name.as_ref().char_indices();
        let kept = characters.take_while(|(at, one)| at + one.len_utf8() <= LOSS_NAME_BYTES_MAX);
        let name = kept.map(|(_, one)| if one.is_control() { '?' } else { one });
        Self {
            kind,
            name: name.collect(),
        }
    }

    /// See [`RecipientKind::All`].
    pub fn all() -> Self {
        Self::new(RecipientKind::All, "")
    }
}

impl From<&Reader> for Recipient {
    fn from(reader: &Reader) -> Self {
        let kind = match reader.kind {
            ReaderKind::Mirror => RecipientKind::Mirror,
            ReaderKind::Bridge => RecipientKind::Bridge,
            ReaderKind::Upload => RecipientKind::Upload,
            ReaderKind::Transform => RecipientKind::Transform,
        };
        Self::new(kind, &reader.name)
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => formatter.write_str(self.kind.name()),
            name => write!(formatter, "{} {name}", self.kind.name()),
        }
    }
}

/// A partition, with the name that its topic had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostFrom {
    /// Topic id and partition.
    pub key: LogKey,
    /// Topic name.
    pub topic: String,
}

/// Offsets of one partition that one recipient did not get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// `None` in a count of refusals, and in a summary: the sum of entries for which the list had
    /// no space.
    pub source: Option<LostFrom>,
    /// Who did not get them.
    pub recipient: Recipient,
    /// Includes all the lost offsets. Empty if only their start is known.
    pub offsets: Range<i64>,
    /// How many of `offsets` are lost: all, unless ranges were merged. It is an estimate for
    /// offsets that were skipped as a precaution after damage.
    pub records: u64,
    /// Why.
    pub cause: Cause,
    /// How sure that is.
    pub certainty: Certainty,
    /// Timestamps of the first and the last batch, if they could be read.
    pub timestamps_ms: Option<(i64, i64)>,
    /// The wall clock when the entry was made, and when it last grew.
    pub recorded_ms: (i64, i64),
    /// It cancels an entry of another node, whose records have arrived after all.
    pub(super) is_withdrawal: bool,
    /// This node's total uptime when the entry last grew.
    #[serde(skip)]
    pub(super) uptime_ms: i64,
}

pub(super) fn length(offsets: &Range<i64>) -> u64 {
    u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0)
}

pub(super) fn intersection(one: &Range<i64>, other: &Range<i64>) -> Range<i64> {
    one.start.max(other.start)..one.end.min(other.end)
}

impl Loss {
    /// The certain loss of all `offsets`.
    pub fn new(source: LostFrom, recipient: Recipient, offsets: Range<i64>, cause: Cause) -> Self {
        Self {
            source: Some(source),
            recipient,
            records: length(&offsets),
            offsets,
            cause,
            certainty: Certainty::Lost,
            timestamps_ms: None,
            recorded_ms: (0, 0),
            is_withdrawal: false,
            uptime_ms: 0,
        }
    }

    /// One message of this sender that was acknowledged and not stored.
    pub(super) fn refusal(sender: Recipient, cause: Cause, wall_ms: i64) -> Self {
        assert!(sender.kind.is_refusal(), "other losses have offsets");
        Self {
            source: None,
            recipient: sender,
            offsets: 0..0,
            records: 1,
            cause,
            certainty: Certainty::Lost,
            timestamps_ms: None,
            recorded_ms: (wall_ms, wall_ms),
            is_withdrawal: false,
            uptime_ms: 0,
        }
    }

    /// The same with another certainty.
    #[must_use]
    pub fn with_certainty(self, certainty: Certainty) -> Self {
        Self { certainty, ..self }
    }

    /// Its partition; `None` for a summary.
    pub fn key(&self) -> Option<LogKey> {
        self.source.as_ref().map(|source| source.key)
    }

    /// Whether an unknown number of records from `offsets.start` on may be lost. Those offsets are
    /// assigned again or have been delivered, so the entry covers none.
    pub fn is_open_ended(&self) -> bool {
        self.source.is_some()
            && self.offsets.is_empty()
            && self.certainty == Certainty::Possible
            && matches!(
                self.cause,
                Cause::Recovery | Cause::CentreLost | Cause::TopicDeleted | Cause::SchemaLost
            )
    }

    /// See [`RecipientKind::Nobody`].
    pub fn is_cause_only(&self) -> bool {
        self.recipient.kind == RecipientKind::Nobody
    }

    /// Within one stream, an offset counts once.
    pub(super) fn stream(&self) -> (Option<LogKey>, &Recipient) {
        (self.key(), &self.recipient)
    }

    pub(super) fn touches(&self, other: &Self) -> bool {
        self.offsets.start <= other.offsets.end && other.offsets.start <= self.offsets.end
    }

    /// Whether one entry can stand for both.
    pub(super) fn can_merge(&self, other: &Self) -> bool {
        let class = |one: &Self| (one.cause, one.certainty, one.is_withdrawal);
        self.stream() == other.stream() && class(self) == class(other) && !self.is_open_ended()
    }

    /// Takes in an entry with which it shares no offset.
    pub(super) fn merge(&mut self, other: &Self) {
        let hull = |one: (i64, i64), other: (i64, i64)| (one.0.min(other.0), one.1.max(other.1));
        self.offsets.start = self.offsets.start.min(other.offsets.start);
        self.offsets.end = self.offsets.end.max(other.offsets.end);
        self.records = self.records.saturating_add(other.records);
        let timestamps = self.timestamps_ms.into_iter().chain(other.timestamps_ms);
        self.timestamps_ms = timestamps.reduce(hull);
        self.recorded_ms = hull(self.recorded_ms, other.recorded_ms);
        self.uptime_ms = self.uptime_ms.max(other.uptime_ms);
    }

    /// The parts of it below and above `removed`.
    pub fn without(self, removed: &Range<i64>) -> Vec<Self> {
        let shared = intersection(&self.offsets, removed);
        if shared.is_empty() {
            return vec![self];
        }
        let mut remaining = self.records.saturating_sub(length(&shared));
        let parts = [
            self.offsets.start..shared.start,
            shared.end..self.offsets.end,
        ];
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        let parts = parts.map(|offsets| {
            // Both ends of a merged range are lost.
            let records = remaining.clamp(1, length(&offsets));
            remaining = remaining.saturating_sub(records);
            Self {
                offsets,
                records,
                ..self.clone()
            }
        });
        parts.collect()
    }

    /// The parts of it that none of `others` covers. All are of its stream.
    pub(super) fn outside<'a>(self, others: impl IntoIterator<Item = &'a Self>) -> Vec<Self> {
        let mut parts = vec![self.clone()];
        for other in others.into_iter().filter(|other| other.touches(&self)) {
            let is_repeated = |part: &Self| {
                // Each loss of a schema begins at offset 0.
                let is_new = part.cause == Cause::SchemaLost
                    && !(other.cause == part.cause && other.is_recent(part.uptime_ms));
                part.is_open_ended() && part.offsets == other.offsets && !is_new
            };
            let distinct = parts.into_iter().filter(|part| !is_repeated(part));
            parts = distinct
                .flat_map(|part| part.without(&other.offsets))
                .collect();
        }
        parts
    }

    pub(super) fn is_recent(&self, uptime_ms: i64) -> bool {
        uptime_ms.saturating_sub(self.uptime_ms) < LOSS_WARNING_MS
    }

    /// False for what an operator has knowingly given up, and for records that a session may never
    /// have subscribed to. Refusals have a warning of their own, which names the client.
    pub(super) fn is_alarming(&self) -> bool {
        let is_requested = matches!(self.cause, Cause::Trim | Cause::TopicDeleted);
        let is_expected = match self.recipient.kind {
            RecipientKind::DeadLetters => is_requested,
            RecipientKind::Nobody | RecipientKind::MqttUser | RecipientKind::IncomingBridge => true,
            RecipientKind::MqttSession => self.certainty == Certainty::Possible,
            RecipientKind::All
            | RecipientKind::Mirror
            | RecipientKind::Bridge
            | RecipientKind::Upload
            | RecipientKind::Transform
            | RecipientKind::Downlink => false,
        };
        !is_expected && !matches!(self.cause, Cause::Forgotten | Cause::Recovery)
    }
}
