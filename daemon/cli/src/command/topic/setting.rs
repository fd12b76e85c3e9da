//! Topic settings as people type them: `retention.ms=7d`, `a=1,b=2`, spaces around `=`.

use daemon_client::ClientError;
use daemon_config::hint;
use daemon_config::value::{clean, kafka_value};
use daemon_console::terminal::complain;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::topic_config::{TOPIC_CONFIGS, topic_config};

/// The settings of one `--config` or `--set`, as typed.
#[derive(Clone, Debug)]
pub(super) struct Settings(Vec<(String, String)>);

impl Settings {
    /// Reads `NAME=VALUE[,NAME=VALUE]`. A comma that no `NAME=` follows is part of the value, as in
    /// `cleanup.policy=compact,delete`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut settings: Vec<(String, String)> = Vec::new();
        for part in clean(text).split(',') {
            let last = settings.last_mut();
            // The values of settings that we do not know may hold anything.
            let is_open = last
                .as_ref()
                .is_some_and(|(name, _)| topic_config(name).is_none());
            match (part.split_once('=').filter(|_| !is_open), last) {
                (Some((name, value)), _) if !clean(name).is_empty() => {
                    settings.push((name_of(name), value.to_owned()));
                }
                (None, Some((_, value))) => value.push_str(&format!(",{part}")),
                _ => return Err("expected NAME=VALUE".to_owned()),
            }
        }
        Ok(Self(settings))
    }
}

/// Kafka's spelling of a name that is known; any other name as it is.
pub(super) fn name_of(text: &str) -> String {
    let known = topic_config(&hint::dotted(clean(text)));
    known
        .map_or_else(|| clean(text), |config| config.name)
        .to_owned()
}

/// Names and values as the protocol takes them.
pub(super) fn for_broker(all: &[Settings]) -> Result<Vec<(String, String)>, ClientError> {
    let convert = |(name, text): &(String, String)| {
        let value =
            topic_config(name).map_or_else(|| Ok(text.clone()), |one| kafka_value(one, text));
        let value = value.map_err(|reason| {
            ClientError::refused(
                format!("setting {name}"),
                ErrorCode::InvalidConfig,
                Some(&reason),
            )
        })?;
        Ok((name.clone(), value))
    };
    all.iter()
        .flat_map(|settings| &settings.0)
        .map(convert)
        .collect()
}

/// Warns of those of `all` that have no effect on a topic with the settings `in_force`.
pub(super) fn warn_of_ineffective(topic: &str, all: &[Settings], in_force: &[(String, String)]) {
    for settings in all {
        for line in daemon_config::ineffective::of_topic(&settings.0, in_force) {
            complain(format_args!("warning: topic {topic}: {line}"));
        }
    }
}

/// The broker's refusal, with the setting that an unknown name may stand for.
pub(super) fn with_hint(mut error: ClientError, settings: &[(String, String)]) -> ClientError {
    let mut unknown = settings
        .iter()
        .filter(|(name, _)| topic_config(name).is_none());
    let hint = unknown.find_map(|(name, value)| {
        let name = name.strip_prefix("log.").unwrap_or(name);
        let known = TOPIC_CONFIGS.iter().map(|config| config.name);
        let foreign = [("message.max.bytes", "max.message.bytes")];
        hint::suggest(name, Some(value), known, &foreign)
    });
    if let (
        ClientError::Refused {
            code: ErrorCode::InvalidConfig,
            message,
            ..
        },
        Some(hint),
    ) = (&mut error, hint)
    {
        message.push_str(&format!("; {}", hint.ask(&format!("`{}`", hint.key))));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::{ClientError, ErrorCode, Settings, for_broker, with_hint};

    fn sent(text: &str) -> Vec<String> {
        let settings = for_broker(&[Settings::parse(text).unwrap()]).unwrap();
        settings
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect()
    }

    #[test]
    fn settings_reach_the_broker_in_its_spelling() {
        assert_eq!(sent("Retention.MS = 7d"), ["retention.ms=604800000"]);
        assert_eq!(
            sent("cleanup.policy=[compact,delete],retention.bytes=1G"),
            [
                "cleanup.policy=compact,delete",
                "retention.bytes=1000000000"
            ]
        );
        assert_eq!(sent("Vendor.Option=a=1, b=2"), ["Vendor.Option=a=1, b=2"]);
        for text in ["", "retention.ms", "=1"] {
            Settings::parse(text).unwrap_err();
        }
    }

    #[test]
    fn an_unknown_setting_gets_a_hint_with_its_unit() {
        let refusal = ClientError::refused("topic t", ErrorCode::InvalidConfig, Some("unknown"));
        let settings = [("retention.hours".to_owned(), "48".to_owned())];
        let line = with_hint(refusal, &settings).to_string();
        assert!(
            line.contains("`retention.ms`") && line.contains("\"48h\""),
            "{line}"
        );
    }
}
