//! What to suggest for a key, flag or variable that does not exist.
//!
//! Names from Kafka, Redpanda and Mosquitto point to ours; other names are taken for typing errors.
//! A hint never leads to a wrong unit: `log.retention.hours = 24` must not become
//! `log.retention.ms = 24`, so the hint shows the value with its unit.

use kafka_lite::duration::TimeUnit;
use kafka_lite::topic_config::{TOPIC_CONFIGS, broker_config, topic_config};

use super::keys;
use super::value::{milliseconds, size};

/// Keys of other brokers, with ours of the same meaning and unit.
const FOREIGN_KEYS: [(&str, &str); 22] = [
    ("listeners", "kafka.listen"),
    ("port", "kafka.listen"),
    ("host.name", "kafka.listen"),
    ("kafka.port", "kafka.listen"),
    ("kafka.addr", "kafka.listen"),
    ("advertise", "kafka.advertise"),
    ("advertised.listeners", "kafka.advertise"),
    ("advertised.host.name", "kafka.advertise"),
    ("advertise.kafka.addr", "kafka.advertise"),
    ("log.dir", "data.dir"),
    ("log.dirs", "data.dir"),
    ("data.directory", "data.dir"),
    ("persistence.location", "data.dir"),
    ("broker.id", "node.id"),
    ("smp", "shards"),
    ("listener", "mqtt.listen"),
    ("mqtt.port", "mqtt.listen"),
    ("allow.anonymous", "mqtt.anonymous"),
    ("password.file", "mqtt.password.file"),
    ("max.packet.size", "mqtt.packet.max.bytes"),
    ("message.size.limit", "mqtt.packet.max.bytes"),
    ("admin.port", "admin.listen"),
];

const SIZE_UNITS: [&str; 7] = ["bytes", "kb", "kib", "mb", "mib", "gb", "gib"];

/// A unit at the end of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Time(TimeUnit),
    Size(&'static str),
}

/// A key that the user may have meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// Its name.
    pub key: &'static str,
    /// How to write the value if the unit differs; empty, or starts with a space.
    pub note: String,
}

impl Hint {
    /// The hint as a question, with the key spelled as a flag, a variable or a key.
    pub fn ask(&self, spelled: &str) -> String {
        format!("did you mean {spelled}?{}", self.note)
    }
}

/// Lists the names from which to choose, for the error about a wrong one.
pub fn choices(plural: &str, names: impl IntoIterator<Item = String>) -> String {
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    match names.is_empty() {
        true => format!("there are no {plural}"),
        false => format!("the {plural} are: {}", names.join(", ")),
    }
}

/// A name in lower case with dots between its words.
pub fn dotted(name: &str) -> String {
    name.trim()
        .to_ascii_lowercase()
        .replace(['_', '-', ' '], ".")
}

fn split_unit(name: &str) -> (&str, Option<Unit>) {
    let Some((stem, last)) = name.rsplit_once('.') else {
        return (name, None);
    };
    let mut sizes = SIZE_UNITS.into_iter();
    let size = sizes.find(|size| *size == last).map(Unit::Size);
    match size.or_else(|| TimeUnit::of(last).map(Unit::Time)) {
        Some(unit) => (stem, Some(unit)),
        None => (name, None),
    }
}

/// The words of a name in alphabetical order, with `bytes` for every word of a size.
fn sorted_words(name: &str) -> Vec<&str> {
    let is_size = |word: &str| word == "size" || SIZE_UNITS.contains(&word);
    let words = name.split('.');
    let mut words = Vec::from_iter(words.map(|word| if is_size(word) { "bytes" } else { word }));
    words.sort_unstable();
    words
}

/// Orders keys that differ only in their unit: one whose unit fits the value comes first, and a
/// time comes before a size.
fn unit_rank(key: &str, value: Option<&str>) -> u8 {
    let is_size = value.is_some_and(|value| {
        size(value, 0, u64::MAX).is_ok()
            && (value.ends_with('M') || milliseconds(value, 0, u64::MAX).is_err())
    });
    match split_unit(key).1 {
        Some(Unit::Size(_)) => u8::from(!is_size),
        Some(Unit::Time(_)) => u8::from(is_size),
        None => 0,
    }
}

/// The one of `known` that `name` may stand for. `foreign` maps names of other programs to known
/// ones; `value` is what the user gave.
pub fn suggest(
    name: &str,
    value: Option<&str>,
    known: impl Iterator<Item = &'static str>,
    foreign: &[(&str, &'static str)],
) -> Option<Hint> {
    let name = dotted(name);
    let (stem, unit) = split_unit(&name);
    let mapped = foreign.iter().find(|(theirs, _)| *theirs == name);
    let key = mapped.map(|(_, ours)| *ours).or_else(|| {
        let words = sorted_words(&name);
        let scored = known.filter_map(|key| {
            // The right words in the wrong order are closer than any typing error.
            if sorted_words(key) == words {
                return Some((0, key));
            }
            let (key_stem, key_unit) = split_unit(key);
            let distance = match (unit, key_unit) {
                (Some(Unit::Time(_)), Some(Unit::Time(_)))
                | (Some(Unit::Size(_)), Some(Unit::Size(_))) => {
                    strsim::osa_distance(stem, key_stem)
                }
                (Some(_), Some(_)) => return None,
                (None, Some(_)) if stem == key_stem => 1,
                _ => strsim::osa_distance(&name, key),
            };
            (distance <= 4 && distance * 2 < key_stem.len()).then_some((distance, key))
        });
        scored
            .min_by_key(|(distance, key)| (*distance, unit_rank(key, value)))
            .map(|(_, key)| key)
    })?;
    let count = value
        .filter(|value| value.parse::<u64>().is_ok())
        .unwrap_or("24");
    let note = match (unit, split_unit(key).1) {
        (given, wanted) if given == wanted => String::new(),
        (Some(Unit::Time(given)), Some(Unit::Time(wanted))) => format!(
            " A bare number there is {}: write the unit, as in \"{count}{}\"",
            wanted.name(),
            given.symbol()
        ),
        (Some(Unit::Size(given)), _) if given != "bytes" => format!(
            " A bare number there is bytes: write the unit, as in \"{count}{}\"",
            given.to_uppercase().replace('I', "i")
        ),
        (_, Some(Unit::Time(wanted))) => format!(
            " A bare number there is {}: write the unit, as in \"30s\" or \"7d\"",
            wanted.name()
        ),
        _ => String::new(),
    };
    Some(Hint { key, note })
}

/// The broker key that `name` may stand for.
pub fn for_key(name: &str, value: Option<&str>) -> Option<Hint> {
    let name = dotted(name);
    let name = name.strip_prefix("redpanda.").unwrap_or(&name);
    let name = if name == "retention" {
        "log.retention"
    } else {
        name
    };
    // A topic config is the broker's default under another name.
    let synonym = topic_config(name).and_then(|config| keys::find(config.synonyms.first()?.name));
    let name = synonym.map_or(name, |key| key.name);
    let hint = suggest(name, value, keys::all().map(|key| key.name), &FOREIGN_KEYS)?;
    // A real Kafka key is no typing error: `log.cleaner.enable` is not near anything of ours.
    let is_same = split_unit(name).0 == split_unit(hint.key).0;
    let is_mapped = FOREIGN_KEYS.iter().any(|(theirs, _)| *theirs == name);
    (is_same || is_mapped || broker_config(name).is_none()).then_some(hint)
}

/// The advice for a key in a file that is not one of ours, if there is any.
pub(super) fn for_foreign_key(name: &str, value: Option<&str>) -> Option<String> {
    if keys::find(name).is_some() {
        return None;
    }
    if let Some(hint) = for_key(name, value) {
        return Some(hint.ask(&format!("`{}`", hint.key)));
    }
    let of_topic = TOPIC_CONFIGS.iter().find(|config| {
        config.name == name || config.synonyms.iter().any(|synonym| synonym.name == name)
    });
    if let Some(config) = of_topic {
        let name = config.name;
        let value = if name.ends_with(".ms") {
            "DURATION, with a unit as in 24h"
        } else {
            "VALUE"
        };
        return Some(format!(
            "set it per topic: sluice topic alter TOPIC --set {name}={value}"
        ));
    }
    let prefixes = [
        "zookeeper.",
        "controller.",
        "listener.",
        "inter.broker.",
        "num.",
        "socket.",
    ];
    let is_of_kafka =
        broker_config(name).is_some() || prefixes.iter().any(|prefix| name.starts_with(prefix));
    is_of_kafka.then(|| "Sluice does not have this Kafka setting; remove it".to_owned())
}

/// The advice for a broker key that TOML has put into the table above it.
pub(super) fn for_misplaced_key(name: &str) -> Option<String> {
    let key = keys::find(name)?.name;
    Some(format!(
        "`{key}` is a broker key: move it above the first [table], or it belongs to that table"
    ))
}

#[cfg(test)]
mod tests {
    use super::{FOREIGN_KEYS, for_foreign_key, for_key, keys};

    #[test]
    fn typing_errors_and_the_names_of_other_brokers_lead_to_our_key() {
        for (name, key) in [
            ("kafka.lisen", "kafka.listen"),
            ("storage.max.bytes", "storage.bytes.max"),
            ("max_storage_size", "storage.bytes.max"),
            ("data-dir", "data.dir"),
            ("DATA_DIR", "data.dir"),
            ("advertised.listeners", "kafka.advertise"),
            ("allow_anonymous", "mqtt.anonymous"),
            ("retention.ms", "log.retention.ms"),
        ] {
            let hint = for_key(name, None).unwrap();
            assert_eq!((hint.key, hint.note.as_str()), (key, ""), "{name}");
        }
        assert_eq!(for_key("something.else.entirely", None), None);
        assert!(
            FOREIGN_KEYS
                .iter()
                .all(|(_, ours)| keys::find(ours).is_some())
        );
    }

    #[test]
    fn a_hint_never_leads_to_a_wrong_unit() {
        for (name, key, value) in [
            ("log.retention.hours", "log.retention.ms", "\"168h\""),
            ("log.retention.minutes", "log.retention.ms", "\"168m\""),
            ("log.retention.mb", "log.retention.bytes", "\"168MB\""),
            (
                "offsets.retention.ms",
                "offsets.retention.minutes",
                "\"168ms\"",
            ),
            (
                "connections.max.idle",
                "connections.max.idle.ms",
                "milliseconds",
            ),
        ] {
            let hint = for_key(name, Some("168")).unwrap();
            assert!(
                hint.key == key && hint.note.contains(value),
                "{name}: {hint:?}"
            );
        }
        assert_eq!(for_key("log.segment.ms", None), None);
        let advice = for_foreign_key("log.roll.hours", None).unwrap();
        assert!(
            advice.contains("segment.ms") && advice.contains("unit"),
            "{advice}"
        );
    }
}
