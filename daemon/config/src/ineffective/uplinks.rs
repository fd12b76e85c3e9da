//! Keys of mirrors and bridges that the other keys leave without effect.

use kafka_lite::catalog::{AUDIT_TOPIC, is_internal};
use mirror_policy::private_topics::PrivateTopic;
use mirror_policy::topic_names::matches;

use super::false_wildcard;
use crate::Config;
use crate::downlink::idle_patterns;
use crate::mirror::MirrorConfig;
use crate::mqtt_bridge::BridgeConfig;
use crate::value::is_word;

pub(super) fn examine(config: &Config) -> Vec<String> {
    let mut lines = idle_patterns(&config.mirrors);
    for mirror in &config.mirrors {
        lines.extend(of_mirror(config, mirror));
        lines.extend(of_patterns(mirror));
    }
    lines.extend(config.mqtt_bridges.iter().flat_map(of_bridge));
    lines.extend(of_full_disk(config));
    lines
}

/// `drop_oldest` is the default, so only the text shows that somebody relies on it.
fn of_full_disk(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    if config.storage_bytes_max.is_some() || config.is_storage_bytes_max_auto {
        return lines;
    }
    for setting in config.site_text.settings() {
        if setting.key.ends_with(".when.full") && is_word(&setting.value, "drop_oldest") {
            lines.push(format!(
                "{}: drop_oldest has no effect without storage.bytes.max, and a full disk refuses \
                 new records; set storage.bytes.max",
                setting.key
            ));
        }
    }
    lines
}

fn of_mirror(config: &Config, mirror: &MirrorConfig) -> Vec<String> {
    let default = MirrorConfig::default();
    let name = &mirror.name;
    let mut lines = Vec::new();
    if mirror.schemas.options().is_some() && !config.serves_schemas() {
        lines.push(format!(
            "mirror.schemas.url of mirror {name} is of no use without schemas.listen, because no \
             client of this node can register or look up a schema; set schemas.listen"
        ));
    }
    let mut add = |key: &str, needs: &str| {
        lines.push(format!(
            "mirror.{key} of mirror {name} has no effect without {needs}"
        ));
    };
    if mirror.schemas.has_unused_tls_files() {
        add("schemas.ssl.*", "https:// in schemas.url");
    }
    if mirror.status_topic != default.status_topic && mirror.status_interval.is_none() {
        add("status.topic", "status records; set status.interval");
    }
    if mirror.rekeys && mirror.mapping != mirror::PartitionMapping::Key {
        add("rekey", "partitions = \"key\"; set that too");
    }
    for (key, is_changed) in [
        ("partitions", mirror.mapping != default.mapping),
        ("linger.ms", mirror.linger != default.linger),
        (
            "keep.after.mirrored.ms",
            mirror.keep_after_mirrored != default.keep_after_mirrored,
        ),
        ("when.full", mirror.drops_oldest != default.drops_oldest),
    ] {
        if is_changed && mirror.topics.is_empty() {
            add(key, "topics to forward; set `topics`");
        }
    }
    lines
}

fn of_patterns(mirror: &MirrorConfig) -> Vec<String> {
    let name = &mirror.name;
    let mut lines = Vec::new();
    let mut add = |key: &str, pattern: &str, reason: &str| {
        lines.push(format!(
            "mirror.{key} of mirror {name}: `{pattern}` has no effect, because {reason}"
        ));
    };
    for (index, pattern) in mirror.topics.iter().enumerate() {
        // A wildcard leaves these out, so their full names do have an effect after one.
        let needs_full_name = pattern == AUDIT_TOPIC || PrivateTopic::may_have_name(pattern);
        if is_internal(pattern) && pattern != AUDIT_TOPIC {
            add("topics", pattern, "internal topics are never forwarded");
        } else if pattern.ends_with(mirror_policy::topic_names::REQUESTED_SUFFIX)
            && mirror.keeps_local(pattern)
        {
            add("topics", pattern, "local.topics matches it too");
        } else if !needs_full_name
            && let Some(earlier) = mirror
                .topics
                .iter()
                .take(index)
                .find(|earlier| matches(earlier, pattern))
        {
            let reason = format!(
                "the first matching pattern sets the priority; move it before `{earlier}`, or \
                 remove it"
            );
            add("topics", pattern, &reason);
        }
    }
    for pattern in mirror
        .downlink
        .topics
        .iter()
        .filter(|pattern| is_internal(pattern))
    {
        add(
            "downlink.topics",
            pattern,
            "internal topics are never copied",
        );
    }
    let is_forwarded = |pattern: &str| mirror.topics.iter().any(|own| may_overlap(own, pattern));
    let not_forwarded = "the mirror forwards no such topic; correct it, or add it to `topics`";
    for pattern in &mirror.unredacted {
        if !is_forwarded(pattern) {
            add("unredacted", pattern, not_forwarded);
        }
    }
    for pattern in mirror.schemas.topics.iter().flatten() {
        if !is_forwarded(pattern) && mirror.downlink.topics.is_empty() {
            add("schemas.topics", pattern, not_forwarded);
        }
    }
    lines
}

/// False only if no topic can match both patterns.
fn may_overlap(left: &str, right: &str) -> bool {
    match (left.split_once('*'), right.split_once('*')) {
        // A pattern that begins with `.*` is read as if it began with `*`.
        (Some((".", _)), Some(_)) | (Some(_), Some((".", _))) => true,
        (Some((left, _)), Some((right, _))) => left.starts_with(right) || right.starts_with(left),
        (_, None) => matches(left, right),
        (None, Some(_)) => matches(right, left),
    }
}

fn of_bridge(bridge: &BridgeConfig) -> Vec<String> {
    let key = |key: &str| format!("mqtt.bridge.{key} of bridge {}", bridge.name);
    let subscribed = bridge
        .filters
        .iter()
        .map(|entry| (key("filters"), &entry.filter));
    let forwarded = bridge
        .forward
        .selection
        .filters
        .iter()
        .map(|filter| (key("forward"), filter));
    let mut lines = Vec::new();
    for (key, filter) in subscribed.chain(forwarded) {
        lines.extend(false_wildcard(&key, filter));
        if filter.contains(',') {
            lines.push(format!(
                "{key}: `{filter}` is one filter that contains a comma; write several as \
                 [\"a\", \"b\"]"
            ));
        }
    }
    if !bridge.topic_prefix.is_empty() && bridge.filters.is_empty() {
        lines.push(format!(
            "{} has no effect without `filters`; forwarded topics get forward.prefix",
            key("topic.prefix")
        ));
    }
    if !bridge.unredacted.is_empty() && !bridge.forward.is_enabled() {
        lines.push(format!(
            "{} has no effect without `forward`",
            key("unredacted")
        ));
    }
    lines
}
