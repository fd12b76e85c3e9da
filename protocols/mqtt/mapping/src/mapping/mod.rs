//! From an MQTT topic to a Kafka topic, key and headers.
//!
//! What it is        ordered rules, the first one whose filter matches holds; behind them a
//!                   catch-all to the topic `mqtt`, so that nothing needs to be configured. A rule
//!                   is a line: `FILTER -> TOPIC [key=TEMPLATE] [header.NAME=TEMPLATE ...]`. A
//!                   template may hold `{topic}`, `{client}`, `{user}` and `{1}`, `{2}` ...: what
//!                   the first, second ... wildcard of the filter stands for. A key or a header
//!                   may also hold `{json:PATH}`, and `time={json:PATH}` sets the timestamp.
//! What it is not    the creation of topics, and the cap on it: those need the catalog.
//! Invariants        1. what comes out is a valid Kafka topic name.
//! Source            docs/reference/mqtt.md#rules.

mod compare;
mod fields;
mod outgoing;
mod rule;
mod template;
mod time;
mod words;

use mqtt_wire::filter::{covers, overlap};
use mqtt_wire::message::Message;
use mqtt_wire::view::MessageView;

use crate::limits::RULES_MAX;

pub use self::compare::{Diversion, matches_pattern};
pub use self::outgoing::{Outgoing, OutgoingRule, TopicSource};
pub use self::rule::{Rule, RuleError};
pub use self::time::{DeviceTime, TimeBounds};

/// The topic of what no rule matches, and of what may not have a topic of its own.
pub const CATCH_ALL_TOPIC: &str = "mqtt";

/// The first level of Sparkplug B's topics.
const SPARKPLUG_PREFIX: &str = "spBv1.0/";

/// Who has published a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publisher<'a> {
    /// Its client identifier.
    pub client_id: &'a str,
    /// The name that it has proved, not merely claimed.
    pub user: Option<&'a str>,
}

/// Where a message goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// Number of the rule; `None` for the catch-all.
    pub rule: Option<usize>,
    /// Kafka topic.
    pub topic: String,
    /// Record key.
    pub key: String,
    /// What chooses the partition; empty if the key does.
    partition_key: String,
    /// Headers that the rule adds.
    pub headers: RuleHeaders,
    /// The next message of the same topic may get another key or other headers.
    pub reads_payload: bool,
    /// The payload lacks a field, so the key has the MQTT topic or a header is left out.
    pub lacks_field: bool,
    /// Whether the payload has the fields of the key. `None` if the key has none, or if the message
    /// is not expected to have any.
    pub has_key_fields: Option<bool>,
    /// The next message of the same topic may get another time.
    pub reads_time: bool,
    /// What the rule's `time=` has found.
    pub time: DeviceTime,
}

/// Names and values, in one buffer that the next message can reuse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleHeaders {
    text: String,
    /// The start of the name, the start of the value, and its end.
    bounds: Vec<[usize; 3]>,
}

impl RuleHeaders {
    /// Adds a header unless `write_value` returns false, and returns whether it did.
    fn push(&mut self, name: &str, write_value: impl FnOnce(&mut String) -> bool) -> bool {
        let start = self.text.len();
        self.text.push_str(name);
        if !write_value(&mut self.text) {
            self.text.truncate(start);
            return false;
        }
        self.bounds
            .push([start, start + name.len(), self.text.len()]);
        true
    }

    /// The names and values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let bounds = self.bounds.iter();
        bounds.filter_map(|&[name, value, end]| {
            self.text.get(name..value).zip(self.text.get(value..end))
        })
    }
}

impl Target {
    /// Becomes a copy of `other`, in the memory that it has.
    pub fn copy_from(&mut self, other: &Self) {
        let Self {
            rule,
            topic,
            key,
            partition_key,
            headers,
            reads_payload,
            lacks_field,
            has_key_fields,
            reads_time,
            time,
        } = other;
        self.reads_time = *reads_time;
        self.time = *time;
        self.reads_payload = *reads_payload;
        self.lacks_field = *lacks_field;
        self.has_key_fields = *has_key_fields;
        self.rule = *rule;
        self.topic.clone_from(topic);
        self.key.clone_from(key);
        self.partition_key.clone_from(partition_key);
        self.headers.text.clone_from(&headers.text);
        self.headers.bounds.clone_from(&headers.bounds);
    }

    /// The bytes whose hash chooses the partition.
    #[must_use]
    pub fn hashed(&self) -> &[u8] {
        match self.partition_key.is_empty() {
            true => self.key.as_bytes(),
            false => self.partition_key.as_bytes(),
        }
    }

    /// Where the message goes when its topic cannot be made or does not take it: to the catch-all,
    /// with the key and headers of its rule, and counted there.
    #[must_use]
    pub fn fall_back(mut self) -> Self {
        self.rule = None;
        CATCH_ALL_TOPIC.clone_into(&mut self.topic);
        self
    }
}

/// `GROUP/NODE` of `spBv1.0/GROUP/TYPE/NODE[/DEVICE]`. Sparkplug numbers the messages of an edge
/// node across all its topics, so they have to share a partition.
fn sparkplug_node(topic: &str) -> Option<[&str; 4]> {
    // Much faster than the search below.
    if !topic.contains(SPARKPLUG_PREFIX) {
        return None;
    }
    // A bridge may have put a prefix in front.
    let (prefix, levels) = topic.split_once(SPARKPLUG_PREFIX)?;
    let mut levels = levels.split('/');
    Some([prefix, levels.next()?, "/", levels.nth(1)?])
}

/// All rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mapping {
    rules: Vec<Rule>,
}

impl Mapping {
    /// Reads rules, one per line or separated by `;`. Empty lines and lines that begin with `//`
    /// are passed over.
    ///
    /// # Errors
    /// [`RuleError`] names the line and what is wrong in it.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let lines = words::lines(text).into_iter().map(str::trim);
        let rules = lines
            .filter(|line| !line.is_empty() && !line.starts_with("//"))
            .map(Rule::parse)
            .collect::<Result<Vec<_>, _>>()?;
        if rules.len() > RULES_MAX {
            return Err(RuleError::TooMany);
        }
        Ok(Self { rules })
    }

    /// Where an empty message of this topic and client goes.
    #[must_use]
    pub fn target(&self, topic: &str, publisher: Publisher<'_>) -> Target {
        let mut target = Target::default();
        self.fill(&mut target, topic, publisher, &[]);
        target
    }

    /// Where a message goes, in the memory of an earlier target.
    pub fn fill(&self, target: &mut Target, topic: &str, publisher: Publisher<'_>, payload: &[u8]) {
        target.reads_payload = false;
        target.lacks_field = false;
        target.has_key_fields = None;
        target.reads_time = false;
        target.time = DeviceTime::Unwanted;
        target.topic.clear();
        target.key.clear();
        target.partition_key.clear();
        target.headers.text.clear();
        target.headers.bounds.clear();
        target.rule = self
            .rules
            .iter()
            .position(|rule| rule.fill(target, topic, publisher, payload));
        if target.rule.is_none() {
            target.topic.push_str(CATCH_ALL_TOPIC);
            target.key.push_str(topic);
        }
        if let Some(node) = sparkplug_node(topic).filter(|_| target.key == topic) {
            target.partition_key.extend(node);
        }
    }

    /// Whether [`Mapping::remove_forged_properties`] would remove any.
    #[must_use]
    pub fn has_forged_properties(&self, message: &MessageView<'_>) -> bool {
        let mut is_found = false;
        for header in self.rules.iter().flat_map(Rule::user_headers) {
            message.properties(&mut |name, _| is_found |= name.eq_ignore_ascii_case(header));
        }
        is_found
    }

    /// Removes the user properties that could pass for a header with `{user}`. The headers of all
    /// rules count, because several rules may write to one Kafka topic.
    pub fn remove_forged_properties(&self, message: &mut Message) {
        let Some(properties) = &mut message.properties else {
            return;
        };
        for header in self.rules.iter().flat_map(Rule::user_headers) {
            let pairs = &mut properties.user_properties;
            pairs.retain(|(name, _)| !name.eq_ignore_ascii_case(header));
        }
    }

    /// Returns whether messages that `filter` matches may stand in this Kafka topic.
    #[must_use]
    pub fn may_feed(&self, kafka_topic: &str, filter: &str) -> bool {
        let by_rule = |rule: &Rule| rule.may_make(kafka_topic) && overlap(rule.filter(), filter);
        kafka_topic == CATCH_ALL_TOPIC || self.rules.iter().any(by_rule)
    }

    /// Whether the rules may send a message that `filter` matches to this Kafka topic. Unlike
    /// [`Mapping::may_feed`], it fills the topic's name from the filter, and considers only the
    /// messages of MQTT clients: a Kafka producer can give a record any MQTT topic.
    #[must_use]
    pub fn may_route(&self, kafka_topic: &str, filter: &str) -> bool {
        let decides = |rule: &Rule| match rule.may_route(kafka_topic, filter) {
            true => Some(true),
            false => covers(rule.filter(), filter).then_some(false),
        };
        kafka_topic == CATCH_ALL_TOPIC || self.rules.iter().find_map(decides) == Some(true)
    }

    /// Whether a rule has `time=`.
    #[must_use]
    pub fn reads_times(&self) -> bool {
        self.rules.iter().any(|rule| rule.time_path().is_some())
    }

    /// The Kafka topics of the rules with `time=`, with `*` for what depends on the message.
    pub fn timed_topics(&self) -> impl Iterator<Item = String> {
        let timed = self.rules.iter().filter(|rule| rule.time_path().is_some());
        timed.filter_map(|rule| rule.topic_pattern(rule.filter()))
    }

    /// Whether a rule derives the name of its Kafka topic from the message.
    pub(crate) fn has_variable_topics(&self) -> bool {
        self.rules.iter().any(Rule::has_variable_topic)
    }

    /// Returns whether messages may stand in this Kafka topic at all.
    #[must_use]
    pub fn may_make(&self, kafka_topic: &str) -> bool {
        kafka_topic == CATCH_ALL_TOPIC || self.rules.iter().any(|rule| rule.may_make(kafka_topic))
    }

    /// The text that [`Mapping::parse`] reads as these rules.
    #[must_use]
    pub fn text(&self) -> String {
        Vec::from_iter(self.rules.iter().map(Rule::text)).join("\n")
    }

    /// The rules in their order.
    #[must_use]
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }
}

#[cfg(test)]
mod tests {
    use mqtt_wire::filter::matches;
    use mqtt_wire::message::{Message, MessageProperties};
    use mqtt_wire::testing::{Random, random_filter, random_topic};

    use super::{Mapping, Publisher, RuleError};

    const C1: Publisher<'_> = Publisher {
        client_id: "c1",
        user: None,
    };

    const RULES: &str = "
        // telemetry of each machine
        plant/+/+/telemetry -> telemetry.{2} key={topic} header.site={1}
        cmd/# -> commands key={1} header.from={client}; secret/+ -> fixed
    ";

    #[test]
    fn a_filter_reaches_only_the_topics_that_its_levels_allow() {
        for (rules, filter, reached, other) in [
            ("p/+/# -> p.{1}", "p/d 1/cmd", "p.d_1", "p.d_10"),
            ("p/+/# -> p.{1}", "+/d1/#", "p.d1", "p.d2"),
            ("p/+/+ -> {2}-{1}", "p/d1/+", "cmd-d1", "cmd-d2"),
            ("# -> {topic}", "p/d1/#", "p.d1", "p.d2.x"),
            ("p/# -> {client}.{1}", "p/d1", "c1.d1", "c1.d2"),
            ("p/+/cmd -> cmd; p/# -> {client}", "p/d1/cmd", "cmd", "c1"),
        ] {
            let mapping = Mapping::parse(rules).unwrap();
            assert!(mapping.may_route(reached, filter), "{rules}");
            assert!(!mapping.may_route(other, filter), "{rules}");
        }
    }

    #[test]
    fn a_filter_reaches_the_topic_of_every_message_that_it_matches() {
        let (mut random, mut matched_count) = (Random(test_seeds::single(1)), 0);
        let templates = ["{topic}", "t.{1}", "{1}{2}.x", "{2}.{client}", "{1}", "t"];
        for _ in 0..3000 {
            let mut rule = || {
                let template = templates[random.below(templates.len())];
                format!("{} -> {template}", random_filter(&mut random))
            };
            let Ok(mapping) = Mapping::parse(&[rule(), rule()].join(";")) else {
                continue;
            };
            let filter = random_filter(&mut random);
            let topics = (0..20).map(|_| random_topic(&mut random));
            for topic in topics.filter(|topic| matches(&filter, topic)) {
                let target = mapping.target(&topic, C1);
                assert!(
                    mapping.may_route(&target.topic, &filter),
                    "{mapping:?} {filter} {topic}"
                );
                matched_count += usize::from(target.rule.is_some());
            }
        }
        assert!(matched_count > 300, "{matched_count}");
    }

    #[test]
    fn the_first_rule_that_matches_holds_and_the_rest_goes_to_the_catch_all() {
        let mapping = Mapping::parse(RULES).unwrap();
        for (topic, kafka_topic, key, headers) in [
            (
                "plant/north/pump 7/telemetry",
                "telemetry.pump_7",
                "plant/north/pump 7/telemetry",
                vec![("site", "north")],
            ),
            ("cmd/a/b", "commands", "a/b", vec![("from", "c1")]),
            ("secret/x", "fixed", "secret/x", vec![]),
            ("other", "mqtt", "other", vec![]),
        ] {
            let target = mapping.target(topic, C1);
            assert_eq!((&*target.topic, &*target.key), (kafka_topic, key));
            let found: Vec<_> = target.headers.iter().collect();
            assert_eq!(found, headers, "{topic}");
        }
    }

    #[test]
    fn what_falls_back_keeps_the_key_and_headers_of_its_rule() {
        let mapping = Mapping::parse(RULES).unwrap();
        let target = mapping.target("cmd/a", C1);
        let expected = (target.key.clone(), target.headers.clone());
        let target = target.fall_back();
        assert_eq!((target.rule, &*target.topic), (None, "mqtt"));
        assert_eq!((target.key, target.headers), expected);
    }

    #[test]
    fn a_rule_has_one_key_and_no_header_of_the_broker() {
        for (rule, told) in [
            (
                "a/+ -> x header.mqtt.qos=7",
                "`header.mqtt.qos`: headers `mqtt.…` are the broker's own",
            ),
            ("a/+ -> x key=1 key=2", "a second key"),
        ] {
            let error = Mapping::parse(rule).unwrap_err().to_string();
            assert!(error.contains(told), "{error}");
        }
    }

    #[test]
    fn the_topics_of_a_sparkplug_node_share_a_partition_unless_a_rule_gives_a_key() {
        let rules = "spBv1.0/own/# -> own key={1}; spBv1.0/ruled/# -> ruled";
        let mapping = Mapping::parse(rules).unwrap();
        for (topic, hashed) in [
            ("spBv1.0/g/NBIRTH/e", "g/e"),
            ("spBv1.0/g/DDATA/e/d", "g/e"),
            ("north/spBv1.0/g/DDATA/e/d", "north/g/e"),
            ("spBv1.0/ruled/NDEATH/e", "ruled/e"),
            ("spBv1.0/own/NDATA/e", "NDATA/e"),
            ("spBv1.0/STATE/host", "spBv1.0/STATE/host"),
            ("other/g/NDATA/e", "other/g/NDATA/e"),
        ] {
            assert_eq!(mapping.target(topic, C1).hashed(), hashed.as_bytes());
        }
        let topic = "spBv1.0/g/NDATA/e";
        assert_eq!(mapping.target(topic, C1).key, topic);
    }

    #[test]
    fn only_the_broker_writes_a_header_with_the_user() {
        let mapping = Mapping::parse("a -> t header.by={user} header.site=1").unwrap();
        for (user, value) in [(Some("ada"), "ada"), (None, "")] {
            let target = mapping.target("a", Publisher { user, ..C1 });
            assert_eq!(target.headers.iter().next(), Some(("by", value)));
        }
        let with = |names: &[&str]| Message {
            topic: "other".into(),
            properties: MessageProperties {
                user_properties: names.iter().map(|&one| (one.into(), "x".into())).collect(),
                ..MessageProperties::default()
            }
            .boxed(),
            ..Message::default()
        };
        let mut message = with(&["by", "site", "BY"]);
        mapping.remove_forged_properties(&mut message);
        assert_eq!(message, with(&["site"]));
    }

    #[test]
    fn the_topics_of_timed_rules_are_patterns() {
        let rules = "a/+ -> p.{1} time={json:t}; b -> plain; c/# -> fixed time={json:t}";
        let mapping = Mapping::parse(rules).unwrap();
        assert_eq!(Vec::from_iter(mapping.timed_topics()), ["p.*", "fixed"]);
    }

    fn key_of(rules: &str, payload: &str) -> String {
        let mut target = super::Target::default();
        let mapping = Mapping::parse(rules).unwrap();
        mapping.fill(&mut target, "m/1", C1, payload.as_bytes());
        target.key
    }

    #[test]
    fn a_rule_can_name_any_member() {
        for (path, payload) in [
            ("Serial Number", r#"{"Serial Number":"x"}"#),
            (
                "a.ns=2;s=Level, low.id",
                r#"{"a":{"ns=2;s=Level, low":{"id":"x"}}}"#,
            ),
            (r#""/a*"."b[0]?""#, r#"{"/a*":{"b[0]?":"x"}}"#),
            (r#"a."} {\" ';\n".b"#, r#"{"a":{"} {\" ';\n":{"b":"x"}}}"#),
            (r#"""."ä""#, r#"{"":{"ä":"x"}}"#),
        ] {
            let rules = format!("a -> b; m/+ -> t key=k{{json:{path}}}{{1}} header.h=1; c -> d");
            assert_eq!(key_of(&rules, payload), "kx1", "{path}");
            let mapping = Mapping::parse(&rules).unwrap();
            assert_eq!(mapping.rules().len(), 3);
            assert_eq!(Mapping::parse(&mapping.text()), Ok(mapping));
        }
        for option in [
            "{json: a}",
            "{json:a[0]}",
            "{json:'a'}",
            r#"{json:"a"b}"#,
            "{json:a; c -> d key={1}",
        ] {
            assert!(
                Mapping::parse(&format!("a -> b key={option}")).is_err(),
                "{option}"
            );
        }
    }

    #[test]
    fn devices_that_lack_a_field_of_the_key_stay_apart() {
        for (payload, key) in [
            (r#"{"hall":"a","id":7}"#, "a7"),
            (r#"{"id":7}"#, "m/1/?7"),
            (r#"{"id":8,"hall":null}"#, "m/1/?8"),
            (r#"{"hall":7}"#, "m/1/7?"),
            ("{}", "m/1"),
            ("offline", "m/1"),
        ] {
            assert_eq!(key_of("m/+ -> t key={json:hall}{json:id}", payload), key);
        }
    }

    #[test]
    fn names_are_made_valid() {
        let mapping = Mapping::parse("# -> {1}").unwrap();
        for (topic, kafka_topic) in [
            ("a/b", "a.b"),
            ("ü", "_"),
            ("..", "mqtt"),
            ("/", "."),
            ("__consumer_offsets", "mqtt"),
        ] {
            let expected = if kafka_topic == "." {
                "mqtt"
            } else {
                kafka_topic
            };
            assert_eq!(mapping.target(topic, C1).topic, expected, "{topic}");
        }
        assert_eq!(mapping.target(&"a".repeat(400), C1).topic.len(), 249);
    }

    #[test]
    fn a_subscription_reads_only_topics_that_may_hold_its_messages() {
        let mapping = Mapping::parse(RULES).unwrap();
        for (kafka_topic, filter, expected) in [
            ("telemetry.x", "plant/#", true),
            ("telemetry.x", "cmd/#", false),
            ("commands", "#", true),
            ("commands", "plant/+", false),
            ("mqtt", "anything", true),
            ("unrelated", "#", false),
        ] {
            assert_eq!(
                mapping.may_feed(kafka_topic, filter),
                expected,
                "{kafka_topic} {filter}"
            );
        }
        assert!(mapping.may_make("telemetry.x") && !mapping.may_make("telemetry"));
    }

    #[test]
    fn a_wrong_rule_is_named() {
        for (text, word) in [
            ("a/b", "->"),
            ("a/#/b -> t", "filter"),
            ("a -> ", "topic"),
            ("a -> b!", "topic"),
            ("a -> {topic", "}"),
            ("a/+ -> t{2}", "{2}"),
            ("a -> t{x}", "{x}"),
            ("a -> t color=red", "color"),
            ("a -> t key", "key"),
            ("$share/g/a -> t", "filter"),
            ("a -> __consumer_offsets", "topic"),
        ] {
            let error = Mapping::parse(text).unwrap_err().to_string();
            assert!(error.contains(word), "{text}: {error}");
            assert!(error.contains(text.trim()), "{text}: {error}");
        }
        let many = "a -> b\n".repeat(300);
        assert_eq!(Mapping::parse(&many), Err(RuleError::TooMany));
    }
}
