//! Variables of the environment: as text, and those that look like ours and are not.
//!
//! What it is        one line for the operator: a mistyped variable changes nothing, and nobody
//!                   would notice.
//! Invariants        1. such a variable never refuses the start: Kubernetes sets
//!                      `SLUICE_SERVICE_HOST` and more beside a service of that name.
//!                   2. those of Kubernetes are not told.
//!                   3. a value of ours is used as it is or refused, never passed over.

use std::ffi::OsString;

use kafka_lite::order::StableSort;
use kafka_lite::topic_config::broker_config;

use super::keys::{self, Key};
use super::test_timeouts::DIVISOR_VARIABLE;
use super::{ConfigError, Position, hint, place};

/// Prefix of our variables.
const VARIABLE_PREFIX: &str = "SLUICE_";

/// What Kubernetes sets for each service; it tells its other variables from mistyped ones.
const SERVICE_HOST: &str = "_SERVICE_HOST";

/// Variables of the client commands, which no key stands for.
pub const CLIENT_VARIABLES: [&str; 12] = [
    "SLUICE_ADMIN",
    "SLUICE_BROKERS",
    "SLUICE_PASSWORD",
    "SLUICE_PASSWORD_FILE",
    "SLUICE_PROFILE",
    "SLUICE_REGISTRY",
    "SLUICE_SASL_MECHANISM",
    "SLUICE_TLS",
    "SLUICE_TLS_CA",
    "SLUICE_TLS_CERTIFICATE",
    "SLUICE_TLS_KEY",
    "SLUICE_USERNAME",
];

/// The variables as text. Names that are not UTF-8 are left out: they cannot be ours.
///
/// # Errors
/// [`ConfigError`] for a variable of ours whose value is not UTF-8.
pub fn as_text(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, ConfigError> {
    let mut texts = Vec::new();
    for (name, value) in variables {
        let Ok(name) = name.into_string() else {
            continue;
        };
        let value = value.into_string().or_else(|value| match key_of(&name) {
            Some(key) => {
                let position = Position::key(key.name).at(&place::variable(&name));
                Err(position.error(format!("expected UTF-8, got `{}`", value.display())))
            }
            None => Ok(value.to_string_lossy().into_owned()),
        })?;
        texts.push((name, value));
    }
    Ok(texts)
}

/// The key that a variable stands for.
pub(super) fn key_of(variable: &str) -> Option<&'static Key> {
    let name = variable.strip_prefix(VARIABLE_PREFIX)?;
    keys::find(&hint::dotted(name)).filter(|_| name == name.to_uppercase().replace(['.', '-'], "_"))
}

/// Names of variables that begin like ours and mean nothing here, each with the known one that is
/// most like it; `None` when there are none.
pub fn unknown_variables(names: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<String> = names
        .filter(|name| name.to_uppercase().starts_with(VARIABLE_PREFIX) || is_of_kafka(name))
        .collect();
    names.stable_sort();
    let services = names
        .iter()
        .filter_map(|name| name.strip_suffix(SERVICE_HOST));
    let services: Vec<&str> = services.collect();
    let told: Vec<String> = names
        .iter()
        .filter(|name| !is_known(name) && !services.iter().any(|service| sets(service, name)))
        .map(|name| with_hint(name))
        .collect();
    (!told.is_empty()).then(|| told.join(", "))
}

fn is_known(name: &str) -> bool {
    CLIENT_VARIABLES.contains(&name) || name == DIVISOR_VARIABLE || key_of(name).is_some()
}

/// Whether Kubernetes sets `name` for a service whose variables begin with `service`.
fn sets(service: &str, name: &str) -> bool {
    let rest = name.strip_prefix(service).unwrap_or_default();
    let begins = |word: &str| {
        let after = rest.strip_prefix(word);
        after.is_some_and(|after| after.is_empty() || after.starts_with('_'))
    };
    begins("_SERVICE_HOST") || begins("_SERVICE_PORT") || begins("_PORT")
}

/// Whether it configures the broker in Kafka's container images, as `KAFKA_LOG_DIRS` does.
fn is_of_kafka(name: &str) -> bool {
    name.starts_with("KAFKA_") && broker_config(&key_name(name)).is_some()
}

/// The name of a variable without its prefix, written as a key.
fn key_name(variable: &str) -> String {
    let name = hint::dotted(variable);
    let prefixes = ["sluice.", "kafka.cfg.", "kafka."];
    let rest = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix));
    rest.unwrap_or(&name).to_owned()
}

fn with_hint(name: &str) -> String {
    let hint = hint::for_key(&key_name(name), None);
    match hint.and_then(|hint| Some(hint.ask(&keys::find(hint.key)?.variable()))) {
        Some(question) => format!("{name} ({question})"),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    use super::{as_text, unknown_variables};

    fn told(names: &[&str]) -> Option<String> {
        unknown_variables(names.iter().map(|name| (*name).to_owned()))
    }

    #[test]
    fn mistyped_variables_are_told_and_known_ones_are_not() {
        assert_eq!(
            told(&["SLUICE_ZZZ", "SLUICE_KAFKA_LISEN"]).unwrap(),
            "SLUICE_KAFKA_LISEN (did you mean SLUICE_KAFKA_LISTEN?), SLUICE_ZZZ"
        );
        assert_eq!(
            told(&["KAFKA_ADVERTISED_LISTENERS", "KAFKA_HOME"]).unwrap(),
            "KAFKA_ADVERTISED_LISTENERS (did you mean SLUICE_KAFKA_ADVERTISE?)"
        );
        assert!(
            told(&["SLUICE_LOG_RETENTION_HOURS"])
                .unwrap()
                .contains("write the unit")
        );
        let known = [
            "HOME",
            "SLUICE_LOCK_MEMORY",
            "SLUICE_MEMORY",
            "SLUICE_BROKERS",
            "SLUICE_ADMIN",
        ];
        assert_eq!(told(&known), None);
    }

    #[test]
    fn a_value_of_ours_that_is_no_text_is_refused_and_others_are_passed_on() {
        let broken = || OsString::from_vec(b"/tmp/\xff".to_vec());
        let read = |name: &str| as_text([(OsString::from(name), broken())].into_iter());
        assert_eq!(
            read("SLUICE_DATA_DIR").unwrap_err().to_string(),
            "data.dir in variable SLUICE_DATA_DIR: expected UTF-8, got `/tmp/\u{fffd}`"
        );
        assert_eq!(read("SLUICE_ZZZ").unwrap()[0].0, "SLUICE_ZZZ");
        assert_eq!(read("HOME").unwrap()[0].1, "/tmp/\u{fffd}");
        let name_is_broken = as_text([(broken(), broken())].into_iter());
        assert!(name_is_broken.unwrap().is_empty());
    }

    #[test]
    fn what_kubernetes_sets_for_a_service_is_not_told() {
        let service = [
            "SLUICE_MQTT_PORT",
            "SLUICE_MQTT_SERVICE_HOST",
            "SLUICE_PORT",
            "SLUICE_PORT_9092_TCP_ADDR",
            "SLUICE_SERVICE_HOST",
            "SLUICE_SERVICE_PORT_KAFKA",
        ];
        assert_eq!(told(&service), None);
        // Without the service itself it is a mistake.
        assert!(told(&["SLUICE_PORT"]).unwrap().starts_with("SLUICE_PORT "));
        let beside = ["SLUICE_SERVICE_HOST", "SLUICE_PORTS"];
        assert_eq!(told(&beside).as_deref(), Some("SLUICE_PORTS"));
    }
}
