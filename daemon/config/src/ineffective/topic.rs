//! Settings of a topic that its other settings leave without effect.

use crate::value::clean;

/// A retention below this many milliseconds that has no unit was probably meant in another one.
const PLAUSIBLE_RETENTION_MS: u64 = 60_000;

/// Only the topics of a Sluice broker have this setting.
const OWN_SETTING: &str = "sluice.compact.undelivered";

/// The warnings about the settings that a user has `written`, as names and unconverted values.
/// `in_force` has all settings of the topic afterwards, or none if they are unknown.
pub fn of_topic(written: &[(String, String)], in_force: &[(String, String)]) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, text) in written {
        if matches!(name.as_str(), "retention.ms" | "local.retention.ms") {
            lines.extend(short_retention(name, text));
        }
        // No limit is what a setting without effect gives too.
        if value_of(in_force, name) != Some("-1")
            && let Some(reason) = reason_for_no_effect(name, in_force)
        {
            lines.push(format!("{name} has no effect {reason}"));
        }
    }
    lines
}

fn value_of<'a>(settings: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let (_, value) = settings.iter().find(|(known, _)| known == name)?;
    Some(value)
}

fn reason_for_no_effect(name: &str, in_force: &[(String, String)]) -> Option<String> {
    let needs = |other: &str, wanted: &str| {
        let is_met = value_of(in_force, other)?
            .split(',')
            .any(|item| item.trim() == wanted);
        (!is_met).then(|| format!("without `{wanted}` in {other}"))
    };
    let is_sluice = value_of(in_force, OWN_SETTING).is_some();
    match name {
        "retention.ms" | "retention.bytes" => needs("cleanup.policy", "delete"),
        "delete.retention.ms"
        | "max.compaction.lag.ms"
        | "min.cleanable.dirty.ratio"
        | "min.compaction.lag.ms"
        | OWN_SETTING => needs("cleanup.policy", "compact"),
        "local.retention.ms" | "local.retention.bytes" => needs("remote.storage.enable", "true"),
        "compression.gzip.level" => needs("compression.type", "gzip"),
        "compression.lz4.level" => needs("compression.type", "lz4"),
        "compression.zstd.level" => needs("compression.type", "zstd"),
        "message.timestamp.after.max.ms" | "message.timestamp.before.max.ms" => {
            needs("message.timestamp.type", "CreateTime")
        }
        "flush.ms" if value_of(in_force, "flush.messages") == Some("1") => {
            Some("while flush.messages is 1".to_owned())
        }
        "file.delete.delay.ms"
        | "follower.replication.throttled.replicas"
        | "index.interval.bytes"
        | "leader.replication.throttled.replicas"
        | "preallocate"
        | "segment.index.bytes"
        | "segment.jitter.ms"
            if is_sluice =>
        {
            Some("in Sluice, which accepts it only for compatibility".to_owned())
        }
        _ => None,
    }
}

/// The warning about a retention such as `30`, which was probably meant as days or hours.
pub(super) fn short_retention(key: &str, text: &str) -> Option<String> {
    let number: u64 = clean(text).parse().ok()?;
    (1..PLAUSIBLE_RETENTION_MS).contains(&number).then(|| {
        format!(
            "{key}={number} keeps records for only {number} milliseconds; write the unit, as in \
             {number}d, {number}h or {number}ms"
        )
    })
}
