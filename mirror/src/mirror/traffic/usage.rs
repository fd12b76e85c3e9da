//! Counts the bytes of the link against the rate and the monthly cap, which shards may share.

use std::time::Duration;

use mirror_policy::time::Now;
use mirror_state::progress::{Share, StateKey};

use crate::mirror::Mirror;
use crate::schedule::Gate;

impl Mirror {
    /// Bytes went over the link beyond those of frames: TLS's own.
    pub fn handle_overhead(&mut self, now: &Now, sent: u64, received: u64) {
        self.checks
            .charge_overhead(now, sent.saturating_add(received));
        self.count_bytes(now, sent, received);
    }

    fn count_bytes(&mut self, now: &Now, sent: u64, received: u64) {
        self.link.sent_bytes = self.link.sent_bytes.saturating_add(sent);
        self.link.received_bytes = self.link.received_bytes.saturating_add(received);
        self.drive(now);
    }

    /// Bytes went over the connections of the downlink: they count for the month and the rate.
    pub fn handle_downlink(&mut self, now: &Now, sent: u64, received: u64) {
        self.traffic.spend(now, sent.saturating_add(received));
        self.count_bytes(now, sent, received);
    }

    /// Until when the link may not be used, if it may not: rate, month and windows.
    #[must_use]
    pub fn closed_until(&self, now: &Now) -> Option<Duration> {
        match self.traffic.gate(now) {
            Gate::Open => None,
            Gate::ClosedUntil(until) => Some(until),
        }
    }

    /// Shares the rate and the monthly cap with the other shards of a single node; call it before
    /// any input. This shard's part in the options then only sets the sizes of batches.
    pub fn join_pool(&mut self, pool: std::sync::Arc<crate::LinkPool>) {
        self.traffic.schedule.join(pool, self.options.writer.shard);
    }

    /// News of the other shards of a cluster. `limits` are the rate and the monthly cap of the
    /// whole cluster; the options hold this shard's part until the first call.
    pub fn handle_share(&mut self, now: &Now, limits: (Option<u64>, Option<u64>), share: Share) {
        let was_spent = self.traffic.schedule.is_month_spent(now);
        self.traffic.schedule.share(now, limits, share);
        if was_spent && !self.traffic.schedule.is_month_spent(now) {
            self.watchdog.restart(now);
            self.wake_all();
        }
        self.drive(now);
    }

    /// Counts what went over the link since the last call, and writes the count down when due.
    pub(in crate::mirror) fn settle_usage(&mut self, now: &Now) {
        if let Some(usage) = self.traffic.poll_usage(now, &self.link) {
            let key = StateKey::usage(&self.options.name, self.options.writer);
            self.write(None, &key, usage.encode(), Some(Duration::MAX));
        }
    }
}
