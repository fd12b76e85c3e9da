//! Creating target topics with the settings that keep their data whole.
//!
//! Invariants        1. a limited retention is never carried over: a gateway's is short because its
//!                      disk is small.
//!                   2. `cleanup.policy` is always set, because the centre's default may compact.
//!                   3. a setting that the centre refuses is left out, with a warning.

use std::collections::BTreeMap;

use kafka_lite::api::create_topics::{CreatableTopicConfig, CreatableTopicResult};
use kafka_lite::error_code::ErrorCode;
use kafka_lite::topic_config::TopicConfig;
use mirror_policy::cleanup::{CLEANUP_POLICY, CleanupPolicy, UNLIMITED_RETENTION_MS};

/// Kafka's default `max.message.bytes`.
const MESSAGE_BYTES_DEFAULT: u32 = 1_048_588;

/// Added to the source's `max.message.bytes` for the mirror's headers and another codec's framing.
const MESSAGE_BYTES_MARGIN: u32 = 16 << 10;

/// The configs of the topic of status records. The centre's clock tells which gateways are silent,
/// and small segments are compacted soon, so that a reader finds little more than the last records.
/// Confluent Cloud allows no smaller ones.
pub const STATUS_CONFIGS: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("message.timestamp.type", "LogAppendTime"),
    ("segment.bytes", "52428800"),
];

/// What a target topic inherits from its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// `cleanup.policy`, if it compacts.
    pub compaction: Option<&'static str>,
    /// Neither time nor size limits the retention.
    pub is_kept_forever: bool,
    /// `max.message.bytes`, if it is above Kafka's default.
    pub message_bytes_max: Option<u32>,
}

impl From<&TopicConfig> for TopicSettings {
    fn from(config: &TopicConfig) -> Self {
        let policy = &config.cleanup_policy;
        let compaction = if policy.is_delete {
            "compact,delete"
        } else {
            "compact"
        };
        let message_bytes = config.max_message_bytes;
        let has_time_limit = config
            .retention_ms
            .is_some_and(|ms| ms < UNLIMITED_RETENTION_MS);
        Self {
            compaction: policy.is_compact.then_some(compaction),
            is_kept_forever: !has_time_limit && config.retention_bytes.is_none(),
            message_bytes_max: (message_bytes > MESSAGE_BYTES_DEFAULT).then_some(message_bytes),
        }
    }
}

impl TopicSettings {
    /// How the topic removes records.
    #[must_use]
    pub fn cleanup_policy(&self) -> CleanupPolicy {
        CleanupPolicy::named(self.policy_name())
    }

    fn policy_name(&self) -> &'static str {
        self.compaction.unwrap_or("delete")
    }
}

/// The settings of the targets that differ from the centre's defaults.
#[derive(Debug, Default)]
pub struct Creation {
    settings: BTreeMap<String, TopicSettings>,
    status_topic: Option<String>,
    /// By target: the configs that the centre has refused.
    refused: BTreeMap<String, Vec<&'static str>>,
}

impl Creation {
    /// Takes the settings of a source. A target that several sources share is never compacted:
    /// their keys have nothing to do with each other.
    pub fn set(&mut self, target: &str, mut settings: TopicSettings, is_shared: bool) {
        let before = self.settings.remove(target).unwrap_or_default();
        if is_shared {
            settings.compaction = None;
            settings.is_kept_forever |= before.is_kept_forever;
            settings.message_bytes_max = settings.message_bytes_max.max(before.message_bytes_max);
        }
        if settings != TopicSettings::default() {
            self.settings.insert(target.to_owned(), settings);
        }
    }

    /// Names the topic of the status records.
    pub fn set_status_topic(&mut self, topic: &str) {
        self.status_topic = Some(topic.to_owned());
    }

    fn wanted(&self, target: &str) -> Vec<(&'static str, String)> {
        let mut settings = self.settings.get(target).copied().unwrap_or_default();
        let mut all = Vec::new();
        let is_status_topic = self.status_topic.as_deref() == Some(target);
        if is_status_topic {
            all.extend(STATUS_CONFIGS.map(|(name, value)| (name, value.to_owned())));
            settings = TopicSettings::default();
        } else {
            all.push((CLEANUP_POLICY, settings.policy_name().to_owned()));
        }
        if settings.is_kept_forever {
            all.extend(["retention.ms", "retention.bytes"].map(|name| (name, "-1".to_owned())));
        }
        if let Some(bytes) = settings.message_bytes_max {
            let bytes = i32::try_from(bytes.saturating_add(MESSAGE_BYTES_MARGIN));
            all.push(("max.message.bytes", bytes.unwrap_or(i32::MAX).to_string()));
        }
        // It comes last, so that it is the first to go after a refusal that names no setting.
        if !is_status_topic {
            all.push(("message.timestamp.type", "CreateTime".to_owned()));
        }
        let refused = self.refused.get(target);
        all.retain(|(name, _)| refused.is_none_or(|refused| !refused.contains(name)));
        all
    }

    /// The configs for the next attempt to create a target.
    pub(super) fn configs(&self, target: &str) -> Vec<CreatableTopicConfig<'static>> {
        let config = |(name, value): (&'static str, String)| CreatableTopicConfig {
            name: name.into(),
            value: Some(value.into()),
        };
        self.wanted(target).into_iter().map(config).collect()
    }

    /// An attempt failed. Returns whether a config may be the cause and is left out of the next.
    pub(super) fn leave_out(&mut self, result: &CreatableTopicResult<'_>) -> bool {
        let is_about_configs = matches!(
            result.error_code,
            ErrorCode::InvalidConfig | ErrorCode::PolicyViolation | ErrorCode::InvalidRequest
        );
        let suspect = suspected_config(&self.wanted(&result.name), result);
        let Some(name) = suspect.filter(|_| is_about_configs) else {
            // The configs were not the cause: the next attempt has all of them again.
            self.refused.remove(result.name.as_ref());
            return false;
        };
        self.refused
            .entry(result.name.to_string())
            .or_default()
            .push(name);
        true
    }

    /// A target exists; returns the warning if it lacks settings of its source.
    pub(super) fn handle_created(&mut self, target: &str) -> Option<String> {
        let names = self.refused.remove(target)?.join(", ");
        Some(format!(
            "the centre refused settings of the source topic, so topic {target} was created \
             without them: {names}"
        ))
    }
}

/// The config that a refusal names, or else the last. Kafka names it only in the message.
fn suspected_config(
    wanted: &[(&'static str, String)],
    result: &CreatableTopicResult<'_>,
) -> Option<&'static str> {
    let message = result.error_message.as_deref().unwrap_or_default();
    let named = wanted.iter().find(|(name, _)| message.contains(name));
    named.or_else(|| wanted.last()).map(|(name, _)| *name)
}
