//! Derives from samples of the counters when a flow last passed or missed a record.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Cause, Flow, Kind, Misses, Tally};

/// The last sample of each flow.
#[derive(Clone, Debug, Default)]
pub struct Tracker {
    sampled_at: Duration,
    flows: BTreeMap<(Kind, String), FlowSample>,
}

#[derive(Clone, Debug, Default)]
struct FlowSample {
    passed: u64,
    passed_at: Option<Duration>,
    misses: BTreeMap<(Cause, String), MissesSample>,
}

#[derive(Clone, Copy, Debug, Default)]
struct MissesSample {
    tally: Tally,
    missed_at: Option<Duration>,
}

impl Tracker {
    /// Completes the runs and the unknown ages of flows whose counters were read at `now`. An age
    /// is that of the first sample which has shown the record.
    pub fn handle_sample(&mut self, now: Duration, flows: &mut [Flow]) {
        let mut samples = BTreeMap::new();
        for flow in flows {
            let key = (flow.kind, flow.name.clone());
            let sample = follow_flow(now, flow, self.flows.get(&key));
            samples.insert(key, sample);
        }
        // A slow sample that a later one has overtaken would look like a restart.
        if now >= self.sampled_at {
            self.sampled_at = now;
            self.flows = samples;
        }
    }
}

fn follow_flow(now: Duration, flow: &mut Flow, previous: Option<&FlowSample>) -> FlowSample {
    let passed_at = match previous {
        Some(previous) if previous.passed == flow.passed => previous.passed_at,
        Some(_) | None => (flow.passed > 0).then_some(now),
    };
    flow.passed_age_seconds = flow
        .passed_age_seconds
        .or_else(|| age_seconds(now, passed_at));
    let mut sample = FlowSample {
        passed: flow.passed,
        passed_at,
        misses: BTreeMap::new(),
    };
    for misses in &mut flow.misses {
        let key = (misses.cause, misses.field.clone());
        let earlier = previous.and_then(|previous| previous.misses.get(&key));
        let followed = follow_misses(now, misses, earlier.copied());
        sample.misses.insert(key, followed);
    }
    sample
}

/// The run of a sum is only a lower bound, which stays at 0 while a shard that once had a hit is
/// idle. But all misses since the last sample with a hit belong to the run.
fn follow_misses(
    now: Duration,
    misses: &mut Misses,
    earlier: Option<MissesSample>,
) -> MissesSample {
    let tally = &mut misses.tally;
    let is_continued = |earlier: &MissesSample| {
        earlier.tally.hits <= tally.hits && earlier.tally.misses <= tally.misses
    };
    let earlier = earlier.filter(is_continued).unwrap_or_default();
    let new_misses = tally.misses - earlier.tally.misses;
    tally.longest_gap = tally.longest_gap.max(earlier.tally.longest_gap);
    if tally.hits == earlier.tally.hits {
        tally.run = tally.run.max(earlier.tally.run + new_misses);
    } else {
        tally.longest_gap = tally.longest_gap.max(earlier.tally.run);
    }
    let missed_at = if new_misses > 0 {
        Some(now)
    } else {
        earlier.missed_at
    };
    misses.age_seconds = misses.age_seconds.or_else(|| age_seconds(now, missed_at));
    MissesSample {
        tally: *tally,
        missed_at,
    }
}

fn age_seconds(now: Duration, time: Option<Duration>) -> Option<u64> {
    time.map(|time| now.saturating_sub(time).as_secs())
}
