//! What differs between two site settings, and what that does to waiting records.

use std::collections::BTreeSet;

use admin_api::site::Change;
use kafka_lite::order::CollectByInsert;
use transform::{Builtin, Place};

use super::text::{BRIDGE, Entry, MIRROR, Section};
use crate::Config;
use crate::transform::TransformConfig;
use crate::uplink::Uplink;

/// Beginnings of the keys of a mirror or bridge that have no part in connecting and logging in.
const OFFLINE_KEYS: [&str; 25] = [
    "batch.",
    "compression",
    "create.",
    "downlink.",
    "filters",
    "forward",
    "keep.",
    "linger.",
    "local.",
    "month.",
    "name",
    "partitions",
    "rate.",
    "rekey",
    "schemas.topics",
    "site",
    "start",
    "status.",
    "target",
    "topic",
    "unchecked.",
    "unredacted",
    "when.",
    "will.",
    "windows",
];

/// All changes from `old` to `new`.
pub fn between(old: &Config, new: &Config) -> Vec<Change> {
    let rules = crate::keys::of_site().map(|key| key.name);
    let mut changes = Vec::from_iter(rules.filter_map(|key| of_rules(key, old, new)));
    let sections = [old, new]
        .into_iter()
        .flat_map(|one| &one.site_text.sections);
    let names: BTreeSet<_> = sections
        .map(|one| (one.table, one.noun(), one.name()))
        .collect_by_insert();
    for (table, kind, name) in names {
        let [before, after] = [old, new].map(|one| one.site_text.section(table, name));
        let mut lines = Vec::from_iter(only_in(before, after).map(|line| format!("- {line}")));
        lines.extend(only_in(after, before).map(|line| format!("+ {line}")));
        let effects = effects(table, name, [old, new]);
        if !lines.is_empty() || !effects.is_empty() {
            let action = match (before, after) {
                (None, _) => "add",
                (_, None) => "remove",
                _ => "change",
            };
            changes.push(Change {
                action: action.to_owned(),
                kind: kind.to_owned(),
                name: name.to_owned(),
                lines,
                effects,
            });
        }
    }
    changes
}

/// Whether the rules of one and the transforms on ingest of the other must not meet.
pub fn needs_order(old: &Config, new: &Config) -> bool {
    let [before, after] = [old, new].map(|config| {
        let all = config.transforms.iter();
        all.filter(|one| one.definition.on == Place::Ingest)
    });
    old.mqtt_rules != new.mqtt_rules && before.ne(after)
}

/// The uplinks of `new` that connect or log in differently than in `old`.
pub fn changed_uplinks(old: &Config, new: &Config) -> Vec<Uplink> {
    let is_changed = |uplink: &Uplink| {
        let (table, name) = match uplink {
            Uplink::Mirror(mirror) | Uplink::Registry(mirror) => (MIRROR, &mirror.name),
            Uplink::Bridge(bridge) => (BRIDGE, &bridge.name),
            Uplink::Token(_) | Uplink::Bucket(_) => return false,
        };
        let [before, after] = [old, new].map(|one| one.site_text.section(table, name));
        let mut lines = only_in(before, after).chain(only_in(after, before));
        lines.any(|line| is_connection_key(&line))
    };
    Uplink::all(new).into_iter().filter(is_changed).collect()
}

/// Whether a text begins with a key of an uplink that has a part in connecting and logging in.
pub(super) fn is_connection_key(text: &str) -> bool {
    !OFFLINE_KEYS.iter().any(|key| text.starts_with(key))
}

/// The keys of `one` that `other` lacks or has with other values, as `key = value`.
fn only_in(one: Option<&Section>, other: Option<&Section>) -> impl Iterator<Item = String> {
    let mut lines = Vec::new();
    if let Some(one) = one {
        for entry in one.entries.iter().filter(|entry| entry.key != "name") {
            let same = other.and_then(|other| other.entry(&entry.key));
            if same.is_none_or(|same| same.values != entry.values) {
                lines.push(format!("{} = {}", entry.key, one.shown(entry)));
            }
        }
    }
    lines.into_iter()
}

fn of_rules(key: &str, old: &Config, new: &Config) -> Option<Change> {
    let [before, after] = [old, new].map(|config| {
        let entry = config.site_text.rules.iter().find(|one| one.key == key);
        Vec::from_iter(entry.into_iter().flat_map(Entry::rules))
    });
    // The order of rules matters, so only the equal lines at both ends are left out.
    let is_equal = |(one, other): &(&&str, &&str)| one == other;
    let head = before.iter().zip(&after).take_while(is_equal).count();
    let (before, after) = (before.get(head..)?, after.get(head..)?);
    let tail = before.iter().rev().zip(after.iter().rev());
    let tail = tail.take_while(is_equal).count();
    let lines = [('-', before), ('+', after)].into_iter();
    let lines = Vec::from_iter(lines.flat_map(|(sign, rules)| {
        let differing = rules.iter().take(rules.len() - tail);
        differing.map(move |rule| format!("{sign} {rule}"))
    }));
    let (kind, effect) = if crate::keys::find(key)?.is_list() {
        let effect = "The rules apply to new messages. Stored ones stay in their topics, and \
                      sessions and bridges still get them.";
        ("rules", effect)
    } else {
        ("setting", "It also applies to connected clients.")
    };
    (!lines.is_empty()).then(|| Change {
        action: "change".to_owned(),
        kind: kind.to_owned(),
        name: key.to_owned(),
        lines,
        effects: vec![effect.to_owned()],
    })
}

fn effects(table: &str, name: &str, both: [&Config; 2]) -> Vec<String> {
    match table {
        MIRROR => {
            let [old, new] = both.map(|config| &config.mirrors);
            let all = crate::mirror_change::effects(old, new).into_iter();
            let own = all.filter_map(|(mirror, sentence)| (mirror == name).then_some(sentence));
            own.chain(crate::mirror_change::transformed_history(name, both))
                .collect()
        }
        BRIDGE => {
            let [old, new] =
                both.map(|config| config.mqtt_bridges.iter().find(|one| one.name == name));
            crate::bridge_change::effects(old, new)
        }
        _ => {
            let is_named = |one: &&TransformConfig| one.definition.name == name;
            let [old, new] = both.map(|config| config.transforms.iter().find(is_named));
            let [_, next] = both;
            let starts_at_end = next.transforms_starting_at_end().any(|it| it.name == name);
            let mut effects = of_transform(old, new, starts_at_end);
            let [before, after] = both.map(|config| config.previous_in_chain(name));
            if let Some(previous) = after.filter(|_| after != before) {
                effects.push(format!("It runs after transform {previous}."));
            }
            effects
        }
    }
}

fn of_transform(
    old: Option<&TransformConfig>,
    new: Option<&TransformConfig>,
    starts_at_end: bool,
) -> Vec<String> {
    if let Some((old, new)) = old.zip(new) {
        let [before, after] = [old, new].map(|one| &one.definition);
        let [from, to] = [before, after].map(|one| (one.on, &one.input_topic, &one.mirror));
        if from == to {
            let module = (old.contents != new.contents).then_some("Its module has changed.");
            let keeps_state = after.has_stored_state() && before.builtin == after.builtin;
            let progress = (old != new).then_some(match keeps_state {
                true => "It continues with the next record, and keeps its state.",
                false => "It continues with the next record, without what it has kept in memory.",
            });
            return module
                .into_iter()
                .chain(progress)
                .map(str::to_owned)
                .collect();
        }
    }
    let ended = old.map(|TransformConfig { definition, .. }| {
        let (name, topic) = (&definition.name, &definition.input_topic);
        match definition.on {
            Place::Mirror if definition.reads_all_topics() => String::from(
                "The mirror's records are forwarded without passing through it, including those \
                 that are waiting.",
            ),
            Place::Ingest => format!("New records of {topic} no longer pass through it."),
            Place::Mirror => format!(
                "Records of {topic} are forwarded without passing through it, including those \
                 that are waiting."
            ),
            Place::Topic => format!(
                "It stops reading {topic}. Its position is kept until `sluice transform forget \
                 {name}`."
            ),
        }
    });
    let begun = new.map(|TransformConfig { definition, .. }| {
        let topic = &definition.input_topic;
        match definition.on {
            Place::Mirror if definition.reads_all_topics() => {
                "It applies to the records of the mirror's topics that are not yet sent.".to_owned()
            }
            Place::Ingest if definition.removes_members() => format!(
                "It applies to new records of {topic}. Stored ones stay as they are, and mirrors \
                 and bridges redact them as they send them."
            ),
            Place::Ingest => format!(
                "It applies to new records of {topic}. Stored ones stay as they are, including \
                 those that wait to be forwarded."
            ),
            Place::Mirror => format!("It applies to the records of {topic} that are not yet sent."),
            Place::Topic if definition.builtin == Some(Builtin::Alarm) => format!(
                "It reads {topic} from the next new record, unless it replaces an alarm with the \
                 same name, or with the same output and variables."
            ),
            Place::Topic if starts_at_end => format!(
                "It reads {topic} from the next new record, unless it replaces a transform with \
                 the same name or output."
            ),
            Place::Topic => format!(
                "It reads {topic} from its stored position, or that of a removed transform with the \
                 same output, or else from the oldest record."
            ),
        }
    });
    ended.into_iter().chain(begun).collect()
}
