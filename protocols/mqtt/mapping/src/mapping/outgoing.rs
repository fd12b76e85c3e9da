//! From a Kafka topic to MQTT subscribers.
//!
//! What it is        the way back: rules `KAFKA-TOPIC -> MQTT-TOPIC [OPTION=VALUE ...]`, the
//!                   first one whose topic matches holds. The Kafka topic may end with `*`; the
//!                   MQTT topic may hold `{topic}` (the Kafka topic) and `{key}` (the record's).
//! What it is not    needed for what MQTT clients published: that carries its MQTT topic.
//! Invariants        1. what comes out is a valid MQTT topic name, or the record is passed over.
//! Source            docs/features/devices/device-commands.md#publish-rules.

use kafka_lite::catalog::{check_topic_name, is_internal};
use kafka_lite::record_batch::Record;
use mqtt_wire::filter::{is_disallowed, is_topic_name, overlap};
use mqtt_wire::message::Qos;
use serde::{Deserialize, Serialize};

use super::{RuleError, matches_pattern};
use crate::commands::expiry::parse_seconds;
use crate::limits::RULES_MAX;
use crate::record::StoredMessage;

/// All rules of the way back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outgoing {
    rules: Vec<OutgoingRule>,
}

/// Which Kafka topics, and what their records become. It is serialised without its expiry and its
/// [later options](Self::later_options), which older releases cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct OutgoingRule {
    kafka_topic: String,
    is_prefix: bool,
    parts: Vec<Part>,
    qos: Qos,
    pub(crate) expiry_seconds: Option<u32>,
    topic_source: Option<TopicSource>,
    retains: bool,
}

/// The option `topic=`: what names the message of a record that has the header `mqtt.topic`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicSource {
    /// The rule.
    Rule,
    /// That header.
    Header,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    KafkaTopic,
    Key,
}

impl Outgoing {
    /// Reads rules, one per line or separated by `;`. Empty lines and lines that begin with `//`
    /// are passed over.
    ///
    /// # Errors
    /// [`RuleError`] names the line and what is wrong in it.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let lines = text.split(['\n', ';']).map(str::trim);
        let rules = lines
            .filter(|line| !line.is_empty() && !line.starts_with("//"))
            .map(|line| {
                OutgoingRule::read(line).map_err(|reason| RuleError::Line {
                    line: line.to_owned(),
                    reason,
                })
            })
            .collect::<Result<Vec<_>, _>>()?;
        if rules.len() > RULES_MAX {
            return Err(RuleError::TooMany);
        }
        Ok(Self { rules })
    }

    /// The text that [`Outgoing::parse`] reads as these rules without their expiries.
    pub(crate) fn text(&self) -> String {
        Vec::from_iter(self.rules.iter().cloned().map(String::from)).join("\n")
    }

    /// The expiry of each rule, in seconds.
    pub fn expiries(&self) -> impl Iterator<Item = Option<u32>> {
        self.rules.iter().map(OutgoingRule::expiry_seconds)
    }

    /// Whether there is no rule.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub(crate) fn rules_mut(&mut self) -> &mut [OutgoingRule] {
        &mut self.rules
    }

    /// The rules in their order.
    #[must_use]
    pub fn rules(&self) -> &[OutgoingRule] {
        &self.rules
    }

    /// The rule for a Kafka topic.
    #[must_use]
    pub fn rule(&self, kafka_topic: &str) -> Option<&OutgoingRule> {
        self.rules.iter().find(|rule| rule.takes(kafka_topic))
    }

    /// Whether a Kafka topic holds desired state.
    #[must_use]
    pub fn retains(&self, kafka_topic: &str) -> bool {
        self.rule(kafka_topic).is_some_and(OutgoingRule::retains)
    }

    /// Whether a tombstone of this Kafka topic may delete a desired value in another partition,
    /// where compaction would leave that value. `topics` are all Kafka topics.
    #[must_use]
    pub fn may_delete_elsewhere(
        &self,
        kafka_topic: &str,
        partition_count: usize,
        topics: &mut dyn Iterator<Item = &str>,
    ) -> bool {
        let Some(rule) = self.rule(kafka_topic).filter(|rule| rule.retains()) else {
            return false;
        };
        let filter = rule.filter(kafka_topic);
        let mut others = topics.filter(|other| *other != kafka_topic && self.retains(other));
        partition_count > 1 || others.any(|other| self.may_feed(other, &filter))
    }

    /// Whether an MQTT topic belongs to the rule of a Kafka topic even while it has no record. That
    /// holds for keys of one level, so that `plant/{key}` does not take all topics of the plant.
    #[must_use]
    pub fn owns(&self, kafka_topic: &str, mqtt_topic: &str) -> bool {
        let depth = |topic: &str| topic.matches('/').count();
        self.rule(kafka_topic).is_some_and(|rule| {
            rule.parts != [Part::Key]
                && rule.may_name(kafka_topic, mqtt_topic)
                && depth(&rule.fill(kafka_topic, "")) == depth(mqtt_topic)
        })
    }

    /// Returns whether records of this Kafka topic may become messages that `filter` matches.
    #[must_use]
    pub fn may_feed(&self, kafka_topic: &str, filter: &str) -> bool {
        let rule = self.rule(kafka_topic);
        rule.is_some_and(|rule| overlap(&rule.filter(kafka_topic), filter))
    }
}

impl From<OutgoingRule> for String {
    fn from(rule: OutgoingRule) -> Self {
        format!("{} qos={}", rule.route(), rule.qos.level())
    }
}

impl TryFrom<String> for OutgoingRule {
    type Error = String;

    fn try_from(line: String) -> Result<Self, String> {
        Self::read(&line)
    }
}

impl OutgoingRule {
    pub(crate) fn qos(&self) -> Qos {
        self.qos
    }

    /// The name or the prefix of its Kafka topics.
    #[must_use]
    pub fn kafka_topic(&self) -> &str {
        &self.kafka_topic
    }

    /// Its Kafka topic, which may end with `*`.
    #[must_use]
    pub fn pattern(&self) -> String {
        let star = if self.is_prefix { "*" } else { "" };
        format!("{}{star}", self.kafka_topic)
    }

    /// `KAFKA-TOPIC -> MQTT-TOPIC`, without the options.
    #[must_use]
    pub fn route(&self) -> String {
        format!("{} -> {}", self.pattern(), self.fill("{topic}", "{key}"))
    }

    /// Whether it has a `{key}`, and gives this MQTT topic to a record without one.
    pub(crate) fn is_keyless_name(&self, kafka_topic: &str, mqtt_topic: &str) -> bool {
        self.parts.contains(&Part::Key) && self.fill(kafka_topic, "") == mqtt_topic
    }

    /// Whether it matches every Kafka topic that `other` does.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.takes(&other.kafka_topic) && (self.is_prefix || !other.is_prefix)
    }

    /// How long after its timestamp a record is still delivered.
    #[must_use]
    pub fn expiry_seconds(&self) -> Option<u32> {
        self.expiry_seconds
    }

    /// `None` leaves the choice to [`crate::commands::inherited`].
    #[must_use]
    pub fn topic_source(&self) -> Option<TopicSource> {
        self.topic_source
    }

    /// The option `retain=true`: the last record of each key is a retained message.
    #[must_use]
    pub fn retains(&self) -> bool {
        self.retains
    }

    /// Those of its options that release 0.5.0 does not know.
    #[must_use]
    pub fn later_options(&self) -> Vec<String> {
        let topic = self.topic_source.map(|source| match source {
            TopicSource::Rule => "topic=rule",
            TopicSource::Header => "topic=header",
        });
        let retain = self.retains.then_some("retain=true");
        topic.into_iter().chain(retain).map(str::to_owned).collect()
    }

    /// Whether some key would give a record of this Kafka topic this MQTT topic.
    pub(crate) fn may_name(&self, kafka_topic: &str, mqtt_topic: &str) -> bool {
        matches_pattern(&self.fill(kafka_topic, "*"), mqtt_topic)
    }

    fn read(line: &str) -> Result<Self, String> {
        let (kafka_topic, rest) = line
            .split_once("->")
            .ok_or("`KAFKA-TOPIC -> MQTT-TOPIC` is expected")?;
        let kafka_topic = kafka_topic.trim();
        let (name, is_prefix) = match kafka_topic.strip_suffix('*') {
            Some(prefix) => (prefix, true),
            None => (kafka_topic, false),
        };
        if !(is_prefix && name.is_empty()) {
            check_topic_name(name).map_err(|reason| format!("topic `{kafka_topic}`: {reason}"))?;
        }
        if !is_prefix && is_internal(name) {
            return Err(format!("topic `{kafka_topic}` belongs to the broker"));
        }
        let mut words = rest.split_whitespace();
        let template = words.next().ok_or("an MQTT topic is expected after ->")?;
        let mut rule = Self {
            kafka_topic: name.to_owned(),
            is_prefix,
            parts: read_parts(template)?,
            qos: Qos::AtLeastOnce,
            expiry_seconds: None,
            topic_source: None,
            retains: false,
        };
        words.try_for_each(|word| rule.read_option(word))?;
        if rule.retains && rule.expiry_seconds.is_some() {
            return Err(
                "retain=true takes no expiry: a value holds until it is replaced".to_owned(),
            );
        }
        if rule.retains && rule.topic_source == Some(TopicSource::Header) {
            return Err("retain=true takes no topic=header: the key names the topic".to_owned());
        }
        if !is_topic_name(&rule.fill("t", "k")) {
            return Err(format!("`{template}` is not a valid MQTT topic"));
        }
        Ok(rule)
    }

    pub(crate) fn read_option(&mut self, word: &str) -> Result<(), String> {
        match word.split_once('=') {
            Some(("qos", "0")) => self.qos = Qos::AtMostOnce,
            Some(("qos", "1")) => self.qos = Qos::AtLeastOnce,
            Some(("expiry", _)) if self.expiry_seconds.is_some() => {
                return Err("a second expiry".to_owned());
            }
            Some(("expiry", time)) => {
                let expected = || format!("`{word}`: a time such as 30s, 5m, 2h or 7d is expected");
                self.expiry_seconds = Some(parse_seconds(time).ok_or_else(expected)?);
            }
            Some(("topic", _)) if self.topic_source.is_some() => {
                return Err("a second topic=".to_owned());
            }
            Some(("topic", "rule")) => self.topic_source = Some(TopicSource::Rule),
            Some(("topic", "header")) => self.topic_source = Some(TopicSource::Header),
            Some(("retain", "true")) => self.retains = true,
            _ => {
                let options = "retain=true, topic=rule, topic=header, qos=0, qos=1 or expiry=TIME";
                return Err(format!("`{word}`: {options} is expected"));
            }
        }
        Ok(())
    }

    fn takes(&self, kafka_topic: &str) -> bool {
        if self.is_prefix {
            kafka_topic.starts_with(&self.kafka_topic)
        } else {
            kafka_topic == self.kafka_topic
        }
    }

    fn fill(&self, kafka_topic: &str, key: &str) -> String {
        let text = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            Part::KafkaTopic => kafka_topic.to_owned(),
            Part::Key => key.to_owned(),
        };
        self.parts.iter().map(text).collect()
    }

    /// A filter that matches the names that may come out of any of its Kafka topics.
    #[must_use]
    pub fn widest_filter(&self) -> String {
        let filter = self.filter(&self.pattern());
        match filter.split_once('*').filter(|_| self.is_prefix) {
            Some((start, _)) => match start.rsplit_once('/') {
                Some((levels, _)) => format!("{levels}/#"),
                None => "#".to_owned(),
            },
            None => filter,
        }
    }

    /// A filter that matches all names that may come out. A key may hold further levels.
    pub(crate) fn filter(&self, kafka_topic: &str) -> String {
        if !self.parts.contains(&Part::Key) {
            return self.fill(kafka_topic, "");
        }
        let before_key = self.parts.split(|part| *part == Part::Key).next();
        let before_key = Self {
            parts: before_key.unwrap_or_default().to_vec(),
            ..self.clone()
        };
        let text = before_key.fill(kafka_topic, "");
        let levels = text
            .rfind('/')
            .map_or("", |end| text.get(..=end).unwrap_or(""));
        format!("{levels}#")
    }

    /// The message that a record of this Kafka topic becomes; `None` if its key makes no MQTT
    /// topic. Signs that a topic name does not take become `_`; a record without key counts as one
    /// with an empty key.
    #[must_use]
    pub fn message(&self, kafka_topic: &str, record: &Record<'_>) -> Option<StoredMessage> {
        let key = String::from_utf8_lossy(record.key.unwrap_or_default());
        let is_bad = |sign: char| {
            is_disallowed(sign) || matches!(sign, '+' | '#' | char::REPLACEMENT_CHARACTER)
        };
        let topic = self.fill(kafka_topic, &key.replace(is_bad, "_"));
        is_topic_name(&topic).then(|| StoredMessage::of_kafka(record, topic.into(), self.qos))
    }
}

fn read_parts(template: &str) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('{') {
        let (name, behind) = after
            .split_once('}')
            .ok_or_else(|| format!("`{template}` has no }} after {{"))?;
        if !before.is_empty() {
            parts.push(Part::Text(before.to_owned()));
        }
        parts.push(match name {
            "topic" => Part::KafkaTopic,
            "key" => Part::Key,
            _ => return Err(format!("{{{name}}}: {{topic}} or {{key}} is expected")),
        });
        rest = behind;
    }
    if !rest.is_empty() {
        parts.push(Part::Text(rest.to_owned()));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use mqtt_wire::message::Qos;

    use super::Outgoing;
    use kafka_lite::record_batch::{BatchBuilder, BatchOptions, BatchView, DecompressLimits};

    const RULES: &str = "commands -> cmd/{key}; alerts.* -> alert/{topic} qos=0";

    /// Topic and quality of the message that a record with this key becomes.
    fn message(kafka_topic: &str, key: Option<&[u8]>) -> Option<(String, Qos)> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(5, key, Some(b"x"), &[]).unwrap();
        let batch = builder.finish().unwrap();
        let (view, _) = BatchView::split_first(&batch).unwrap().unwrap();
        let mut scratch = Vec::new();
        let mut records = view
            .records(&DecompressLimits::default(), &mut scratch)
            .unwrap();
        let outgoing = Outgoing::parse(RULES).unwrap();
        let rule = outgoing.rule(kafka_topic)?;
        let stored = rule.message(kafka_topic, &records.next().unwrap().unwrap())?;
        assert_eq!(
            (&stored.message.payload[..], stored.client_id),
            (&b"x"[..], None)
        );
        Some((stored.message.topic.to_string(), stored.message.qos))
    }

    #[test]
    fn a_record_becomes_a_message_of_the_first_rule_that_takes_its_topic() {
        let at_least = |topic: &str| Some((topic.to_owned(), Qos::AtLeastOnce));
        assert_eq!(message("commands", Some(b"pump/7")), at_least("cmd/pump/7"));
        assert_eq!(message("commands", Some(b"a+#\xff")), at_least("cmd/a___"));
        assert_eq!(message("commands", Some(b"a\r\n")), at_least("cmd/a__"));
        assert_eq!(message("commands", None), at_least("cmd/"));
        let alert = ("alert/alerts.fire".to_owned(), Qos::AtMostOnce);
        assert_eq!(message("alerts.fire", None), Some(alert));
        assert_eq!(message("commands2", None), None);
        assert_eq!(message("commands", Some(&[b'a'; 2000])), None, "too long");
    }

    #[test]
    fn a_subscription_reads_only_topics_whose_records_it_may_get() {
        let outgoing = Outgoing::parse(RULES).unwrap();
        for (kafka_topic, filter, expected) in [
            ("commands", "cmd/pump/7", true),
            ("commands", "cmd/+", true),
            ("commands", "#", true),
            ("commands", "other/#", false),
            ("alerts.fire", "alert/alerts.fire", true),
            ("alerts.fire", "alert/alerts.water", false),
            ("telemetry", "#", false),
        ] {
            let found = outgoing.may_feed(kafka_topic, filter);
            assert_eq!(found, expected, "{kafka_topic} {filter}");
        }
    }

    #[test]
    fn a_tombstone_deletes_elsewhere_only_if_partitions_share_desired_values() {
        let rules = "old -> set/{key} retain=true; new -> set/{key} retain=true; \
                     alone -> own/{key} retain=true; commands -> own/{key}";
        let rules = Outgoing::parse(rules).unwrap();
        for (topic, partition_count, expected) in [
            ("alone", 1, false),
            ("alone", 2, true),
            ("new", 1, true),
            ("commands", 2, false),
        ] {
            let mut topics = ["old", "new", "alone", "commands"].into_iter();
            let found = rules.may_delete_elsewhere(topic, partition_count, &mut topics);
            assert_eq!(found, expected, "{topic} with {partition_count}");
        }
    }

    #[test]
    fn a_wrong_rule_is_named() {
        for (text, word) in [
            ("a", "->"),
            ("a -> ", "MQTT topic"),
            ("a! -> b", "topic"),
            ("__consumer_offsets -> b", "broker"),
            ("a -> b/+", "MQTT topic"),
            ("a -> b/{client}", "{client}"),
            ("a -> b/{key", "}"),
            ("a -> b qos=2", "qos=2"),
            ("a -> b expiry=30", "such as 30s"),
            ("a -> b expiry=0s", "such as 30s"),
            ("a -> b expiry=99999d", "such as 30s"),
            ("a -> b expiry=1s expiry=2s", "second expiry"),
            ("a -> b retain=true expiry=2s", "no expiry"),
            ("a -> b topic=header retain=true", "no topic=header"),
        ] {
            let error = Outgoing::parse(text).unwrap_err().to_string();
            assert!(error.contains(word), "{text}: {error}");
        }
    }
}
