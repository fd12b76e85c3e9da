//! The `cleanup.policy` of the centre's topics, which a new local topic inherits.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_lite::api::describe_configs::DescribeConfigsResponse;
use mirror_client::{SendFault, configs_request, is_elsewhere};
use mirror_policy::cleanup::{COMPACTION_CONFIGS, CleanupPolicy};
use mirror_policy::time::Now;

use super::Downlink;
use crate::question::Question;

/// After so many requests without a result, a topic is copied without its policy.
const ATTEMPTS_MAX: u8 = 5;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL: Duration = Duration::from_secs(24 * 3600);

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
        // Only a new topic is worth another connection.
        let connection = match topics.iter().any(|topic| policies.get(topic).is_none()) {
            true => self.link.any_connection(now),
            false => self.link.any_ready(),
        };
        let Some(id) = connection else {
            return;
        };
        let request = configs_request(&topics, &COMPACTION_CONFIGS);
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
