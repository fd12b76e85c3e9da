//! Decides which failed calls a command repeats, and when. It does no I/O.
//!
//! Invariants        1. an unknown partition is retried only if the command has reason to expect
//!                      it, so a mistyped name fails at once.
//!                   2. a call that a quota has refused is not repeated within its throttle time.
//! Source            KIP-599 (quotas on topic operations).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_lite::error_code::ErrorCode;

use super::error::ClientError;
use super::limits::{FAILOVER_TIMEOUT, QUOTA_TIMEOUT, SEARCH_PAUSE, SEARCH_TIMEOUT};
use super::offsets::TopicPartition;

/// The partitions that a command has just created or seen in the metadata. Brokers learn of a new
/// partition one after another, so some may still call it unknown.
#[derive(Debug, Default)]
pub(crate) struct ExpectedPartitions {
    /// By topic: the number of partitions, and until when they are expected.
    topics: BTreeMap<String, (i32, Instant)>,
}

impl ExpectedPartitions {
    /// Expects so many partitions for `duration`. A broker that is late may list fewer than were
    /// created, which changes nothing.
    pub(crate) fn add(&mut self, now: Instant, topic: &str, count: i32, duration: Duration) {
        let entry = self.topics.entry(topic.to_owned()).or_insert((0, now));
        let (known_count, until) = *entry;
        if count >= known_count || now >= until {
            *entry = (count, until.max(now + duration));
        }
    }

    fn contains(&self, now: Instant, partition: &TopicPartition) -> bool {
        let entry = self.topics.get(&partition.topic);
        entry.is_some_and(|(count, until)| {
            (0..*count).contains(&partition.partition) && now < *until
        })
    }
}

/// The failed attempts of one call.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// The first failure since the last wait for a quota.
    failing_since: Option<Instant>,
    throttled_since: Option<Instant>,
}

impl Retries {
    /// The pause before the next attempt, or `None` if the error is final. `may_fail_over` says
    /// that another broker could take over, and that the call may be sent again.
    pub(crate) fn handle_error(
        &mut self,
        now: Instant,
        error: &ClientError,
        expected: &ExpectedPartitions,
        may_fail_over: bool,
    ) -> Option<Duration> {
        if error.code() == Some(ErrorCode::ThrottlingQuotaExceeded) {
            self.failing_since = None;
            let pause = error.throttle_time().max(SEARCH_PAUSE);
            let since = *self.throttled_since.get_or_insert(now);
            return (now + pause <= since + QUOTA_TIMEOUT).then_some(pause);
        }
        let unknown = error.unknown_partition();
        let is_expected = unknown.is_some_and(|partition| expected.contains(now, partition));
        let limit = if error.is_stale_metadata() || is_expected {
            SEARCH_TIMEOUT
        } else if may_fail_over {
            FAILOVER_TIMEOUT
        } else {
            return None;
        };
        let since = *self.failing_since.get_or_insert(now);
        (now < since + limit).then_some(SEARCH_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ClientError, Duration, ErrorCode, ExpectedPartitions, Instant, QUOTA_TIMEOUT, Retries,
        SEARCH_PAUSE, SEARCH_TIMEOUT, TopicPartition,
    };

    const SECOND: Duration = Duration::from_secs(1);

    fn refusal(code: ErrorCode, topic: &str, partition: i32) -> ClientError {
        ClientError::refused(topic, code, None).at(TopicPartition::new(topic, partition))
    }

    /// How long a call is repeated that always fails with this error.
    fn time_to_give_up(
        start: Instant,
        error: &ClientError,
        known: &ExpectedPartitions,
    ) -> Duration {
        let (mut retries, mut now) = (Retries::default(), start);
        while let Some(pause) = retries.handle_error(now, error, known, false) {
            now += pause;
        }
        now - start
    }

    #[test]
    fn only_a_partition_that_was_created_or_listed_is_waited_for() {
        let (start, mut expected) = (Instant::now(), ExpectedPartitions::default());
        expected.add(start, "listed", 1, 5 * SECOND);
        expected.add(start, "grown", 2, 2 * SEARCH_TIMEOUT);
        expected.add(start, "grown", 1, 5 * SECOND);
        let unknown = ErrorCode::UnknownTopicOrPartition;
        for (code, topic, partition, time) in [
            (unknown, "listed", 0, 5 * SECOND),
            (unknown, "grown", 1, SEARCH_TIMEOUT),
            (unknown, "listed", 1, Duration::ZERO),
            (unknown, "lsited", 0, Duration::ZERO),
            (ErrorCode::RequestTimedOut, "listed", 0, Duration::ZERO),
            (
                ErrorCode::TopicAuthorizationFailed,
                "grown",
                0,
                Duration::ZERO,
            ),
        ] {
            let error = refusal(code, topic, partition);
            assert_eq!(time_to_give_up(start, &error, &expected), time, "{error}");
        }
    }

    #[test]
    fn a_quota_is_waited_for_as_long_as_the_broker_says_within_a_limit() {
        let (start, expected) = (Instant::now(), ExpectedPartitions::default());
        let throttled = |time_ms| {
            refusal(ErrorCode::ThrottlingQuotaExceeded, "t", 0).with_throttle_time(time_ms)
        };
        for (time_ms, pause, time) in [
            (60_000, Some(60 * SECOND), QUOTA_TIMEOUT),
            (0, Some(SEARCH_PAUSE), QUOTA_TIMEOUT),
            (-1, Some(SEARCH_PAUSE), QUOTA_TIMEOUT),
            (i32::MAX, None, Duration::ZERO),
        ] {
            let error = throttled(time_ms);
            let first = Retries::default().handle_error(start, &error, &expected, false);
            assert_eq!(first, pause, "{time_ms}");
            assert_eq!(time_to_give_up(start, &error, &expected), time, "{time_ms}");
        }
    }

    #[test]
    fn a_wait_for_a_quota_leaves_time_to_find_a_new_controller() {
        let (start, expected) = (Instant::now(), ExpectedPartitions::default());
        let moved = refusal(ErrorCode::NotController, "t", 0);
        let throttled =
            refusal(ErrorCode::ThrottlingQuotaExceeded, "t", 0).with_throttle_time(60_000);
        let (mut retries, mut now) = (Retries::default(), start);
        for error in [&moved, &throttled, &moved] {
            now += retries.handle_error(now, error, &expected, false).unwrap();
        }
        assert_eq!(now - start, 60 * SECOND + 2 * SEARCH_PAUSE);
    }
}
