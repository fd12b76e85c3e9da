//! The message that a stored record is, for subscribers and bridges alike.
//!
//! A transform's output and a dead letter are *derived*: they copy the headers of a message that is
//! delivered from its own topic. They are recognised by what is stored with them, so that neither
//! the name of their topic nor the deletion of the transform makes them messages again.

use std::borrow::Cow;

use kafka_lite::catalog::is_internal;
use kafka_lite::producer::Watermark;
use kafka_lite::record_batch::{BatchHeader, Record};
use mqtt_wire::filter::{is_topic_name, matches};

use super::{ANY_TOPIC, Basis, History, Span, span_at};
use crate::commands::expiry::shorter;
use crate::commands::inherited::{is_inherited, is_unchanged_reading};
use crate::mapping::{Mapping, OutgoingRule, TopicSource};
use crate::partition::PartitionName;
use crate::record::{CLIENT, Provenance, RETAIN, StoredMessage, TOPIC};

/// Reads the records of one partition.
#[derive(Debug)]
pub struct Decoder<'a> {
    topic: &'a str,
    partition: i32,
    spans: &'a [Span],
    incoming: &'a Mapping,
    present_rule: Option<&'a OutgoingRule>,
    /// Under any rules, because a home of an older release stores messages without a cut. Retained
    /// messages are read from an internal topic.
    has_publishers: bool,
    /// From this offset on, a record that was stored without a publish rule has the next rule.
    unnamed_from: i64,
}

/// A publish rule applies to a record, but cannot name its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its key gives no valid MQTT topic name")]
pub struct UnnamedRecord;

/// What a publish rule makes of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Publication {
    /// A message with the intended MQTT topic.
    Named,
    /// The rule needs a key, and the record has none that names a topic.
    Unnamed,
}

/// Whether a mirror, a bridge or a transform has put this record aside.
#[must_use]
pub fn is_dead_letter(topic: &str, record: &Record<'_>) -> bool {
    let mut headers = record.headers;
    topic.ends_with(".dead-letter") && headers.any(|header| header.key == b"_error")
}

impl History {
    /// The decoder for a partition of the topic with this name.
    #[must_use]
    pub fn decoder<'a>(&'a self, topic: &'a str, name: PartitionName) -> Decoder<'a> {
        let spans = self.spans(&name.topic_id);
        Decoder {
            topic,
            partition: name.partition,
            spans,
            unnamed_from: i64::MAX,
            incoming: &self.rules.incoming,
            present_rule: self.rules.outgoing.rule(topic),
            has_publishers: is_internal(topic)
                || self.rules.incoming.may_make(topic)
                || spans.iter().any(|span| span.meaning.has_publishers),
        }
    }
}

impl Decoder<'_> {
    /// A bridge also forwards the records from before their topic got its publish rule, as a new
    /// bridge forwards history. For a subscriber they might be commands that nobody has published.
    ///
    /// In the copy of a downlink, those from before its first rule are commands of any age, because
    /// only a topic with a rule has its history held.
    #[must_use]
    pub fn for_bridge(self, is_downlink: bool) -> Self {
        let first = self.spans.first().filter(|_| is_downlink);
        Self {
            unnamed_from: first.map_or(0, |span| span.end(self.partition)),
            ..self
        }
    }

    /// Whether it is a users' topic that any rules have named.
    #[must_use]
    pub fn has_messages(&self) -> bool {
        !is_internal(self.topic)
            && (self.has_publishers || self.present_rule.is_some() || !self.spans.is_empty())
    }

    /// The topic of [`Self::message`], without an allocation for a message of an MQTT client.
    #[must_use]
    pub fn topic<'a>(&self, batch: &BatchHeader, record: &Record<'a>) -> Option<Cow<'a, str>> {
        if let Some(name) = self.borrowed_topic(batch, record) {
            return Some(name.into());
        }
        let stored = self.message(batch, record).ok()??;
        Some(stored.message.topic.to_string().into())
    }

    /// The topic of [`Self::message`] if the record names it, and no publish rule can replace it.
    #[must_use]
    pub fn borrowed_topic<'a>(&self, batch: &BatchHeader, record: &Record<'a>) -> Option<&'a str> {
        let span = span_at(self.spans, self.partition, record.offset);
        let had_rule = span.is_some_and(|span| span.meaning.publish_rule.is_some());
        let has_rule = had_rule || self.present_rule.is_some();
        if !self.has_publishers || has_rule || self.is_derived(batch, record) {
            return None;
        }
        let header = record.headers.filter(|header| header.key == TOPIC).last()?;
        let name = std::str::from_utf8(header.value?).ok();
        name.filter(|name| is_topic_name(name))
    }

    fn is_derived(&self, batch: &BatchHeader, record: &Record<'_>) -> bool {
        Watermark::is_transform(batch.producer_id) || is_dead_letter(self.topic, record)
    }

    /// `None` if the record is no message.
    ///
    /// # Errors
    /// [`UnnamedRecord`].
    pub fn message(
        &self,
        batch: &BatchHeader,
        record: &Record<'_>,
    ) -> Result<Option<StoredMessage>, UnnamedRecord> {
        let span = span_at(self.spans, self.partition, record.offset);
        let rule = span.map_or(self.present_rule, |one| one.meaning.publish_rule.as_ref());
        let is_unnamed = span.is_some_and(|one| one.basis == Basis::Unnamed);
        let rule = rule.filter(|_| !is_unnamed || record.offset >= self.unnamed_from);
        // A desired value may be older than its rule, and is no message after that rule.
        let retaining_rule = self.present_rule.filter(|rule| rule.retains());
        let rule = retaining_rule.or_else(|| rule.filter(|rule| !rule.retains()));
        let is_derived = self.is_derived(batch, record);
        let may_name_itself = !is_derived && (self.has_publishers || rule.is_some());
        let named = may_name_itself
            .then(|| StoredMessage::read(record))
            .flatten();
        let stored = match (named, rule) {
            (named, None) => named,
            (Some(named), Some(_)) if self.is_of_local_client(&named) => Some(named),
            (_, Some(rule)) if retaining_rule.is_some() => Some(self.desired_value(rule, record)?),
            (named, Some(rule)) => {
                let mut stored = self.apply_rule(rule, record, named)?;
                if is_derived {
                    stored.message.qos = rule.qos();
                } else if !is_forwarded_message(record, &stored) {
                    // A command may have inherited the arrival of a reading.
                    stored.timestamp_ms = record.timestamp;
                }
                Some(stored)
            }
        };
        Ok(stored.filter(|stored| stored.provenance != Provenance::Repeated))
    }

    /// `None` unless the present publish rule applies to the record.
    #[must_use]
    pub fn publication(&self, batch: &BatchHeader, record: &Record<'_>) -> Option<Publication> {
        let rule = self.present_rule?;
        match self.message(batch, record) {
            Ok(Some(stored)) if self.is_of_local_client(&stored) => None,
            Ok(None) => None,
            Ok(Some(stored)) if !rule.is_keyless_name(self.topic, &stored.message.topic) => {
                Some(Publication::Named)
            }
            Ok(Some(_)) | Err(UnnamedRecord) => Some(Publication::Unnamed),
        }
    }

    fn desired_value(
        &self,
        rule: &OutgoingRule,
        record: &Record<'_>,
    ) -> Result<StoredMessage, UnnamedRecord> {
        let mut stored = rule.message(self.topic, record).ok_or(UnnamedRecord)?;
        stored.message.qos = rule.qos();
        stored.message.retain = true;
        if let Some(properties) = &mut stored.message.properties {
            properties.expiry_seconds = None;
        }
        stored.provenance = Provenance::Desired;
        Ok(stored)
    }

    /// Whether a Kafka producer has set the header `mqtt.retain`, which retains nothing.
    #[must_use]
    pub fn ignores_retain(&self, record: &Record<'_>) -> bool {
        let header = |key: &[u8]| { record.headers }.find(|header| header.key == key);
        header(CLIENT).is_none()
            && header(RETAIN).is_some_and(|header| header.value != Some(b"false"))
            && !self.present_rule.is_some_and(OutgoingRule::retains)
    }

    /// Whether the present or earlier MQTT rules store such a message in this topic.
    fn is_of_local_client(&self, stored: &StoredMessage) -> bool {
        let is_local = stored.client_id.is_some() && stored.provenance == Provenance::Local;
        if !self.has_publishers || !is_local {
            return false;
        }
        let topic = &stored.message.topic;
        let earlier = self.spans.iter().filter(|span| span.meaning.has_publishers);
        let mut earlier_filters = earlier.flat_map(|span| &span.meaning.filters);
        is_internal(self.topic)
            || self.incoming.may_feed(self.topic, topic)
            || earlier_filters.any(|filter| filter == ANY_TOPIC || matches(filter, topic))
    }

    /// The message of a Kafka producer's record. `named` is what its own headers make of it.
    fn apply_rule(
        &self,
        rule: &OutgoingRule,
        record: &Record<'_>,
        named: Option<StoredMessage>,
    ) -> Result<StoredMessage, UnnamedRecord> {
        let by_rule = || rule.message(self.topic, record).ok_or(UnnamedRecord);
        // An added option also applies to the commands that are waiting.
        let source = rule
            .topic_source()
            .or_else(|| self.present_rule?.topic_source());
        let mut stored = match (named, source) {
            (Some(named), Some(TopicSource::Header)) => named,
            (Some(named), None) if !is_inherited(record) => named,
            (Some(named), _) if named.client_id.is_some() || source.is_none() => {
                without_reading(by_rule()?, rule)
            }
            (Some(_) | None, _) => by_rule()?,
        };
        // A new or shorter expiry also applies to the commands that are waiting.
        let present_expiry = self.present_rule.and_then(OutgoingRule::expiry_seconds);
        if let Some(seconds) = shorter(rule.expiry_seconds(), present_expiry) {
            stored.limit_expiry(seconds);
        }
        Ok(stored)
    }
}

/// Whether it is the message of another site's MQTT client, under that client's topic.
fn is_forwarded_message(record: &Record<'_>, stored: &StoredMessage) -> bool {
    stored.client_id.is_some()
        && stored.provenance != Provenance::Local
        && is_unchanged_reading(record)
}

/// Removes what describes only the reading whose headers a command has inherited. The correlation
/// data stays, because the command may be a response.
fn without_reading(mut stored: StoredMessage, rule: &OutgoingRule) -> StoredMessage {
    stored.message.qos = rule.qos();
    if let Some(properties) = &mut stored.message.properties {
        properties.payload_is_utf8 = None;
        properties.content_type = None;
        properties.response_topic = None;
    }
    stored
}
