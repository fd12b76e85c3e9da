//! Where this node finds the centre, and whether it reaches it: the inputs of
//! [`mirror_policy::handover`].

use mirror_policy::brokers::KnownBrokers;
use mirror_policy::time::Now;

use super::Mirror;

impl Mirror {
    /// The centre's brokers, if they have changed since the last call. The caller stores them.
    pub fn poll_brokers(&mut self) -> Option<KnownBrokers> {
        self.link.poll_brokers()
    }

    /// Takes the stored brokers, which are tried after `bootstrap`.
    pub fn restore_brokers(&mut self, now: &Now, stored: KnownBrokers) {
        self.link.restore_brokers(stored);
        self.drive(now);
    }

    /// Whether there is something to send, and no connection although one is allowed.
    #[must_use]
    pub fn is_cut_off(&self, now: &Now) -> bool {
        self.may_connect(now) && !self.link.is_up() && self.is_wanted()
    }

    /// Whether the centre has responded a moment ago.
    #[must_use]
    pub fn has_uplink(&self, now: &Now) -> bool {
        self.link.is_proven(now)
    }

    /// Contacts the centre, unless [`Mirror::has_uplink`] is true. It obeys the pause, the windows,
    /// the monthly cap and the backoff, so it may be called often.
    pub fn check_uplink(&mut self, now: &Now) {
        if self.may_connect(now) && !self.has_uplink(now) {
            self.link.probe(now);
            self.drive(now);
        }
    }

    /// As [`Mirror::check_uplink`], without waiting for the backoff or for an earlier attempt.
    pub fn redial(&mut self, now: &Now) {
        for id in self.link.unready() {
            let lost = self.link.close(now, &mut self.random, id, "no response");
            self.handle_lost(lost);
        }
        self.link.end_backoff();
        self.check_uplink(now);
    }

    /// False during a pause, outside the windows, and when the month's bytes are used up.
    #[must_use]
    pub fn may_connect(&self, now: &Now) -> bool {
        self.traffic.may_connect(now)
    }
}
