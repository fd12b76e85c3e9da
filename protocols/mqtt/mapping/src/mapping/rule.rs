//! One rule of the mapping.

use jiff::tz::TimeZone;
use json_fields::Path;
use kafka_lite::catalog::{check_topic_name, is_internal};
use mqtt_wire::filter::{captures, diverge, is_topic_filter, overlap};
use thiserror::Error;

use super::compare::{intersection, matches_pattern};
use super::fields::Fields;
use super::template::{Filling, Template, foreign_placeholder};
use super::time::parse_zone;
use super::words::words;
use super::{CATCH_ALL_TOPIC, DeviceTime, Publisher, Target};
use crate::limits::{RULE_HEADERS_MAX, RULES_MAX};
use crate::record::RESERVED;

/// Bytes of a Kafka topic name.
const NAME_BYTES_MAX: usize = 249;

/// Says that a rule is meant to route its messages past a transform.
const UNTRANSFORMED: &str = "untransformed=true";

/// A filter, and where its messages go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    text: String,
    filter: String,
    topic: Template,
    key: Template,
    headers: Vec<(String, Template)>,
    time: Option<Path>,
    /// That of the times which have none.
    zone: Option<TimeZone>,
    /// The paths of the headers, the key and the time, in this order.
    paths: Vec<Path>,
}

/// What is wrong with a rule.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RuleError {
    /// In one line.
    #[error("rule `{line}`: {reason}")]
    Line {
        /// The rule.
        line: String,
        /// What is wrong in it.
        reason: String,
    },
    /// More than [`RULES_MAX`].
    #[error("more than {RULES_MAX} rules")]
    TooMany,
}

impl Rule {
    /// Reads one line.
    pub(super) fn parse(line: &str) -> Result<Self, RuleError> {
        Self::read(line).map_err(|reason| RuleError::Line {
            line: line.to_owned(),
            reason: match advice(line) {
                Some(advice) => format!("{reason}; {advice}"),
                None => reason,
            },
        })
    }

    fn read(line: &str) -> Result<Self, String> {
        let (filter, rest) = line
            .split_once("->")
            .ok_or("`FILTER -> TOPIC` is expected")?;
        let filter = filter.trim();
        if !is_topic_filter(filter) || filter.starts_with("$share/") {
            return Err(format!("`{filter}` is not a valid topic filter"));
        }
        let wildcards = filter
            .split('/')
            .filter(|level| matches!(*level, "+" | "#"))
            .count();
        let mut words = words(rest).into_iter();
        let topic = words.next().ok_or("a topic is expected after ->")?;
        let topic = read_topic(topic, wildcards)?;
        let mut key = None;
        let mut time = None;
        let mut zone = None;
        let mut headers = Vec::new();
        for word in words.filter(|word| *word != UNTRANSFORMED) {
            let (name, value) = word.split_once('=').ok_or_else(|| {
                format!("`{word}`: key=..., time=..., zone=... or header.NAME=... is expected")
            })?;
            let template = Template::parse(value, wildcards)?;
            match name.strip_prefix("header.") {
                Some(header) if header.as_bytes().starts_with(RESERVED) => {
                    return Err(format!("`{name}`: headers `mqtt.…` are the broker's own"));
                }
                None if name == "key" && key.is_some() => return Err("a second key".to_owned()),
                Some(header) => headers.push((header.to_owned(), template)),
                None if name == "key" => key = Some(template),
                None if name == "time" && time.is_some() => return Err("a second time".to_owned()),
                None if name == "time" => {
                    let expected = || format!("`{word}`: time={{json:PATH}} is expected");
                    time = Some(template.into_only_path().ok_or_else(expected)?);
                }
                None if name == "zone" && zone.is_some() => return Err("a second zone".to_owned()),
                None if name == "zone" => zone = Some(parse_zone(value)?),
                None if name == "untransformed" => {
                    return Err(format!("`{word}`: write {UNTRANSFORMED}, or leave it out"));
                }
                None => {
                    return Err(format!(
                        "`{name}`: key, time, zone or header.NAME is expected"
                    ));
                }
            }
        }
        if headers.len() > RULE_HEADERS_MAX {
            return Err(format!("more than {RULE_HEADERS_MAX} headers"));
        }
        if zone.is_some() && time.is_none() {
            return Err("zone= has no effect without time={json:PATH}".to_owned());
        }
        let key = key.map_or_else(|| Template::parse("{topic}", 0), Ok)?;
        let templates = headers.iter().map(|(_, template)| template).chain([&key]);
        let paths = templates.flat_map(Template::payload_paths).chain(&time);
        let paths = paths.cloned().collect();
        Ok(Self {
            text: line.to_owned(),
            filter: filter.to_owned(),
            topic,
            key,
            headers,
            time,
            zone,
            paths,
        })
    }

    /// Fills an empty target if the rule matches the message, and returns whether it does.
    pub(super) fn fill(
        &self,
        target: &mut Target,
        topic: &str,
        publisher: Publisher<'_>,
        payload: &[u8],
    ) -> bool {
        if diverge(&self.filter, topic) {
            return false;
        }
        let Some(wildcards) = &captures(&self.filter, topic) else {
            return false;
        };
        let filling = Filling {
            topic,
            publisher,
            wildcards,
        };
        put_valid_name(&mut target.topic, self.topic.fill(&filling));
        target.reads_payload = self.reads_payload();
        let fields = Fields::find(&self.paths, payload);
        target.reads_time = self.time.is_some();
        target.time = self.time_in(&fields, payload);
        if !self.key.write(&filling, &fields, &mut target.key) {
            // The topic alone would merge the devices that share it.
            match self.key.has_any_field(&fields) {
                true => target.key.insert_str(0, &format!("{topic}/")),
                false => topic.clone_into(&mut target.key),
            }
            target.lacks_field = true;
        }
        // An empty message deletes a retained one.
        if target.reads_payload && !payload.is_empty() && self.key_paths().next().is_some() {
            target.has_key_fields = Some(!target.lacks_field);
        }
        for (name, template) in &self.headers {
            let write_value = |text: &mut String| template.write(&filling, &fields, text);
            target.lacks_field |= !target.headers.push(name, write_value);
        }
        true
    }

    /// What its `time=` finds in a payload.
    #[must_use]
    pub fn read_time(&self, payload: &[u8]) -> DeviceTime {
        self.time_in(&Fields::find(&self.paths, payload), payload)
    }

    fn time_in(&self, fields: &Fields<'_>, payload: &[u8]) -> DeviceTime {
        if self.time.is_none() || payload.is_empty() {
            return DeviceTime::Unwanted;
        }
        DeviceTime::read(fields.last_text(&mut Vec::new()), self.zone.as_ref())
    }

    /// The path of its `time=`.
    #[must_use]
    pub fn time_path(&self) -> Option<&str> {
        self.time.as_ref().map(Path::as_str)
    }

    /// The paths of the payload's fields that it copies into the key or into headers.
    pub fn payload_paths(&self) -> impl Iterator<Item = &str> {
        let headers = self.headers.iter().map(|(_, template)| template);
        let paths = headers.chain([&self.key]).flat_map(Template::payload_paths);
        paths.map(Path::as_str)
    }

    /// The value of its `zone=`, as it was written.
    #[must_use]
    pub fn zone_name(&self) -> Option<&str> {
        let (_, options) = self.text.split_once("->")?;
        let mut words = options.split_whitespace();
        words.find_map(|word| word.strip_prefix("zone="))
    }

    /// Those of the key.
    pub fn key_paths(&self) -> impl Iterator<Item = &str> {
        self.key.payload_paths().map(Path::as_str)
    }

    /// Whether its key or a header has such a path.
    #[must_use]
    pub fn reads_payload(&self) -> bool {
        self.paths.len() > usize::from(self.time.is_some())
    }

    /// What to write instead of another product's placeholder, which counts as plain text here.
    #[must_use]
    pub fn advice(&self) -> Option<String> {
        advice(&self.text)
    }

    /// The names of its headers that contain `{user}`.
    pub(super) fn user_headers(&self) -> impl Iterator<Item = &str> {
        let headers = self.headers.iter().filter(|(_, value)| value.has_user());
        headers.map(|(name, _)| name.as_str())
    }

    /// Whether a message of this rule may go to this topic.
    pub(super) fn may_make(&self, kafka_topic: &str) -> bool {
        self.topic.could_be(kafka_topic) || kafka_topic == CATCH_ALL_TOPIC
    }

    /// Whether the name of its Kafka topic depends on the message.
    pub(super) fn has_variable_topic(&self) -> bool {
        !self.topic.is_fixed()
    }

    /// Whether a message that the rule and `filter` both match may get this Kafka topic.
    pub(super) fn may_route(&self, kafka_topic: &str, filter: &str) -> bool {
        if !self.topic.could_be(kafka_topic) || !overlap(&self.filter, filter) {
            return false;
        }
        // A name of the maximum length may have lost its end.
        let is_unknown = self.topic.is_fixed() || kafka_topic.len() >= NAME_BYTES_MAX;
        let pattern = (!is_unknown).then(|| self.topic_pattern(filter)).flatten();
        pattern.is_none_or(|pattern| matches_pattern(&pattern, kafka_topic))
    }

    /// The Kafka topic of the messages that `filter` matches, with `*` for what they differ in.
    #[must_use]
    pub fn topic_pattern(&self, filter: &str) -> Option<String> {
        let common = intersection(&self.filter, filter)?;
        let filling = Filling {
            topic: &common,
            publisher: Publisher {
                client_id: "+",
                user: Some("+"),
            },
            wildcards: &captures(&self.filter, &common)?,
        };
        // `a/#` also matches `a`, which has no separator.
        let name = String::from_iter(self.topic.fill(&filling)).replace("/#", "#");
        let character = |character| match character {
            '+' | '#' => '*',
            other => legal_character(other),
        };
        Some(name.chars().map(character).collect())
    }

    /// Not a field, because the nodes of a cluster compare the `Debug` form of their rules.
    pub(super) fn is_untransformed(&self) -> bool {
        let options = self.text.split_once("->").map_or("", |(_, rest)| rest);
        words(options).contains(&UNTRANSFORMED)
    }

    /// The filter.
    #[must_use]
    pub fn filter(&self) -> &str {
        &self.filter
    }

    /// Its Kafka topic, unless that depends on the message.
    #[must_use]
    pub fn fixed_topic(&self) -> Option<String> {
        self.topic.is_fixed().then(|| self.topic.fixed_text())
    }

    /// `FILTER -> TOPIC`, without the options.
    #[must_use]
    pub fn route(&self) -> String {
        let rest = self.text.split_once("->").map_or("", |(_, rest)| rest);
        let topic = rest.split_whitespace().next().unwrap_or_default();
        format!("{} -> {topic}", self.filter)
    }

    /// The rule as it was written.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

fn advice(line: &str) -> Option<String> {
    let (_filter, target) = line.split_once("->")?;
    foreign_placeholder(target)
}

fn read_topic(text: &str, wildcards: usize) -> Result<Template, String> {
    let template = Template::parse(text, wildcards)?;
    if template.payload_paths().next().is_some() {
        return Err(format!(
            "topic `{text}`: only a key, a header or the time can come from the payload"
        ));
    }
    let fixed = template.fixed_text();
    let is_legal = |sign: char| sign.is_ascii_alphanumeric() || matches!(sign, '.' | '_' | '-');
    if !fixed.chars().all(is_legal) {
        return Err(format!(
            "topic `{text}`: letters, digits, '.', '_' and '-' are expected"
        ));
    }
    if template.is_fixed() {
        check_topic_name(&fixed).map_err(|reason| format!("topic `{text}`: {reason}"))?;
        if is_internal(&fixed) {
            return Err(format!("topic `{text}` belongs to the broker"));
        }
    }
    Ok(template)
}

/// A name that Kafka accepts: `/` becomes `.`, any other foreign sign `_`; what is still no name
/// becomes the catch-all.
fn put_valid_name<'a>(name: &mut String, pieces: impl Iterator<Item = &'a str>) {
    name.extend(
        pieces
            .flat_map(str::chars)
            .map(legal_character)
            .take(NAME_BYTES_MAX),
    );
    if check_topic_name(name).is_err() || name.starts_with("__") {
        CATCH_ALL_TOPIC.clone_into(name);
    }
}

fn legal_character(character: char) -> char {
    match character {
        '/' => '.',
        'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '-' => character,
        _ => '_',
    }
}
