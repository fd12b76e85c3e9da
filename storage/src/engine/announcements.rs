//! The journal's announcements, for the owner of the logs.

use storage_journal::flush::Urgency;
use storage_journal::journal::Collector;
use storage_segments::disk::{Clock, Disk};

use crate::engine::Engine;

impl<D: Disk, C: Clock> Engine<D, C> {
    /// See [`storage_journal::journal::Journal::set_collector`].
    pub fn set_collector(&self, collector: Collector) {
        self.shared.journal.set_collector(collector);
    }

    /// See [`storage_journal::journal::Journal::takes_announcement`].
    pub fn takes_announcement(&self, urgency: Urgency) -> bool {
        self.shared.journal.takes_announcement(urgency)
    }

    /// See [`storage_journal::journal::Journal::announce`].
    pub fn announce(&self, records: u32, bytes: usize, urgency: Urgency) {
        self.shared.journal.announce(records, bytes, urgency);
    }

    /// See [`storage_journal::journal::Journal::withdraw`].
    pub fn withdraw(&self, records: u32, bytes: usize) -> Option<Urgency> {
        self.shared.journal.withdraw(records, bytes)
    }

    /// See [`storage_journal::journal::Journal::collect_announced`].
    pub fn collect_announced(&self) {
        self.shared.journal.collect_announced();
    }

    /// See [`storage_journal::journal::Journal::run_collector`].
    pub async fn run_collector(self) {
        self.shared.journal.run_collector().await;
    }
}
