//! Recognises the topics in which Kafka Connect and Kafka Streams keep their own state.
//!
//! Invariants        1. a name alone never makes a topic private: it must also have the settings
//!                      with which the program creates it.
//! Source            Apache Kafka 4.3: `DistributedConfig`, `TopicAdmin`, `InternalTopicConfig`.

use kafka_lite::topic_config::ConfigMap;

/// Default of Connect's `offset.storage.partitions`.
const CONNECT_OFFSET_PARTITIONS: usize = 25;

/// Default of Connect's `status.storage.partitions`.
const CONNECT_STATUS_PARTITIONS: usize = 5;

const CONFIG_WORDS: &[&str] = &["configs", "config"];
const OFFSET_WORDS: &[&str] = &["offsets", "offset"];
const STATUS_WORDS: &[&str] = &["status", "statuses"];

/// Streams passes records between its tasks through topics with these endings. The last three
/// belong to joins by a foreign key.
const REPARTITION_SUFFIXES: [&str; 4] = [
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
    "-topic",
];

/// The facts of a topic that the rules use.
#[derive(Clone, Copy, Debug)]
pub struct TopicFacts<'a> {
    /// The number of its partitions.
    pub partitions: usize,
    /// The configs that are set on the topic itself.
    pub configs: &'a ConfigMap,
}

impl TopicFacts<'_> {
    fn has(&self, name: &str, value: &str) -> bool {
        self.configs.get(name).map(|text| text.trim()) == Some(value)
    }

    /// Connect refuses to start with any other cleanup policy.
    fn is_only_compacted(&self) -> bool {
        self.has("cleanup.policy", "compact")
    }
}

/// The purpose of a private topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrivateTopic {
    /// The settings of all connectors, with their passwords.
    ConnectConfigs,
    /// The positions of source connectors.
    ConnectOffsets,
    /// The states of connectors and tasks.
    ConnectStatus,
    /// The backup of a state store.
    StreamsChangelog,
    /// Records on their way between tasks. Streams deletes them once they are processed.
    StreamsRepartition,
}

impl PrivateTopic {
    /// Classifies the topic `name`. `find` returns the facts of any topic that exists.
    #[must_use]
    pub fn of<'a>(name: &str, find: impl Fn(&str) -> Option<TopicFacts<'a>>) -> Option<Self> {
        let topic = find(name)?;
        Self::of_streams(name, topic).or_else(|| Self::of_connect(name, topic, find))
    }

    /// Whether a topic of this name is private if it has the right settings.
    #[must_use]
    pub fn may_have_name(name: &str) -> bool {
        let roles = [CONFIG_WORDS, OFFSET_WORDS, STATUS_WORDS].concat();
        let is_role = |word: &str| roles.iter().any(|role| word.eq_ignore_ascii_case(role));
        name.ends_with("-changelog")
            || REPARTITION_SUFFIXES
                .iter()
                .any(|suffix| name.ends_with(suffix))
            || name.split(['-', '_', '.']).any(is_role)
    }

    /// A description for the operator.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::ConnectConfigs => "Kafka Connect configs",
            Self::ConnectOffsets => "Kafka Connect offsets",
            Self::ConnectStatus => "Kafka Connect status",
            Self::StreamsChangelog => "Kafka Streams changelog",
            Self::StreamsRepartition => "Kafka Streams repartition",
        }
    }

    /// The harm of forwarding such a topic, as the end of a sentence about it.
    #[must_use]
    pub const fn harm(self) -> Option<&'static str> {
        match self {
            Self::ConnectConfigs => Some("holds the passwords of Kafka Connect's connectors"),
            Self::StreamsRepartition => {
                Some("grows without bound at the centre, because Kafka Streams trims it only here")
            }
            Self::ConnectOffsets | Self::ConnectStatus | Self::StreamsChangelog => None,
        }
    }

    fn of_streams(name: &str, topic: TopicFacts<'_>) -> Option<Self> {
        let is_generated = name.contains("-KSTREAM-") || name.contains("-KTABLE-");
        // Streams sets this on each of its topics, although it is the default.
        if !is_generated && !topic.has("message.timestamp.type", "CreateTime") {
            return None;
        }
        let policy = topic.configs.get("cleanup.policy");
        if policy.is_some_and(|policy| policy.contains("compact")) {
            return name
                .ends_with("-changelog")
                .then_some(Self::StreamsChangelog);
        }
        // The stores of a join of two streams keep every record of a key, so they only expire.
        if name.ends_with("-store-changelog") && topic.has("cleanup.policy", "delete") {
            return Some(Self::StreamsChangelog);
        }
        let has_suffix = REPARTITION_SUFFIXES
            .iter()
            .any(|suffix| name.ends_with(suffix) && (is_generated || *suffix != "-topic"));
        let has_settings =
            topic.has("retention.ms", "-1") || topic.has("segment.bytes", "52428800");
        (has_suffix && has_settings).then_some(Self::StreamsRepartition)
    }

    /// Connect's operator chooses the three names. They usually differ in one word, as in
    /// `connect-configs`, `connect-offsets` and `connect-status`.
    fn of_connect<'a>(
        name: &str,
        topic: TopicFacts<'_>,
        find: impl Fn(&str) -> Option<TopicFacts<'a>>,
    ) -> Option<Self> {
        if !topic.is_only_compacted() {
            return None;
        }
        let words = || name.split(['-', '_', '.']);
        let is_among =
            |word: &str, list: &[&str]| list.iter().any(|listed| word.eq_ignore_ascii_case(listed));
        let roles = [CONFIG_WORDS, OFFSET_WORDS, STATUS_WORDS];
        let role = words().rfind(|word| roles.iter().any(|list| is_among(word, list)))?;
        let (before, after) = name.rsplit_once(role)?;
        let sibling = |list: &[&str]| {
            let spellings = list
                .iter()
                .flat_map(|word| [(*word).to_owned(), word.to_ascii_uppercase()]);
            spellings
                .filter_map(|word| find(&format!("{before}{word}{after}")))
                .find(TopicFacts::is_only_compacted)
        };
        let has_program = |text: &str| {
            text.split(['-', '_', '.'])
                .any(|word| is_among(word, &["connect", "debezium"]))
        };
        // Debezium names the topic of a table PREFIX.SCHEMA.TABLE, and the prefix is often
        // `debezium`. So a word two dots before the role counts only if all three topics exist.
        let names_connect = has_program(after)
            || before.rsplit('.').take(2).any(has_program)
            || has_program(before) && roles.iter().all(|list| sibling(list).is_some());
        let is_offsets =
            |facts: TopicFacts<'_>| names_connect || facts.partitions == CONNECT_OFFSET_PARTITIONS;
        // A worker creates this one of the three first.
        let has_offsets = || sibling(OFFSET_WORDS).is_some_and(is_offsets);
        if is_among(role, OFFSET_WORDS) {
            is_offsets(topic).then_some(Self::ConnectOffsets)
        } else if is_among(role, CONFIG_WORDS) {
            (topic.partitions == 1 && (names_connect || has_offsets()))
                .then_some(Self::ConnectConfigs)
        } else {
            let is_likely =
                topic.partitions == CONNECT_STATUS_PARTITIONS || sibling(CONFIG_WORDS).is_some();
            (names_connect && is_likely || has_offsets()).then_some(Self::ConnectStatus)
        }
    }
}
