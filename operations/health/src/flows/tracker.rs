//! Derives from samples of the counters when a flow last passed or missed a record.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Cause, Flow, Kind};

/// A flow, and the cause and field of its misses; `None` for the records that it passes.
type Counter = (Kind, String, Option<(Cause, String)>);

/// The last sample of each flow.
#[derive(Clone, Debug, Default)]
pub struct Tracker {
    sampled_at: Duration,
    /// Each value above 0, with the time of the first sample that has shown it.
    counts: BTreeMap<Counter, (u64, Duration)>,
}

impl Tracker {
    /// Sets the ages in flows whose counters were read at `now`.
    pub fn handle_sample(&mut self, now: Duration, flows: &mut [Flow]) {
        let mut counts = BTreeMap::new();
        let mut age_seconds = |counter: Counter, count: u64| {
            let changed_at = match self.counts.get(&counter) {
                _ if count == 0 => return None,
                Some(&(earlier_count, changed_at)) if earlier_count == count => changed_at,
                Some(_) | None => now,
            };
            counts.insert(counter, (count, changed_at));
            Some(now.saturating_sub(changed_at).as_secs())
        };
        for flow in flows {
            let counter = |misses| (flow.kind, flow.name.clone(), misses);
            flow.passed_age_seconds = age_seconds(counter(None), flow.passed);
            for misses in &mut flow.misses {
                let counter = counter(Some((misses.cause, misses.field.clone())));
                misses.age_seconds = age_seconds(counter, misses.tally.misses);
            }
        }
        // A slow sample that a later one has overtaken would look like a restart.
        if now >= self.sampled_at {
            self.sampled_at = now;
            self.counts = counts;
        }
    }
}
