//! The `cleanup.policy` of the centre's topics, which a new local topic inherits.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResponse, DescribeConfigsResult,
};
use mirror_client::{ConnectionId, SendFault, configs_request, is_elsewhere};
use mirror_policy::time::Now;

use super::Downlink;
use crate::question::Question;

const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const TOMBSTONE_MS: &str = "delete.retention.ms";
const LAG_MS: &str = "min.compaction.lag.ms";

/// After so many requests without a result, a topic is copied without its policy.
const ATTEMPTS_MAX: u8 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// How the centre removes the records of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanupPolicy {
    /// The centre does not disclose it.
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

    fn of(result: &DescribeConfigsResult<'_>) -> Self {
        let value = |name: &str| {
            let config = result.configs.iter().find(|config| config.name == name)?;
            config.value.as_deref()
        };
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

#[derive(Debug, Default)]
struct Entry {
    policy: Option<CleanupPolicy>,
    failed_attempts: u8,
    due_at: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Policies {
    /// By the topic at the centre.
    entries: BTreeMap<String, Entry>,
    /// The topics of the request in flight.
    requested: Vec<String>,
    /// The connection whose fetch delays the request for a new topic.
    pub(super) blocked_by: Option<ConnectionId>,
}

impl Policies {
    pub(super) fn get(&self, topic: &str) -> Option<CleanupPolicy> {
        self.entries.get(topic)?.policy
    }

    pub(super) fn forget(&mut self, topic: &str) {
        self.entries.remove(topic);
    }

    pub(super) fn is_requesting(&self) -> bool {
        !self.requested.is_empty()
    }

    /// The retries. A refresh waits for other traffic.
    pub(super) fn timers(&self) -> impl Iterator<Item = Duration> {
        let unread = self.entries.values().filter(|entry| entry.policy.is_none());
        unread.map(|entry| entry.due_at)
    }

    /// A request without a response has the default one.
    pub(super) fn handle_response(&mut self, now: &Now, response: &DescribeConfigsResponse<'_>) {
        for topic in std::mem::take(&mut self.requested) {
            let mut results = response.results.iter();
            let policy = results
                .find(|result| result.resource_name == topic && !is_elsewhere(result.error_code))
                .map(CleanupPolicy::of);
            let entry = self.entries.entry(topic).or_default();
            if policy.is_none() && entry.failed_attempts + 1 < ATTEMPTS_MAX {
                entry.failed_attempts += 1;
                entry.due_at = now.monotonic + RETRY_PAUSE;
            } else {
                let policy = policy.or(entry.policy).unwrap_or(CleanupPolicy::Unknown);
                *entry = Entry::read(now, policy);
            }
        }
    }
}

impl Entry {
    fn read(now: &Now, policy: CleanupPolicy) -> Self {
        Self {
            policy: Some(policy),
            failed_attempts: 0,
            due_at: now.monotonic + REFRESH_INTERVAL,
        }
    }
}

impl Downlink {
    /// The policy of a topic of the centre, once it has been requested.
    #[must_use]
    pub fn cleanup_policy(&self, topic: &str) -> Option<CleanupPolicy> {
        self.policies.get(topic)
    }

    /// Requests the policies that are missing or old.
    pub(super) fn request_policies(&mut self, now: &Now) {
        let metadata = &self.link.metadata;
        let policies = &mut self.policies;
        policies.blocked_by = None;
        policies
            .entries
            .retain(|topic, _| metadata.topic(topic).is_some());
        let is_due = |topic: &&str| {
            let entry = policies.entries.get(*topic);
            entry.is_none_or(|entry| entry.due_at <= now.monotonic)
        };
        let names = metadata.topics().map(|(topic, _)| topic);
        let topics = Vec::from_iter(names.filter(is_due).map(str::to_owned));
        if topics.is_empty() || policies.is_requesting() {
            return;
        }
        let Some(id) = self.link.any_connection(now) else {
            return;
        };
        if self.fetching.contains_key(&id) {
            let has_new_topic = topics.iter().any(|topic| policies.get(topic).is_none());
            policies.blocked_by = has_new_topic.then_some(id);
            return;
        }
        let mut request = DescribeConfigsRequest::default();
        for topic in &topics {
            let resources =
                configs_request(topic, &[CLEANUP_POLICY, RETENTION_MS, TOMBSTONE_MS, LAG_MS])
                    .resources;
            request.resources.extend(resources);
        }
        match self.link.send(now, id, &request, Question::Policies) {
            Ok(()) => policies.requested = topics,
            Err(SendFault::Busy) => {}
            Err(SendFault::Unsupported) => {
                let unknown = |topic| (topic, Entry::read(now, CleanupPolicy::Unknown));
                policies.entries.extend(topics.into_iter().map(unknown));
            }
        }
    }
}
