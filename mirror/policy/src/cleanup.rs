//! The `cleanup.policy` of a topic, and the comparison of a topic with its copy on the other side
//! of the link. The copy is a mirror's target, or the local topic of a downlink.

use kafka_lite::api::describe_configs::DescribeConfigsResult;

/// The config that says whether a topic is compacted.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
const TOMBSTONE_MS: &str = "delete.retention.ms";
const LAG_MS: &str = "min.compaction.lag.ms";

/// All configs that [`CleanupPolicy::of`] reads. Only the first is required.
pub const COMPACTION_CONFIGS: [&str; 5] = [
    CLEANUP_POLICY,
    RETENTION_MS,
    RETENTION_BYTES,
    TOMBSTONE_MS,
    LAG_MS,
];

/// A `retention.ms` from this value on, a century, means no limit. Debezium sets 2^63 - 1.
pub const UNLIMITED_RETENTION_MS: i64 = 100 * 365 * 86_400_000;

/// How a broker removes the records of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CleanupPolicy {
    /// The centre does not disclose it.
    #[default]
    Unknown,
    /// By age or size.
    Delete,
    /// Never: it is not compacted, and its retention has no limit or is turned off.
    Keep,
    /// The last record of each key stays.
    Compact(Compaction),
}

/// The times of a compacted topic. The default has those of the local broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    /// With `compact,delete`, the age at which the last record of a key is deleted too.
    pub retention_ms: Option<i64>,
    /// It has `compact,delete` with a limit of time or size.
    has_retention_limit: bool,
    tombstone_ms: Option<i64>,
    lag_ms: Option<i64>,
}

impl CleanupPolicy {
    /// The configs with which a local topic keeps what the centre's compacted topic keeps.
    #[must_use]
    pub fn local_configs(self) -> Vec<(&'static str, String)> {
        let Self::Compact(times) = self else {
            return Vec::new();
        };
        let policy = times.retention_ms.map_or("compact", |_| "compact,delete");
        let mut configs = vec![(CLEANUP_POLICY, policy.to_owned())];
        for (name, time_ms) in [
            (RETENTION_MS, times.retention_ms),
            (TOMBSTONE_MS, times.tombstone_ms),
            (LAG_MS, times.lag_ms),
        ] {
            configs.extend(time_ms.map(|time_ms| (name, time_ms.to_string())));
        }
        configs
    }

    /// Reads what the centre has described of a topic.
    #[must_use]
    pub fn of(result: &DescribeConfigsResult<'_>) -> Self {
        Self::of_configs(|name| {
            let config = result.configs.iter().find(|config| config.name == name)?;
            config.value.as_deref()
        })
    }

    /// The policy with this value of `cleanup.policy`.
    #[must_use]
    pub fn named(policy: &str) -> Self {
        Self::of_configs(|name| (name == CLEANUP_POLICY).then_some(policy))
    }

    /// Whether it is known to compact.
    #[must_use]
    pub const fn is_compact(self) -> bool {
        matches!(self, Self::Compact(_))
    }

    /// Whether it compacts, or the centre has refused to say.
    #[must_use]
    pub const fn may_compact(self) -> bool {
        matches!(self, Self::Compact(_) | Self::Unknown)
    }

    fn of_configs<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Self {
        let Some(policy) = value(CLEANUP_POLICY) else {
            return Self::Unknown;
        };
        let number = |name: &str| value(name)?.parse::<i64>().ok();
        let limit = |name: &str| number(name).filter(|limit| *limit >= 0);
        // A time that the centre does not describe counts as a limit.
        let has_time_limit = number(RETENTION_MS)
            .is_none_or(|time_ms| (0..UNLIMITED_RETENTION_MS).contains(&time_ms));
        let is_delete = policy.contains("delete");
        let has_retention_limit = is_delete && (has_time_limit || limit(RETENTION_BYTES).is_some());
        if policy.contains("compact") {
            Self::Compact(Compaction {
                retention_ms: is_delete.then(|| limit(RETENTION_MS).unwrap_or(-1)),
                has_retention_limit,
                tombstone_ms: limit(TOMBSTONE_MS),
                lag_ms: limit(LAG_MS),
            })
        } else if has_retention_limit {
            Self::Delete
        } else {
            Self::Keep
        }
    }
}

/// Why a copy may lose records that its source keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// Only the copy is compacted, so it keeps one record of each key.
    CopyCompacts,
    /// The source keeps the last record of each key, and retention deletes it from the copy.
    CopyExpires,
}

/// Compares a topic with its copy. An unknown policy differs from nothing.
#[must_use]
pub fn compare(source: CleanupPolicy, copy: CleanupPolicy) -> Option<Difference> {
    use CleanupPolicy::{Compact, Delete, Keep, Unknown};
    match (source, copy) {
        (Unknown, _) | (_, Unknown | Keep) | (Delete | Keep, Delete) => None,
        (Delete | Keep, Compact(_)) => Some(Difference::CopyCompacts),
        (Compact(_), Delete) => Some(Difference::CopyExpires),
        (Compact(source), Compact(copy)) => {
            let only_copy_deletes = source.retention_ms.is_none() && copy.has_retention_limit;
            only_copy_deletes.then_some(Difference::CopyExpires)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Difference::{CopyCompacts, CopyExpires};
    use super::{CleanupPolicy, compare};

    #[test]
    fn a_copy_differs_if_it_removes_records_in_another_way() {
        for (source, copy, expected) in [
            ("delete", "delete", None),
            ("delete", "compact", Some(CopyCompacts)),
            ("delete", "delete,compact", Some(CopyCompacts)),
            ("compact", "compact", None),
            ("compact", "delete", Some(CopyExpires)),
            ("compact", "compact,delete", Some(CopyExpires)),
            ("compact,delete", "compact", None),
            ("compact,delete", "compact,delete", None),
        ] {
            let policies = [source, copy].map(CleanupPolicy::named);
            assert_eq!(
                compare(policies[0], policies[1]),
                expected,
                "{source} {copy}"
            );
            assert_eq!(compare(policies[0], CleanupPolicy::Unknown), None);
        }
    }

    #[test]
    fn a_copy_loses_keys_only_if_its_retention_has_a_limit() {
        for (policy, time_ms, bytes, expected) in [
            ("delete", Some("-1"), Some("-1"), None),
            ("delete", Some("-1"), None, None),
            ("delete", Some("9223372036854775807"), Some("-1"), None),
            ("", Some("604800000"), Some("1000"), None),
            ("compact,delete", Some("-1"), Some("-1"), None),
            ("delete", Some("-1"), Some("0"), Some(CopyExpires)),
            ("delete", Some("604800000"), Some("-1"), Some(CopyExpires)),
            ("delete", None, Some("-1"), Some(CopyExpires)),
            ("compact,delete", Some("-1"), Some("9"), Some(CopyExpires)),
            ("compact,delete", Some("9"), Some("-1"), Some(CopyExpires)),
        ] {
            let copy = CleanupPolicy::of_configs(|name| match name {
                "cleanup.policy" => Some(policy),
                "retention.ms" => time_ms,
                "retention.bytes" => bytes,
                _ => None,
            });
            let row = format!("{policy:?} {time_ms:?} {bytes:?}");
            let table = CleanupPolicy::named("compact");
            assert_eq!(compare(table, copy), expected, "{row}");
            assert_eq!(copy.may_compact(), policy.contains("compact"), "{row}");
        }
    }
}
