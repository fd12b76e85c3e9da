//! Notices requests that get no response, long before they time out.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::{HANGING_KEYS_MAX, HANGING_PAUSE, SILENCE_MIN};
use crate::store::TierError;

/// The background requests of one process.
#[derive(Debug, Default)]
pub struct Silence {
    /// When each running request began.
    running: Vec<Duration>,
    /// The longest time that a recent request has needed to succeed.
    slowest: Duration,
    /// Keys whose reads have hung, with the error and the time of the next attempt.
    hanging: VecDeque<(String, TierError, Duration)>,
}

impl Silence {
    /// A request begins.
    pub fn handle_sent(&mut self, now: Duration) {
        self.running.push(now);
    }

    /// The request of `began` has ended. `read_key` is its key if it was a read.
    pub fn handle_ended(
        &mut self,
        (began, now): (Duration, Duration),
        read_key: Option<String>,
        error: Option<&TierError>,
    ) {
        if let Some(index) = self.running.iter().position(|one| *one == began) {
            self.running.swap_remove(index);
        }
        let elapsed = now.saturating_sub(began);
        match (error, read_key) {
            (None, _) => self.slowest = elapsed.max(self.slowest * 63 / 64),
            (Some(error @ TierError::Unavailable(_)), Some(key)) if elapsed > SILENCE_MIN => {
                self.hanging
                    .push_front((key, error.clone(), now + HANGING_PAUSE));
                self.hanging.truncate(HANGING_KEYS_MAX);
            }
            (Some(_), _) => {}
        }
    }

    /// Whether a request takes much longer than is usual on this link.
    pub fn is_silent(&self, now: Duration) -> bool {
        let patience = SILENCE_MIN.max(self.slowest * 2);
        self.running.iter().any(|began| now > *began + patience)
    }

    /// The error of a recent read of `key` that has hung.
    pub fn recent_error(&self, now: Duration, key: &str) -> Option<TierError> {
        let found = self.hanging.iter().find(|one| one.0 == key && now < one.2);
        found.map(|(_, error, _)| error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Silence, TierError};

    #[test]
    fn a_slow_link_is_not_silent_and_a_hanging_key_is_tried_again() {
        let (mut silence, at) = (Silence::default(), Duration::from_secs);
        silence.handle_sent(at(0));
        assert!(!silence.is_silent(at(2)) && silence.is_silent(at(4)));
        silence.handle_ended((at(0), at(8)), None, None);
        silence.handle_sent(at(10));
        assert!(!silence.is_silent(at(20)) && silence.is_silent(at(27)));
        let error = TierError::Unavailable("timed out".to_owned());
        silence.handle_ended((at(10), at(30)), Some("a".to_owned()), Some(&error));
        assert!(!silence.is_silent(at(99)));
        assert_eq!(silence.recent_error(at(31), "a"), Some(error));
        assert_eq!(silence.recent_error(at(31), "b"), None);
        assert_eq!(silence.recent_error(at(99), "a"), None);
    }
}
