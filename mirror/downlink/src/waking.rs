//! Which partitions an input drives, and the stop.

use mirror_client::indexed::{Queues, Summary};
use mirror_policy::brokers::KnownBrokers;
use mirror_policy::limits::DOWNLINK_APPENDS_MAX;
use mirror_policy::time::Now;
use mirror_state::SourceKey;

use super::{Downlink, Inlet};

impl Downlink {
    /// Fetches and appends nothing more, and stores the cursors.
    pub fn begin_stop(&mut self, now: &Now) {
        self.is_stopping = true;
        self.wake_all();
        self.drive(now);
    }

    /// Stores the cursors that have moved without further delay.
    pub fn store_cursors(&mut self, now: &Now) {
        for inlet in self.inlets.values_mut() {
            inlet.write_at = inlet.write_at.map(|_| now.monotonic);
        }
        self.wake_all();
        self.drive(now);
    }

    /// Whether no append and no write is under way.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.inlets.values().all(Inlet::is_settled)
    }

    /// Ends the pauses after refusals, because the operator may have removed the cause.
    pub fn retry_now(&mut self, now: &Now) {
        self.link.end_backoff();
        self.link.metadata.end_rest();
        for inlet in self.inlets.values_mut() {
            inlet.retry_at = None;
            inlet.oversized = None;
        }
        self.wake_all();
        self.drive(now);
    }

    /// The centre's brokers, if they have changed since the last call. The caller stores them.
    pub fn poll_brokers(&mut self) -> Option<KnownBrokers> {
        self.link.poll_brokers()
    }

    /// Takes the stored brokers, which are tried after `bootstrap`.
    pub fn restore_brokers(&mut self, stored: KnownBrokers) {
        self.link.restore_brokers(stored);
    }

    /// An urgent downlink notices an outage sooner, and tries more often to reach the centre.
    pub fn set_urgent(&mut self, is_urgent: bool) {
        self.link.set_urgent(is_urgent);
    }

    /// Replaces the size of local batches, which depends on the number of mirrors.
    pub fn set_batch_bytes(&mut self, bytes: usize) {
        self.options.batch_bytes = bytes;
    }

    pub(super) fn refresh(&mut self) {
        self.inlets.refresh(|inlet| Summary {
            timer: inlet.poll_timeout(self.last_timeout),
            kept_bytes: inlet.kept_bytes(),
            flags: [inlet.refused.is_standing(), false, false, false],
        });
    }

    /// Partitions that the centre keeps refusing.
    pub(super) fn refused_count(&self) -> u64 {
        self.inlets.count(0) as u64
    }

    pub(super) fn wake_all(&mut self) {
        (self.blocked, self.must_create) = (Queues::default(), true);
        self.due.extend(self.inlets.keys().copied());
    }

    pub(super) fn next_due(&mut self) -> Option<SourceKey> {
        if self.appends + self.conversions < DOWNLINK_APPENDS_MAX && !self.crowded.is_empty() {
            return self.crowded.pop_first();
        }
        self.due.pop_first().or_else(|| {
            let free = self.blocked.awaited().find(|id| self.link.room(*id) > 0)?;
            self.blocked.pop(free)
        })
    }
}
