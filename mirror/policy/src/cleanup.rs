//! The `cleanup.policy` of a topic, and the comparison of a topic with its copy on the other side
//! of the link. The copy is a mirror's target, or the local topic of a downlink.

use kafka_lite::api::describe_configs::DescribeConfigsResult;

/// The config that says whether a topic is compacted.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const TOMBSTONE_MS: &str = "delete.retention.ms";
const LAG_MS: &str = "min.compaction.lag.ms";

/// All configs that [`CleanupPolicy::of`] reads. Only the first is required.
pub const COMPACTION_CONFIGS: [&str; 4] = [CLEANUP_POLICY, RETENTION_MS, TOMBSTONE_MS, LAG_MS];

/// How a broker removes the records of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CleanupPolicy {
    /// The centre does not disclose it.
    #[default]
    Unknown,
    /// By age or size.
    Delete,
    /// The last record of each key stays.
    Compact(Compaction),
}

/// The times of a compacted topic. The default has those of the local broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    /// With `compact,delete`, the age at which the last record of a key is deleted too.
    pub retention_ms: Option<i64>,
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

    fn of_configs<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Self {
        let time_ms = |name: &str| {
            value(name)?
                .parse()
                .ok()
                .filter(|time_ms: &i64| *time_ms >= 0)
        };
        match value(CLEANUP_POLICY) {
            None => Self::Unknown,
            Some(policy) if !policy.contains("compact") => Self::Delete,
            Some(policy) => Self::Compact(Compaction {
                retention_ms: policy
                    .contains("delete")
                    .then(|| time_ms(RETENTION_MS).unwrap_or(-1)),
                tombstone_ms: time_ms(TOMBSTONE_MS),
                lag_ms: time_ms(LAG_MS),
            }),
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
    use CleanupPolicy::{Compact, Delete, Unknown};
    match (source, copy) {
        (Unknown, _) | (_, Unknown) | (Delete, Delete) => None,
        (Delete, Compact(_)) => Some(Difference::CopyCompacts),
        (Compact(_), Delete) => Some(Difference::CopyExpires),
        (Compact(source), Compact(copy)) => {
            let only_copy_deletes = source.retention_ms.is_none() && copy.retention_ms.is_some();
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
}
