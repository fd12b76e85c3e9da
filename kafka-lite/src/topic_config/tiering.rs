//! The topic configs of tiered storage, and the rules between them.
//!
//! Source            KIP-405, KIP-950; Kafka 4.3 `LogConfig.validateTopicLogConfigValues`.

use super::definition::is_true;
use super::{ConfigFault, ConfigLayers, ConfigMap, TopicConfig};

/// The broker config that says whether the process has a bucket.
pub const TIER_SYSTEM_CONFIG: &str = "remote.log.storage.system.enable";

/// How a topic is tiered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiering {
    /// From the catalog: odd while `remote.storage.enable` is true.
    pub series: u32,
    /// `remote.log.copy.disable`.
    pub is_copy_disabled: bool,
    /// `local.retention.bytes`, or what it inherits; `None` is no limit.
    pub local_retention_bytes: Option<u64>,
    /// `local.retention.ms`, or what it inherits; `None` is no limit.
    pub local_retention_ms: Option<u64>,
}

impl Tiering {
    /// Returns whether the topic is tiered.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.series % 2 == 1
    }

    /// Reads the configs through `text`; the series is left 0.
    pub(super) fn resolve(text: impl Fn(&str) -> String) -> Self {
        let long = |name: &str| text(name).trim().parse::<i64>().unwrap_or(-1);
        let local = |total: &str| match long(&format!("local.{total}")) {
            -2 => u64::try_from(long(total)).ok(),
            own => u64::try_from(own).ok(),
        };
        Self {
            series: 0,
            is_copy_disabled: is_true(&text("remote.log.copy.disable")),
            local_retention_bytes: local("retention.bytes"),
            local_retention_ms: local("retention.ms"),
        }
    }
}

fn is_set(configs: &ConfigMap, name: &str) -> bool {
    configs.get(name).is_some_and(|value| is_true(value))
}

/// Returns whether these configs of a topic ask for tiering.
#[must_use]
pub fn is_tiered(configs: &ConfigMap) -> bool {
    is_set(configs, "remote.storage.enable")
}

/// Checks a change of a topic's configs from `current` to `edited`.
pub(super) fn check_tiering(
    current: &ConfigMap,
    edited: &ConfigMap,
    layers: &ConfigLayers<'_>,
) -> Result<(), ConfigFault> {
    let conflict = |reason: String| Err(ConfigFault::Conflict { reason });
    match (is_tiered(current), is_tiered(edited)) {
        (true, false) if !is_set(edited, "remote.log.delete.on.disable") => conflict(
            "turning remote.storage.enable off deletes the topic's objects and needs \
             remote.log.delete.on.disable=true; to keep them, set remote.log.copy.disable=true"
                .to_owned(),
        ),
        (_, false) => Ok(()),
        (false, true) if !is_set(layers.static_broker, TIER_SYSTEM_CONFIG) => {
            Err(ConfigFault::Invalid {
                name: "remote.storage.enable".to_owned(),
                value: "true".to_owned(),
                reason: "this broker has no remote tier; configure [tier]".to_owned(),
            })
        }
        (_, true) => check_tiered(&TopicConfig::resolve(edited, layers)).or_else(conflict),
    }
}

fn check_tiered(config: &TopicConfig) -> Result<(), String> {
    if config.cleanup_policy.is_compact {
        return Err("remote.storage.enable is not supported for compacted topics".to_owned());
    }
    let tiering = config.tiering;
    let total_ms = config.retention_ms.map(i64::unsigned_abs);
    for (name, local, total) in [
        (
            "retention.bytes",
            tiering.local_retention_bytes,
            config.retention_bytes,
        ),
        ("retention.ms", tiering.local_retention_ms, total_ms),
    ] {
        if let Some(total) = total.filter(|total| local.is_none_or(|local| local > *total)) {
            return Err(format!("local.{name} must not exceed {name} ({total})"));
        }
    }
    Ok(())
}
