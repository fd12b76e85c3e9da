//! Messages name only keys that an operator can set.

use std::collections::BTreeSet;

use daemon_config::keys;
use fleet::advice;
use kafka_lite::topic_config::{BROKER_CONFIGS, broker_config, read_only_advice, topic_config};

use crate::{files, read};

/// Settings of clients and of remote brokers, the beginnings of our keys, files, and a header.
const FOREIGN: &str = "advertised.listeners cluster.secret fleet.key group.id group.protocol \
                       mqtt.retain proxy.password sasl.oauthbearer session.timeout.ms site.json \
                       tier.ssl transaction.timeout.ms";

fn is_alterable(name: &str) -> bool {
    broker_config(name).is_some_and(|one| !one.is_read_only)
}

#[test]
fn the_advice_for_a_read_only_config_can_be_followed() {
    for config in BROKER_CONFIGS.iter().filter(|one| one.is_read_only) {
        let (name, advice) = (config.name, read_only_advice(config.name));
        assert_eq!(
            advice.starts_with("set it"),
            keys::find(name).is_some(),
            "{name}: {advice}"
        );
        let key = advice.split_once("the key ");
        assert!(
            key.is_none_or(|(_, key)| keys::find(key).is_some()),
            "{name}: {advice}"
        );
        assert!(
            advice.strip_prefix("update ").is_none_or(is_alterable),
            "{name}: {advice}"
        );
    }
}

/// The string literals of a file, without those of its tests.
fn literals(path: &str) -> Vec<String> {
    let text = read(path);
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    let code = Vec::from_iter(lines.filter(|line| !line.trim_start().starts_with("//"))).join("\n");
    let code = ["\\\\", "\\\"", "'\"'", "\\n"]
        .iter()
        .fold(code, |code, escape| code.replace(escape, " "));
    code.split('"')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

#[test]
fn messages_name_only_keys_that_exist() {
    let of_tables = keys::tables().into_iter().flat_map(|table| table.keys);
    let of_tables = BTreeSet::from_iter(of_tables.map(|[name, ..]| name));
    let names = keys::all()
        .map(|key| key.name)
        .chain(BROKER_CONFIGS.iter().map(|one| one.name));
    let mut areas = BTreeSet::from_iter(names.filter_map(|name| name.split('.').next()));
    areas.extend([
        "downlink", "forward", "mirror", "month", "proxy", "ssl", "status", "tls",
    ]);
    // The files of a data directory begin with this.
    areas.remove("sluice");
    let exists = |word: &str| {
        let mut short = ["", "mirror.", "mqtt.bridge.", "listener."]
            .iter()
            .filter_map(|table| word.strip_prefix(table));
        keys::find(word).is_some()
            || topic_config(word).is_some()
            || is_alterable(word)
            || short.any(|key| of_tables.contains(key))
            || FOREIGN.split(' ').any(|one| one == word)
    };
    let mut unknown = BTreeSet::new();
    let crates = "daemon kafka-lite mirror operations processing protocols replication storage";
    let paths = crates.split(' ').flat_map(|name| files(name, ".rs"));
    for path in paths.filter(|path| !path.contains("test")) {
        for word in literals(&path)
            .iter()
            .filter(|text| text.contains(' '))
            .flat_map(|text| text.split_whitespace())
        {
            let word = word
                .trim_start_matches(['`', '('])
                .trim_end_matches(['`', ')', ',', ';', ':', '.']);
            let is_key = word
                .bytes()
                .all(|byte| byte == b'.' || byte.is_ascii_lowercase())
                && word.split_once('.').is_some_and(|(area, rest)| {
                    areas.contains(area) && !matches!(rest, "toml" | "txt")
                });
            if is_key && !exists(word) {
                unknown.insert(format!("{path}: {word}"));
            }
        }
    }
    assert!(unknown.is_empty(), "no such keys: {unknown:#?}");
}

/// The crates whose messages can reach a verdict.
const GATEWAY_CRATES: &str = "daemon/access daemon/admin daemon/bridge daemon/config/src/site \
    daemon/http daemon/kafka daemon/mirror daemon/mqtt daemon/node daemon/schema daemon/src \
    daemon/tier daemon/transform mirror operations/fleet operations/health processing replication \
    storage";

#[test]
fn every_advised_command_has_an_order_or_needs_a_visit() {
    let mut advised = BTreeSet::new();
    let paths = (GATEWAY_CRATES.split(' ')).flat_map(|name| files(name, ".rs"));
    let paths = paths.filter(|path| !path.starts_with("daemon/src/command_line/"));
    for path in paths.filter(|path| !path.contains("test") && !path.ends_with("advice.rs")) {
        for text in literals(&path) {
            let words = text.split_whitespace().filter(|word| *word != "\\");
            for rest in Vec::from_iter(words).join(" ").split("`sluice ").skip(1) {
                let line = rest.split('`').next().unwrap();
                let readers: &[&str] = match line.starts_with("{command} replay") {
                    true => &["mirror", "mqtt"],
                    false => &["mirror", "mqtt", "transform"],
                };
                for reader in readers {
                    advised.insert(line.replace("{command}", reader));
                }
            }
        }
    }
    assert!(advised.len() >= 40, "only {advised:?} were found");
    advised.retain(|line| advice::find(line).is_none());
    assert!(
        advised.is_empty(),
        "add these to operations/fleet/src/advice.rs: {advised:#?}"
    );
}

#[test]
fn every_order_in_the_advice_is_a_command() {
    for (_, remote) in advice::COMMANDS {
        let advice::Remote::Order(words) = remote else {
            continue;
        };
        let is_valid = |arguments: &str| {
            let line = format!("sluice fleet {words} {arguments} --key fleet.key");
            let parsed = daemon::command_line::tree().try_get_matches_from(line.split_whitespace());
            parsed.is_ok()
        };
        let mut arguments = ["", "name", "name --from start"].into_iter();
        assert!(arguments.any(is_valid), "{words}");
    }
}
