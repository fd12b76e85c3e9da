//! The journal's announcements, for the owner of the logs.

use crate::disk::{Clock, Disk};
use crate::engine::Engine;
use crate::flush::Urgency;
use crate::journal::Collector;

impl<D: Disk, C: Clock> Engine<D, C> {
    /// See [`crate::journal::Journal::set_collector`].
    pub fn set_collector(&self, collector: Collector) {
        self.shared.journal.set_collector(collector);
    }

    /// See [`crate::journal::Journal::takes_announcement`].
    pub fn takes_announcement(&self, urgency: Urgency) -> bool {
        self.shared.journal.takes_announcement(urgency)
    }

    /// See [`crate::journal::Journal::announce`].
    pub fn announce(&self, records: u32, bytes: usize, urgency: Urgency) {
        self.shared.journal.announce(records, bytes, urgency);
    }

    /// See [`crate::journal::Journal::withdraw`].
    pub fn withdraw(&self, records: u32, bytes: usize) -> Option<Urgency> {
        self.shared.journal.withdraw(records, bytes)
    }

    /// See [`crate::journal::Journal::collect_announced`].
    pub fn collect_announced(&self) {
        self.shared.journal.collect_announced();
    }

    /// See [`crate::journal::Journal::run_collector`].
    pub async fn run_collector(self) {
        self.shared.journal.run_collector().await;
    }
}
