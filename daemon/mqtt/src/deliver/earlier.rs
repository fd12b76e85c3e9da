//! The messages that were already waiting for a subscriber when it sent a SUBSCRIBE.
//!
//! They go before the retained messages, which are newer. Most clients subscribe again at each
//! connect, and would otherwise see each topic's last value and then its past.

use std::collections::BTreeMap;

use mqtt::session::PartitionName;

use super::Deliveries;

/// For each partition with such messages, the offset after the last.
pub(crate) type EarlierEnds = BTreeMap<PartitionName, i64>;

impl Deliveries {
    /// Where the messages end that wait now.
    pub(crate) fn earlier_ends(&self) -> EarlierEnds {
        let mut ends = EarlierEnds::new();
        let Some(registration) = self.registration.get() else {
            return ends;
        };
        for (&name, source) in &*self.sources.borrow() {
            if let Some(end) = registration.head(name).max(source.live_from)
                && registration.cursor(name).is_some_and(|next| next < end)
            {
                ends.insert(name, end);
            }
        }
        ends
    }

    /// How many records below these ends are neither sent nor skipped yet.
    pub(crate) fn earlier_count(&self, ends: &EarlierEnds) -> i64 {
        let of_partition = |(name, end): (&PartitionName, &i64)| {
            let next = self.registration.get()?.cursor(*name)?;
            Some((end - next).max(0))
        };
        ends.iter().filter_map(of_partition).sum()
    }
}
