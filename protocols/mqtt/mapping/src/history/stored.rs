//! The history as entries of the catalog. A change adds its own spans and rewrites only the rules.

use std::collections::BTreeMap;

use kafka_lite::catalog::TopicId;
use kafka_lite::limits::ENTRY_OVERHEAD_BYTES;
use kafka_lite::serialize::append_postcard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Bypassed, History, Rules, Span};
use crate::mapping::{Mapping, Outgoing, OutgoingRule};

/// The space of the entries.
pub const SPACE: &str = "mqtt.rules";

const VERSION: u8 = 1;

/// The name of the value with the rules in force. The others are named by their catalog version.
const RULES: &str = "rules";

/// A longer value is split, to stay below the limit of an entry.
const PART_BYTES: usize = 60_000;

type Entries = BTreeMap<String, Vec<u8>>;

/// The incoming rules, the publish rules, and the bypassed transforms.
type StoredRules = (String, String, Vec<[String; 3]>);

/// The expiries of publish rules, in seconds. They follow the [`StoredRules`], where release 0.4.0
/// ignores them.
#[derive(Default, Serialize, Deserialize)]
struct Expiries {
    /// Of each rule in force.
    present: Vec<Option<u32>>,
    /// By the topic and the closing version of a span.
    spans: BTreeMap<(TopicId, u64), u32>,
}

/// The [later options](OutgoingRule::later_options) of publish rules, after the [`Expiries`].
#[derive(Default, Serialize, Deserialize)]
struct Options {
    present: Vec<Vec<String>>,
    spans: BTreeMap<(TopicId, u64), Vec<String>>,
}

fn read_options(rule: &mut OutgoingRule, words: Option<&Vec<String>>) -> Result<(), String> {
    words
        .into_iter()
        .flatten()
        .try_for_each(|word| rule.read_option(word))
}

impl History {
    /// Reads the entries, given in the order of their keys, which last changed at `version`.
    ///
    /// # Errors
    /// Which entry is unreadable, and why.
    pub fn decode<'a>(
        version: u64,
        entries: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Self, String> {
        let mut values: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
        for (key, part) in entries {
            let name = key.split_once('.').map_or(key, |(name, _)| name);
            values.entry(name).or_default().extend_from_slice(part);
        }
        let rules = values.remove(RULES).unwrap_or_default();
        let ((incoming, outgoing, bypassed), expiries): (StoredRules, Expiries) =
            decode_value(RULES, &rules).or_else(|_| {
                decode_value(RULES, &rules).map(|rules| (rules, Expiries::default()))
            })?;
        let options = decode_value::<(StoredRules, Expiries, Options)>(RULES, &rules)
            .map_or_else(|_| Options::default(), |(.., options)| options);
        let mapping = |text: &str| Mapping::parse(text).map_err(|error| error.to_string());
        let mut history = Self::unrecorded(Rules {
            incoming: mapping(&incoming)?,
            outgoing: Outgoing::parse(&outgoing).map_err(|error| error.to_string())?,
        });
        history.version = version;
        for (index, rule) in history.rules.outgoing.rules_mut().iter_mut().enumerate() {
            rule.expiry_seconds = expiries.present.get(index).copied().flatten();
            read_options(rule, options.present.get(index))?;
        }
        for [transform, topic, rules] in bypassed {
            let rules = mapping(&rules)?;
            history.bypassed.push(Bypassed {
                transform,
                topic,
                rules,
            });
        }
        for (name, value) in values {
            let (spans, replaced) = decode_value::<(Vec<(TopicId, Span)>, String)>(name, &value)
                .map(|(spans, replaced)| (spans, Some(replaced)))
                .or_else(|_| decode_value(name, &value).map(|spans| (spans, None)))?;
            if let (Some((_, span)), Some(text)) = (spans.first(), replaced) {
                history.replaced.insert(span.closed_at, mapping(&text)?);
            }
            for (topic_id, mut span) in spans {
                if let Some(rule) = &mut span.meaning.publish_rule {
                    rule.expiry_seconds = expiries.spans.get(&(topic_id, span.closed_at)).copied();
                    read_options(rule, options.spans.get(&(topic_id, span.closed_at)))?;
                }
                history.topics.entry(topic_id).or_default().push(span);
            }
        }
        history.topics.values_mut().for_each(Vec::shrink_to_fit);
        history.index_cuts();
        Ok(history)
    }

    /// All entries, by key.
    #[must_use]
    pub fn encode(&self) -> BTreeMap<String, Vec<u8>> {
        let mut entries = self.span_entries();
        let bypassed = self
            .bypassed
            .iter()
            .map(|one| (&one.transform, &one.topic, one.rules.text()));
        let (incoming, outgoing) = (self.rules.incoming.text(), self.rules.outgoing.text());
        let value = (incoming, outgoing, Vec::from_iter(bypassed));
        let (expiries, options) = self.expiries_and_options();
        if options.present.iter().any(|words| !words.is_empty()) || !options.spans.is_empty() {
            encode_value(&mut entries, RULES, &(value, expiries, options));
        } else if expiries.present.iter().any(Option::is_some) || !expiries.spans.is_empty() {
            encode_value(&mut entries, RULES, &(value, expiries));
        } else {
            encode_value(&mut entries, RULES, &value);
        }
        entries
    }

    fn expiries_and_options(&self) -> (Expiries, Options) {
        let mut expiries = Expiries::default();
        let mut options = Options::default();
        for rule in self.rules.outgoing.rules() {
            expiries.present.push(rule.expiry_seconds);
            options.present.push(rule.later_options());
        }
        for (topic_id, topic_spans) in &self.topics {
            for span in topic_spans {
                let Some(rule) = &span.meaning.publish_rule else {
                    continue;
                };
                let key = (*topic_id, span.closed_at);
                expiries
                    .spans
                    .extend(rule.expiry_seconds.map(|seconds| (key, seconds)));
                let words = rule.later_options();
                options
                    .spans
                    .extend((!words.is_empty()).then_some((key, words)));
            }
        }
        (expiries, options)
    }

    /// What the spans take of the catalog's limit.
    pub(super) fn span_bytes(&self) -> usize {
        let entries = self.span_entries().into_iter();
        let sizes = entries.map(|(key, value)| ENTRY_OVERHEAD_BYTES + key.len() + value.len());
        sizes.sum()
    }

    fn span_entries(&self) -> Entries {
        let mut changes: BTreeMap<u64, Vec<(&TopicId, &Span)>> = BTreeMap::new();
        for (topic_id, spans) in &self.topics {
            for span in spans {
                changes
                    .entry(span.closed_at)
                    .or_default()
                    .push((topic_id, span));
            }
        }
        let mut entries = Entries::new();
        for (version, spans) in changes {
            let name = format!("{version:016x}");
            match self.replaced.get(&version) {
                Some(rules) => encode_value(&mut entries, &name, &(spans, rules.text())),
                None => encode_value(&mut entries, &name, &spans),
            }
        }
        entries
    }
}

fn encode_value(entries: &mut Entries, name: &str, value: &impl Serialize) {
    let bytes = append_postcard(vec![VERSION], value);
    for (number, part) in bytes.chunks(PART_BYTES).enumerate() {
        entries.insert(format!("{name}.{number:02x}"), part.to_vec());
    }
}

fn decode_value<T: DeserializeOwned>(name: &str, value: &[u8]) -> Result<T, String> {
    match value.split_first() {
        Some((&VERSION, rest)) => {
            postcard::from_bytes(rest).map_err(|error| format!("entry {name}: {error:?}"))
        }
        Some((other, _)) => Err(format!("entry {name} has the unknown version {other}")),
        None => Err(format!("entry {name} is missing")),
    }
}
