//! The page of all keys.

use daemon_config::keys::{self, Change, Key, REQUIRED, UNSET};
use kafka_lite::topic_config::{
    ConfigDefinition, ConfigKind, ConfigRule, TOPIC_CONFIGS, broker_config,
};
use kafka_lite::wall_clock::UNCONFIRMED_LAG_MAX_MS;

use crate::{header, keep_current, read, row};

fn section(lines: &mut Vec<String>, heading: &str) {
    lines.push(format!("\n{heading}\n"));
    lines.extend(header(&["Key", "Default", "Value", "Change", "Meaning"]));
}

fn key_row([name, default, value, meaning]: [&str; 4], change: Change) -> String {
    let default = match default {
        REQUIRED => "required".to_owned(),
        UNSET => "unset".to_owned(),
        text => format!("`{text}`"),
    };
    let change = match change {
        Change::Restart => "restart",
        Change::Reload => "reload",
        Change::Site => "reload, site",
        Change::Live => "live",
    };
    let meaning = format!("{}.", meaning.trim_end_matches('.'));
    row(&[
        &format!("`{name}`"),
        &default,
        &value.replace('|', ", "),
        change,
        &meaning,
    ])
}

fn broker_row(key: &Key) -> String {
    let mut meaning = key.help.to_owned();
    if key.flag() != key.name.replace('.', "-") {
        meaning += &format!(". The flag is `--{}`", key.flag());
    }
    for (alias, _) in keys::ALIASES.iter().filter(|(_, of)| *of == key.name) {
        meaning += &format!(". Also `{alias}`");
    }
    key_row([key.name, key.default, key.value, &meaning], key.change())
}

fn topic_row(config: &ConfigDefinition) -> String {
    let value = match (config.rule, config.kind) {
        (ConfigRule::OneOf(words) | ConfigRule::ListOf(words), _) => &words.join("|"),
        (ConfigRule::Only { value, .. }, _) => value,
        _ if config.name.ends_with(".ms") => "DURATION",
        _ if config.name.ends_with(".bytes") => "SIZE",
        (_, ConfigKind::Boolean) => "true|false",
        (_, ConfigKind::Int | ConfigKind::Long) => "N",
        (_, ConfigKind::Double) => "0 to 1",
        (_, ConfigKind::String | ConfigKind::List) => "TEXT",
    };
    let (mut default, mut meaning) = (
        config.default.unwrap_or(UNSET),
        config.documentation.to_owned(),
    );
    if let Some(name) = config.synonyms.first().map(|one| one.name) {
        if let Some(key) = keys::find(name) {
            default = if key.default == "auto" {
                key.name
            } else {
                key.default
            };
            meaning += &format!(" The broker's `{name}` sets the default.");
        } else if broker_config(name).is_some_and(|one| !one.is_read_only) {
            meaning += &format!(" An admin client sets the default as `{name}`.");
        }
    }
    // A gateway's own clock may be wrong, so the broker ignores Kafka's default for this config.
    if config.name == "message.timestamp.after.max.ms" {
        let years = UNCONFIRMED_LAG_MAX_MS.div_euclid(365 * 86_400_000);
        default = UNSET;
        meaning += &format!(
            " Unless you set it, the limit is {years} years, although admin clients show Kafka's \
             default of one hour."
        );
    }
    key_row([config.name, default, value, &meaning], Change::Live)
}

#[test]
fn the_page_of_keys_is_current() {
    let mut lines = vec!["## Broker".to_owned()];
    for (area, keys) in keys::areas() {
        section(&mut lines, &format!("### {area}"));
        lines.extend(keys.iter().map(broker_row));
    }
    for table in keys::tables() {
        section(&mut lines, &format!("## `[[{}]]`", table.name));
        lines.extend(table.keys.iter().map(|key| key_row(*key, table.change)));
    }
    section(&mut lines, "## Topic");
    lines.extend(TOPIC_CONFIGS.iter().map(topic_row));
    keep_current("docs/reference/keys.md", "keys", &lines);
}

#[test]
fn the_common_keys_are_in_the_sections_that_they_link_to() {
    let page = read("docs/reference/keys.md");
    let common = read("docs/reference/configuration.md");
    let links = common.lines().filter_map(|line| {
        let (link, _) = line.strip_prefix("| [`")?.split_once(')')?;
        link.split_once("`](keys.md#")
    });
    let links = Vec::from_iter(links);
    assert!(!links.is_empty(), "the table of common keys was not found");
    for (name, anchor) in links {
        let has_anchor = |section: &&str| {
            let heading = section.lines().next().unwrap_or_default().to_lowercase();
            heading
                .replace(['#', '`', '[', ']'], "")
                .trim()
                .replace(' ', "-")
                == anchor
        };
        let section = page.split("\n##").find(has_anchor).expect(anchor);
        assert!(
            section.contains(&format!("\n| `{name}` |")),
            "{name} is not in {anchor}"
        );
    }
}
