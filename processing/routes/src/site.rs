//! Everything that decides where records go, and which destination reads which topic.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use kafka_lite::catalog::{CatalogSnapshot, Topic};
use kafka_lite::order::CollectByInsert;
use kafka_lite::topic_config::{ConfigMap, is_tiered};
use mqtt_mapping::history::{self, History, Rules};
use mqtt_mapping::mapping::{CATCH_ALL_TOPIC, Mapping, Outgoing, matches_pattern};
use mqtt_mapping::partition::PartitionName;
use serde::{Deserialize, Serialize};
use transform::chain::combined_id;
use transform::redaction::{DEAD_LETTER_SUFFIX, Lineage, REQUESTED_SUFFIX, copied_topic};
use transform::{Definition, Place};

use crate::baseline::Baseline;
use crate::protection::Protection;
use crate::read_redaction::digest;

/// A bridge shortens a longer topic name before it adds the suffix of dead letters.
const SOURCE_BYTES_MAX: usize = 249 - DEAD_LETTER_SUFFIX.len();

/// A way off the site.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// The mirror of this name.
    Mirror(String),
    /// The bridge of this name.
    Bridge(String),
    /// The bucket, for the records of tiered topics.
    Bucket,
    /// The bucket, for the retained MQTT messages in the site's saved state.
    RetainedBackup,
}

impl fmt::Display for Destination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mirror(name) => write!(formatter, "mirror {name}"),
            Self::Bridge(name) => write!(formatter, "bridge {name}"),
            Self::Bucket => formatter.write_str("the bucket"),
            Self::RetainedBackup => formatter.write_str("the bucket's backup of retained messages"),
        }
    }
}

impl Destination {
    /// How the owner allows it an unredacted topic on purpose.
    pub(crate) fn permission(&self, topic: &str) -> String {
        match self {
            Self::Mirror(_) | Self::Bridge(_) => {
                format!("to allow it, add unredacted = [\"{topic}\"] to {self}")
            }
            Self::Bucket | Self::RetainedBackup => {
                format!("to allow it, set tier.unredacted = [\"{topic}\"] and restart")
            }
        }
    }
}

/// A configured destination.
#[derive(Clone, Debug)]
pub struct Uplink {
    /// Which destination it is.
    pub destination: Destination,
    /// The `bootstrap` of a mirror, the `address` of a bridge, or the name of the bucket.
    pub addresses: Vec<String>,
    /// The `topics` of a mirror, or the `forward` filters of a bridge.
    pub selection: Vec<String>,
    /// The `local.topics` of a mirror: patterns of the topics that it lacks on purpose.
    pub local: Vec<String>,
    /// The key `unredacted`: patterns of the topics that it may get with redacted fields.
    pub unredacted: Vec<String>,
}

/// Begins a pattern of `local.topics` in a stored selection. No topic has it in its name.
pub(crate) const LOCAL_MARK: char = '!';

impl Uplink {
    pub(crate) fn stored_selection(&self) -> Vec<String> {
        let local = self.local.iter().map(|it| format!("{LOCAL_MARK}{it}"));
        self.selection.iter().cloned().chain(local).collect()
    }

    pub(crate) fn keeps_local(&self, topic: &str) -> bool {
        let mut patterns = self.local.iter();
        patterns.any(|pattern| matches_pattern(pattern, topic))
    }

    pub(crate) fn allows(&self, topic: &str) -> bool {
        let mut patterns = self.unredacted.iter();
        patterns.any(|pattern| is_within(topic, pattern))
    }
}

/// What a bridge receives, and how it renames those MQTT topics before the rules apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The name of the bridge.
    pub bridge: String,
    /// `filters`
    pub filters: Vec<String>,
    /// `topic.strip`
    pub strip: String,
    /// `topic.prefix`
    pub prefix: String,
}

/// Whether the mirror with the first name forwards the topic with the second.
pub(crate) type MirrorSelector = Arc<dyn Fn(&str, &str) -> bool + Send + Sync>;

/// The part of a node's configuration that decides routes.
pub struct Settings {
    /// `mqtt.rules`
    pub rules: Mapping,
    /// `mqtt.publish.rules`
    pub publish_rules: Outgoing,
    /// The bridges that receive messages.
    pub subscriptions: Vec<Subscription>,
    /// The mirrors, the bridges that forward messages, and both uses of the bucket.
    pub uplinks: Vec<Uplink>,
    /// The mirrors' own choice of topics.
    pub is_mirrored: MirrorSelector,
}

/// The deployed and the declared transforms.
#[derive(Clone, Debug, Default)]
pub struct TransformList {
    /// All definitions. Those of one topic and place are in the order in which they run.
    pub definitions: Vec<Definition>,
    /// The input and output topic of each copy that inherits a redaction on a mirror.
    pub copies: Vec<(String, String)>,
    /// The hash of each transform's module, by the name of the transform.
    pub modules: Vec<(String, transform::ModuleHash)>,
}

impl TransformList {
    /// Changes with any `redact` or `keep`; 0 without one.
    #[must_use]
    pub fn redactions_id(&self) -> u64 {
        let all = self.definitions.iter();
        let redactions = all.filter(|transform| transform.removes_members());
        combined_id(redactions.map(digest)).unwrap_or(0)
    }
}

/// The settings, transforms and topics of a site at one moment.
pub struct Site {
    pub(crate) settings: Settings,
    pub(crate) transforms: TransformList,
    pub(crate) catalog: Arc<CatalogSnapshot>,
    /// The rules under which stored messages were written.
    pub(crate) history: History,
    /// The inputs of transforms on ingest that hold records, or may do so.
    pub(crate) written_topics: Vec<String>,
    /// The protections of the node's last routes, which may not be stored yet.
    pub(crate) recent_protections: Vec<Protection>,
    /// Each mirror with a private topic that its wildcard leaves out. They are only shown: the
    /// checks assume that it is sent, because a node of release 0.3.0 may still select it.
    pub(crate) left_out: Vec<(String, String)>,
    /// The gateway has sent nothing yet, and waits for its ordered settings.
    pub(crate) is_new: bool,
    /// See [`Site::expecting_topics`].
    pub(crate) expects_topics: bool,
}

impl Site {
    /// Combines the parts of a site.
    #[must_use]
    pub fn new(
        settings: Settings,
        transforms: TransformList,
        catalog: Arc<CatalogSnapshot>,
    ) -> Self {
        let version = catalog.entries_changed_at(history::SPACE);
        let stored =
            (version > 0).then(|| History::decode(version, catalog.entries(history::SPACE)));
        let history = stored.and_then(Result::ok);
        Self {
            history: history.unwrap_or_else(|| History::unrecorded(Rules::default())),
            settings,
            transforms,
            catalog,
            written_topics: Vec::new(),
            recent_protections: Vec::new(),
            left_out: Vec::new(),
            is_new: false,
            expects_topics: false,
        }
    }

    /// Adds which topics hold records, so that a new redaction on ingest protects those too.
    /// `recent` is the node's last baseline: records that came after it have passed its redactions.
    #[must_use]
    pub fn with_records(
        mut self,
        has_records: impl Fn(&Topic) -> bool,
        recent: Option<&Baseline>,
    ) -> Self {
        for transform in &self.transforms.definitions {
            let topic = self.catalog.topic(&transform.input_topic);
            if transform.on == Place::Ingest && topic.is_some_and(|topic| has_records(topic)) {
                self.written_topics.push(transform.input_topic.clone());
            }
        }
        if let Some(recent) = recent {
            self.recent_protections.clone_from(&recent.protections);
        }
        self
    }

    /// Adds each mirror with a private topic that its wildcard leaves out.
    #[must_use]
    pub fn with_left_out(self, left_out: Vec<(String, String)>) -> Self {
        Self { left_out, ..self }
    }

    /// Says whether the gateway has sent nothing yet, and waits for its ordered settings.
    #[must_use]
    pub fn on_new_gateway(self, is_new: bool) -> Self {
        Self { is_new, ..self }
    }

    /// Judges a change as if the redacted topics existed, as they did on the previous card.
    #[must_use]
    pub fn expecting_topics(self, expects_topics: bool) -> Self {
        Self {
            expects_topics,
            ..self
        }
    }

    pub(crate) fn uplink(&self, destination: &Destination) -> Option<&Uplink> {
        let mut uplinks = self.settings.uplinks.iter();
        uplinks.find(|uplink| uplink.destination == *destination)
    }

    /// Whether the key `unredacted` of a destination names a topic.
    pub(crate) fn allows(&self, destination: &Destination, topic: &str) -> bool {
        (self.uplink(destination)).is_some_and(|uplink| uplink.allows(topic))
    }

    /// The input topic of a transform, or the patterns of its mirror if it reads all topics.
    pub(crate) fn inputs_of(&self, transform: &Definition) -> Vec<String> {
        let Some(mirror) = (transform.mirror.clone()).filter(|_| transform.reads_all_topics())
        else {
            return vec![transform.input_topic.clone()];
        };
        let uplink = self.uplink(&Destination::Mirror(mirror));
        let patterns = uplink.into_iter().flat_map(|uplink| &uplink.selection);
        // A mirror takes such a pattern for a regular expression.
        Vec::from_iter(patterns.map(|pattern| match pattern.starts_with(".*") {
            true => pattern.replace(".*", "*"),
            false => pattern.clone(),
        }))
    }

    /// The transforms that read a topic in this place.
    pub(crate) fn transforms_on(&self, place: Place, topic: &str) -> Vec<&Definition> {
        let all = self.transforms.definitions.iter();
        Vec::from_iter(
            all.filter(|transform| transform.on == place && transform.input_topic == topic),
        )
    }

    /// Whether a destination reads a topic, which need not exist.
    pub(crate) fn reads(&self, uplink: &Uplink, topic: &str) -> bool {
        match &uplink.destination {
            Destination::Mirror(name) => (self.settings.is_mirrored)(name, topic),
            Destination::Bridge(_) => self.is_bridged(&uplink.selection, topic),
            Destination::Bucket => {
                (self.catalog.topic(topic)).is_some_and(|topic| is_uploaded(&topic.configs))
            }
            Destination::RetainedBackup => self.settings.rules.may_make(topic),
        }
    }

    /// Whether a topic holds messages that these filters match, under present or earlier rules.
    pub(crate) fn is_bridged(&self, filters: &[String], name: &str) -> bool {
        let (settings, history) = (&self.settings, &self.history);
        let filters = Vec::from_iter(filters.iter().map(String::as_str));
        let is_fed = |filter: &&str| {
            settings.rules.may_feed(name, filter)
                || settings.publish_rules.may_feed(name, filter)
                || history.rules().may_feed(name, filter)
        };
        let has_backlog = |topic: &Arc<Topic>| {
            let topic_id = topic.topic_id;
            let end = |partition| {
                history.backlog_end(
                    PartitionName {
                        topic_id,
                        partition,
                    },
                    &filters,
                )
            };
            history.had_publishers(&topic_id, &filters)
                || (0..)
                    .take(topic.partitions.len())
                    .any(|partition| end(partition) > 0)
        };
        filters.iter().any(is_fed) || self.catalog.topic(name).is_some_and(has_backlog)
    }

    /// The transforms through which a destination reads a topic. `None` if a mirror holds the topic
    /// back, because its transforms would skip a `keep` or module that the topic inherits.
    pub(crate) fn chain(&self, destination: &Destination, topic: &str) -> Option<Vec<&Definition>> {
        let Destination::Mirror(mirror) = destination else {
            return Some(Vec::new());
        };
        let copies = self.transforms.copies.iter();
        let copies = Vec::from_iter(copies.map(|(input, output)| (&**input, &**output)));
        let lineage = Lineage::new(self.transforms.definitions.iter(), &copies);
        let mut chain = lineage.first_on_mirror(mirror, topic);
        chain.extend(lineage.on_mirror((mirror, topic), false).ok()?);
        Some(chain)
    }

    /// A topic, followed by all topics that transforms derive from it.
    pub(crate) fn with_derived<'a>(&'a self, topic: &'a str) -> Vec<&'a str> {
        let (mut topics, mut next) = (vec![topic], 0);
        while let Some(&input) = topics.get(next) {
            for transform in self.transforms_on(Place::Topic, input) {
                for output in &transform.output_topics {
                    if !topics.contains(&output.as_str()) {
                        topics.push(output);
                    }
                }
            }
            next += 1;
        }
        topics
    }

    /// Whether a destination gets the records of a topic, or records that are derived from them.
    pub(crate) fn reaches(&self, uplink: &Uplink, topic: &str) -> bool {
        let topics = self.with_derived(topic);
        topics.iter().any(|topic| self.reads(uplink, topic))
    }

    /// The names of the existing topics that belong to users, in no order.
    pub(crate) fn existing_topics(&self) -> impl Iterator<Item = &str> {
        let topics = self.catalog.topics().filter(|topic| !topic.is_internal());
        topics.map(|topic| &*topic.name)
    }

    /// The names of the existing topics of users that are within a pattern, in no order.
    pub(crate) fn topics_within(&self, pattern: &str) -> Vec<&str> {
        if pattern.contains('*') || pattern.len() >= SOURCE_BYTES_MAX {
            let all = self.existing_topics();
            return all.filter(|name| is_within(name, pattern)).collect();
        }
        // Only the topic, its requested records and the chains of their dead letters can match.
        let mut found = Vec::new();
        for mut name in [pattern.to_owned(), format!("{pattern}{REQUESTED_SUFFIX}")] {
            while name.len() <= SOURCE_BYTES_MAX + DEAD_LETTER_SUFFIX.len() {
                let topic = self.catalog.topic(&name);
                found.extend(topic.filter(|it| !it.is_internal() && is_within(&name, pattern)));
                name.push_str(DEAD_LETTER_SUFFIX);
            }
        }
        found.into_iter().map(|topic| &*topic.name).collect()
    }

    /// Whether a topic of this pattern exists, or one with its dead letters or requested records.
    pub(crate) fn has_topic(&self, pattern: &str) -> bool {
        self.catalog.topic(pattern).is_some() || !self.topics_within(pattern).is_empty()
    }

    /// The topics that rules and transforms name, with `*` for what depends on the message.
    pub(crate) fn named_topics(&self, rules: &Mapping) -> BTreeSet<String> {
        let targets = rules.targets("#").into_iter().map(|target| target.topic);
        let of_transforms = self.transforms.definitions.iter().flat_map(|transform| {
            let outputs = transform.output_topics.iter();
            let input = (!transform.reads_all_topics()).then_some(&transform.input_topic);
            outputs.chain(input).cloned()
        });
        let catch_all = [CATCH_ALL_TOPIC.to_owned()];
        targets
            .chain(of_transforms)
            .chain(catch_all)
            .collect_by_insert()
    }

    /// A warning for each pattern that `next` adds to `local.topics`, if no topic has such a name
    /// and no setting gives one. With a typing error there, the intended topic leaves the site.
    pub(crate) fn unmatched_local_patterns(&self, next: &Self) -> Vec<String> {
        let mut warnings = Vec::new();
        for uplink in &next.settings.uplinks {
            let before = self.uplink(&uplink.destination);
            for pattern in &uplink.local {
                let is_known = |topic: &String| overlaps(pattern, topic);
                if before.is_some_and(|before| before.local.contains(pattern))
                    || next.has_topic(pattern)
                    || next.named_topics(&next.settings.rules).iter().any(is_known)
                {
                    continue;
                }
                warnings.push(format!(
                    "local.topics of {}: `{pattern}` matches no topic, and none that a rule or \
                     transform names; if it is mistyped, the topic that you meant is forwarded",
                    uplink.destination
                ));
            }
        }
        warnings
    }

    /// The topic names and patterns in the settings of the mirrors.
    pub(crate) fn mirror_patterns(&self) -> impl Iterator<Item = &str> {
        let uplinks = self.settings.uplinks.iter();
        let mirrors = uplinks.filter(|uplink| matches!(uplink.destination, Destination::Mirror(_)));
        mirrors.flat_map(|mirror| mirror.selection.iter().map(String::as_str))
    }
}

/// Whether a topic with these configs sends its records to the bucket.
pub(crate) fn is_uploaded(configs: &ConfigMap) -> bool {
    let disabled = configs.get("remote.log.copy.disable");
    is_tiered(configs) && !disabled.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Whether one of two topic patterns includes the other.
pub(crate) fn overlaps(left: &str, right: &str) -> bool {
    matches_pattern(left, right) || matches_pattern(right, left)
}

/// Whether a topic matches a pattern, or holds dead letters or requested records of one that does.
pub(crate) fn is_within(mut topic: &str, pattern: &str) -> bool {
    while !matches_pattern(pattern, topic) {
        let Some(source) = copied_topic(topic).filter(|_| !planted!(IgnoresDeadLetters)) else {
            return false;
        };
        if pattern.get(..SOURCE_BYTES_MAX) == Some(source) {
            break;
        }
        topic = source;
    }
    true
}
