//! Values of Kafka's topic and broker configs, from what people type to what the protocol takes.

use kafka_lite::duration::TimeUnit;
use kafka_lite::topic_config::{ConfigDefinition, ConfigKind, ConfigRule};

use super::{boolean, clean, duration, is_word, list, number, size, unless};

/// Converts `7d`, `1G`, `yes` or `Compact` to Kafka's spelling. The unit is the last word of the
/// config's name. Ranges and unknown words are left to the broker, which may not be Sluice.
///
/// # Errors
/// What is expected.
pub fn kafka_value(definition: &ConfigDefinition, text: &str) -> Result<String, String> {
    let text = clean(text);
    let spelled = |text: &str| {
        let known: &[&str] = match &definition.rule {
            ConfigRule::OneOf(words) | ConfigRule::ListOf(words) => words,
            ConfigRule::Only { value, .. } => std::slice::from_ref(value),
            ConfigRule::Any
            | ConfigRule::Range { .. }
            | ConfigRule::Fraction
            | ConfigRule::ReplicaList => &[],
        };
        let word = known.iter().find(|word| is_word(text, word));
        word.map_or_else(|| text.to_owned(), |word| (*word).to_owned())
    };
    match definition.kind {
        ConfigKind::Boolean => boolean(text).map(|truth| truth.to_string()),
        ConfigKind::Int | ConfigKind::Long => integer(definition.name, text),
        ConfigKind::Double => Ok(text.replace(',', ".")),
        ConfigKind::String => Ok(spelled(text)),
        ConfigKind::List => Ok(list(text).map(spelled).collect::<Vec<_>>().join(",")),
    }
}

fn integer(name: &str, text: &str) -> Result<String, String> {
    if let Ok(plain) = text.parse::<i64>() {
        return Ok(plain.to_string());
    }
    let most = i64::MAX.unsigned_abs();
    let last = name.rsplit('.').next().unwrap_or(name);
    let parse = |text: &str| match TimeUnit::of(last) {
        Some(unit) => duration(text, unit, 0, most),
        None if last == "bytes" => size(text, 0, most),
        None => number(text, 0, most),
    };
    if name.trim_start_matches("log.").starts_with("retention.") && !name.contains("check") {
        let limit = unless("off", text, parse)?;
        return Ok(limit.map_or_else(|| "-1".to_owned(), |limit| limit.to_string()));
    }
    parse(text).map(|value| value.to_string())
}

#[cfg(test)]
mod tests {
    use kafka_lite::topic_config::{broker_config, topic_config};

    use super::kafka_value;

    fn value(name: &str, text: &str) -> Result<String, String> {
        kafka_value(
            topic_config(name).or_else(|| broker_config(name)).unwrap(),
            text,
        )
    }

    #[test]
    fn values_get_the_unit_and_the_spelling_of_their_config() {
        for (name, text, wanted) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", " -1", "-1"),
            ("retention.ms", "forever", "-1"),
            ("log.retention.bytes", "1G", "1000000000"),
            ("offsets.retention.minutes", "1d", "1440"),
            ("max.message.bytes", "2Mi", "2097152"),
            ("cleanup.policy", "[Compact, DELETE]", "compact,delete"),
            ("message.timestamp.type", "logappendtime", "LogAppendTime"),
            ("preallocate", "Yes", "true"),
        ] {
            assert_eq!(value(name, text).as_deref(), Ok(wanted), "{name}");
        }
        for (name, text) in [
            ("retention.ms", "1G"),
            ("retention.bytes", "7d"),
            ("segment.ms", "off"),
        ] {
            value(name, text).unwrap_err();
        }
    }
}
