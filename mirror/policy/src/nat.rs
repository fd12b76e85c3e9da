//! Connections that a NAT or a firewall has forgotten.
//!
//! Such a device drops the packets of a connection that was idle, and tells neither end. Keep-alive
//! traffic would cost a metered link more than its records. Instead, the first request after a
//! silence gets a short timeout, and is repeated on a new connection with the usual one. A large
//! request may take long on any connection, so a small one goes before it.

use std::time::Duration;

/// A connection that was silent for this time may have been forgotten.
pub const IDLE_TIME: Duration = Duration::from_secs(5);

/// A larger request follows a small one after a silence. The slowest link takes 4 s for this size.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;

/// Allows for a modem to wake up, and for two retransmissions.
const TIMEOUT_MIN: Duration = Duration::from_secs(6);

/// Time after which a shortened long poll is doubled again.
const POLL_RETRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// Time in which the response must begin, once the request has been sent; `None` if the connection
/// was not idle. It grows with the previous response time, so a slow peer loses one connection.
#[must_use]
pub fn timeout(idle: Duration, last_response_time: Duration) -> Option<Duration> {
    (idle >= IDLE_TIME).then(|| TIMEOUT_MIN + last_response_time * 3)
}

/// How long a broker may hold a fetch. If a NAT forgets sooner, no response ever arrives.
#[derive(Debug, Default)]
pub struct LongPoll {
    /// The shortened time, and when it was set.
    limit: Option<(Duration, Duration)>,
    /// When a poll was lost, unless one was answered or the link failed since.
    lost_at: Option<Duration>,
}

impl LongPoll {
    /// The time to ask for, at most `configured`.
    #[must_use]
    pub fn wait(&self, configured: Duration) -> Duration {
        self.limit
            .map_or(configured, |(wait, _)| wait.min(configured))
    }

    /// Whether the last poll got no response.
    #[must_use]
    pub const fn is_lost(&self) -> bool {
        self.lost_at.is_some()
    }

    /// A poll got no response. The second in a row halves the time.
    pub fn handle_lost(&mut self, now: Duration, sent_at: Duration, wait: Duration) {
        // Polls that were pending together count once.
        if self.lost_at.replace(now).is_some_and(|at| at <= sent_at) {
            self.limit = Some(((wait / 2).max(IDLE_TIME), now));
        }
    }

    /// The peer has closed a connection this long after the start of its poll, and `previous` is
    /// that time for the connection before it. An idle timeout, as of a load balancer, repeats its
    /// time, and a restart of the broker does not.
    pub fn handle_closed_early(&mut self, now: Duration, age: Duration, previous: Duration) {
        if age.abs_diff(previous) <= age / 8 {
            self.limit = Some(((age.min(previous) * 3 / 4).max(IDLE_TIME), now));
        }
    }

    /// A poll was answered after its whole time.
    pub fn handle_survived(&mut self, now: Duration) {
        self.lost_at = None;
        if let Some((wait, since)) = self.limit
            && now >= since + POLL_RETRY_INTERVAL
        {
            self.limit = Some((wait.saturating_mul(2), now));
        }
    }

    /// New connections fail too, so the cause is an outage.
    pub fn handle_outage(&mut self) {
        self.lost_at = None;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::LongPoll;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Polls for a day behind a NAT; returns how many polls were lost.
    fn run_day(poll: &mut LongPoll, day: u32, nat_timeout: Duration) -> u32 {
        let (mut now, mut lost) = (MINUTE * 1440 * day, 0);
        while now < MINUTE * 1440 * (day + 1) {
            let wait = poll.wait(MINUTE);
            match wait < nat_timeout {
                true => poll.handle_survived(now + wait),
                false => poll.handle_lost(now + wait, now, wait),
            }
            (now, lost) = (now + wait, lost + u32::from(wait >= nat_timeout));
        }
        lost
    }

    #[test]
    fn the_wait_follows_the_nat_in_both_directions() {
        let mut poll = LongPoll::default();
        assert_eq!(run_day(&mut poll, 0, MINUTE / 3), 9);
        assert_eq!(poll.wait(MINUTE), MINUTE / 4);
        assert_eq!(run_day(&mut poll, 1, MINUTE * 4), 0);
        assert_eq!(poll.wait(MINUTE), MINUTE);
    }

    #[test]
    fn outages_do_not_shorten_the_wait() {
        let mut poll = LongPoll::default();
        for outage in 0..5 {
            for _broker in 0..3 {
                poll.handle_lost(MINUTE * (outage + 1), MINUTE * outage, MINUTE);
            }
            poll.handle_outage();
        }
        assert_eq!(poll.wait(MINUTE), MINUTE);
    }
}
