//! The keys `downlink.*` of a `[[mirror]]` table.
//!
//! What it is        what is brought from the centre, and what the directions of all mirrors forbid
//!                   each other.

use std::time::Duration;

use mirror_downlink::{DownlinkTopics, Start};
use mirror_policy::limits;
use mirror_policy::topic_names::TargetName;

use super::key_types::{UNSET, set};
use super::mirror::{Key, MirrorConfig, each};
use super::value::{self, LogEnd, clean, expected, log_end};
use crate::{ConfigError, Position};

/// The downlink of a mirror as the operator wants it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DownlinkConfig {
    /// `downlink.topics`: patterns with `*` and `{site}`; empty brings nothing.
    pub topics: Vec<String>,
    /// `downlink.target`
    pub target: TargetName,
    /// `downlink.start`
    pub start: Start,
    /// `downlink.metadata.max.age.ms`
    pub metadata_age: Duration,
    /// `downlink.fetch.max.wait.ms`
    pub fetch_wait: Duration,
}

impl Default for DownlinkConfig {
    fn default() -> Self {
        Self {
            topics: Vec::new(),
            target: TargetName::default(),
            start: Start::Earliest,
            metadata_age: limits::METADATA_AGE_DEFAULT,
            fetch_wait: limits::FETCH_WAIT_DEFAULT,
        }
    }
}

/// Smallest and largest `downlink.metadata.max.age.ms`.
const METADATA_AGE_MS: (u64, u64) = (100, 86_400_000);

/// Smallest and largest `downlink.fetch.max.wait.ms`; brokers cut a connection that is silent for
/// ten minutes.
const FETCH_WAIT_MS: (u64, u64) = (100, 300_000);

/// In the order of the reference.
#[rustfmt::skip]
pub(super) const KEYS: &[Key] = &[
    Key::array("downlink.topics", UNSET, "PATTERNS",
        "The centre's topics to copy here, with `*` and {site}; internal topics are never copied",
        |mirror, values| set(&mut mirror.downlink.topics, each(values, pattern))),
    Key::new("downlink.target", "{topic}", "TEMPLATE",
        "Local topic name; contains {topic} once, and may contain {site}",
        |mirror, text| {
            let target = Some(TargetName::new(clean(text))?).filter(|one| one.is_reversible());
            let refused = || expected("a pattern that contains {topic} once", text);
            set(&mut mirror.downlink.target, target.ok_or_else(refused))
        }),
    Key::new("downlink.start", "earliest", "earliest|latest",
        "Where a new topic starts; latest skips what was written before its discovery",
        |mirror, text| {
            let start = match log_end(text) {
                Some(LogEnd::Earliest) => Ok(Start::Earliest),
                Some(LogEnd::Latest) => Ok(Start::Latest),
                None => Err(expected("earliest or latest", text)),
            };
            set(&mut mirror.downlink.start, start)
        }),
    Key::new("downlink.metadata.max.age.ms", "300000", "DURATION",
        "Interval of topic discovery, 100 ms to a day; a pattern with `*` lists all remote topics \
         each time",
        |mirror, text| set(&mut mirror.downlink.metadata_age, milliseconds(text, METADATA_AGE_MS))),
    Key::new("downlink.fetch.max.wait.ms", "60000", "DURATION",
        "Long-poll time, 100 ms to 5 min; an empty poll costs about 300 bytes, with a fetch \
         session from three partitions on",
        |mirror, text| set(&mut mirror.downlink.fetch_wait, milliseconds(text, FETCH_WAIT_MS))),
];

impl DownlinkConfig {
    /// What is missing, once all keys are taken.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.topics.is_empty() && *self != Self::default() {
            return Err(
                "downlink.topics is missing: other keys of the downlink are set".to_owned(),
            );
        }
        Ok(())
    }
}

/// What a mirror brings, by its own names; `None` if it brings nothing.
pub fn topics_of(config: &MirrorConfig) -> Option<DownlinkTopics> {
    let downlink = &config.downlink;
    if downlink.topics.is_empty() {
        return None;
    }
    DownlinkTopics::new(
        &downlink.topics,
        downlink.target.clone(),
        &config.site_name(),
    )
    .ok()
}

/// Tells every mirror what all of them bring: nothing of that is forwarded.
///
/// # Errors
/// A topic that is named for both directions, or that two mirrors bring.
pub(super) fn settle_directions(mirrors: &mut [MirrorConfig]) -> Result<(), ConfigError> {
    let brought: Vec<(String, DownlinkTopics)> = mirrors
        .iter()
        .filter_map(|one| Some((one.name.clone(), topics_of(one)?)))
        .collect();
    for (place, (name, topics)) in brought.iter().enumerate() {
        for pattern in topics.patterns().iter() {
            let local = topics.local_of(pattern);
            let others = brought
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != place);
            for (_, (other, theirs)) in others {
                if theirs.centre_of(&local).is_some() {
                    let position = Position::mirror(name).with_key("downlink.topics");
                    return Err(position.error(format!(
                        "mirror {other} also writes to {local}; give them different \
                         downlink.target values"
                    )));
                }
            }
        }
        for one in mirrors.iter() {
            let named = one
                .topics
                .iter()
                .find(|topic| topics.centre_of(topic).is_some());
            if let Some(topic) = named.filter(|topic| !topic.contains('*')) {
                let position = Position::mirror(&one.name).with_key("topics");
                return Err(position.error(format!(
                    "{topic} is written by the downlink of mirror {name} and cannot be forwarded"
                )));
            }
        }
    }
    for one in mirrors {
        one.brought = brought.iter().map(|(_, topics)| topics.clone()).collect();
    }
    Ok(())
}

/// Patterns of `topics` that forward nothing, since a downlink brings all that they name: a line
/// for each.
pub fn idle_patterns(mirrors: &[MirrorConfig]) -> Vec<String> {
    let mut lines = Vec::new();
    for one in mirrors {
        for pattern in &one.topics {
            let brings = |other: &&MirrorConfig| {
                let topics = topics_of(other);
                topics.is_some_and(|topics| topics.centre_of(pattern).is_some())
            };
            if let Some(other) = mirrors.iter().find(brings) {
                lines.push(format!(
                    "mirror.topics of mirror {}: `{pattern}` forwards nothing, since \
                     mirror.downlink.topics of mirror {} matches all of its topics; for a \
                     downlink only, set topics = []",
                    one.name, other.name
                ));
            }
        }
    }
    lines
}

fn pattern(pattern: &str) -> Result<String, String> {
    let rest = pattern.replace("{site}", "");
    let is_legal =
        |character: char| character.is_ascii_alphanumeric() || "._-*".contains(character);
    let fits = !pattern.is_empty() && rest.chars().all(is_legal);
    let refused = || expected("a topic name, which may contain `*` or {site}", pattern);
    fits.then(|| pattern.to_owned()).ok_or_else(refused)
}

fn milliseconds(text: &str, (least, most): (u64, u64)) -> Result<Duration, String> {
    value::milliseconds(text, least, most).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::{MirrorConfig, idle_patterns, settle_directions, topics_of};
    use crate::tables::Table as _;

    fn config(name: &str, rows: &[(&str, &[&str])]) -> MirrorConfig {
        let mut config = MirrorConfig::default();
        for (key, values) in [("name", &[name][..]), ("site", &["plant-7"])]
            .iter()
            .chain(rows)
        {
            let values: Vec<String> = values.iter().map(|one| (*one).to_owned()).collect();
            config.apply(key, &values).unwrap();
        }
        config
    }

    #[test]
    fn what_comes_down_does_not_go_up() {
        let down = config("down", &[("downlink.topics", &["commands*", "to.{site}"])]);
        let mut both = [config("up", &[]), down];
        settle_directions(&mut both).unwrap();
        for one in &both {
            assert_eq!(one.priority_of("events"), Some(0));
            assert_eq!(one.priority_of("commands.1"), None, "{}", one.name);
            assert_eq!(one.priority_of("to.plant-7"), None);
            assert_eq!(one.priority_of("to.plant-8"), Some(0));
        }
    }

    #[test]
    fn a_pattern_of_which_everything_comes_down_is_told() {
        let told = |topics: &[&str], down: &[&str]| {
            idle_patterns(&[config(
                "m",
                &[("topics", topics), ("downlink.topics", down)],
            )])
        };
        assert_eq!(
            told(&["*"], &["*"]),
            [
                "mirror.topics of mirror m: `*` forwards nothing, since mirror.downlink.topics of \
                 mirror m matches all of its topics; for a downlink only, set topics = []"
            ]
        );
        assert_eq!(told(&["to.a*", "events*"], &["to.*"]).len(), 1);
        assert!(told(&["*"], &["commands*"]).is_empty());
        assert!(told(&[], &["*"]).is_empty());
    }

    #[test]
    fn directions_that_contradict_each_other_are_refused() {
        let down = || config("down", &[("downlink.topics", &["commands*"])]);
        let up = config("up", &[("topics", &["commands.a"])]);
        assert_eq!(
            settle_directions(&mut [up, down()])
                .unwrap_err()
                .to_string(),
            "mirror.topics of mirror up: commands.a is written by the downlink of mirror down and \
             cannot be forwarded"
        );
        let second = config("second", &[("downlink.topics", &["commands.b"])]);
        assert_eq!(
            settle_directions(&mut [down(), second])
                .unwrap_err()
                .to_string(),
            "mirror.downlink.topics of mirror second: mirror down also writes to commands.b; give \
             them different downlink.target values"
        );
        let apart = config(
            "second",
            &[
                ("downlink.topics", &["commands.b"]),
                ("downlink.target", &["second.{topic}"]),
            ],
        );
        assert!(settle_directions(&mut [down(), apart]).is_ok());
    }

    #[test]
    fn bad_values_are_refused_with_what_is_expected() {
        for (key, value, expected) in [
            (
                "topics",
                "a b",
                "expected a topic name, which may contain `*` or {site}, got `a b`",
            ),
            (
                "target",
                "all",
                "expected a pattern that contains {topic} once, got `all`",
            ),
            ("start", "now", "expected earliest or latest, got `now`"),
            (
                "fetch.max.wait.ms",
                "9",
                "expected at least 100 ms, got `9` (a number without a unit is milliseconds)",
            ),
            (
                "metadata.max.age.ms",
                "2d",
                "expected at most 24 h, got `2d`",
            ),
        ] {
            let mut config = MirrorConfig::default();
            let refused = config.apply(&format!("downlink.{key}"), &[value.to_owned()]);
            assert_eq!(refused, Err(Some(expected.to_owned())), "{key}");
        }
        let lonely = config(
            "m",
            &[("bootstrap", &["a:1"]), ("downlink.start", &["latest"])],
        );
        assert_eq!(
            lonely.check().unwrap_err(),
            "mirror.downlink.topics is missing: other keys of the downlink are set (mirror m)"
        );
        assert!(topics_of(&lonely).is_none());
    }
}
