//! Which source offsets a forwarder has delivered or skipped, for the broker's loss list.

use std::collections::BTreeMap;
use std::ops::Range;

use mirror_state::SourceKey;

/// What became of a range of offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The destination has them, although they may have been deleted meanwhile.
    Delivered,
    /// They were gone when their turn came.
    Skipped,
}

/// Outcomes that the daemon has not taken yet, in their order for each partition.
#[derive(Debug, Default)]
pub struct Outcomes(BTreeMap<SourceKey, Vec<(Outcome, Range<i64>)>>);

impl Outcomes {
    /// Adds the outcome of a range of offsets.
    pub fn push(&mut self, key: SourceKey, outcome: Outcome, offsets: Range<i64>) {
        if offsets.is_empty() {
            return;
        }
        let of_source = self.0.entry(key).or_default();
        match of_source.last_mut() {
            Some((kind, last)) if *kind == outcome && last.end == offsets.start => {
                last.end = offsets.end
            }
            Some(_) | None => of_source.push((outcome, offsets)),
        }
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All of them.
    pub fn into_ranges(self) -> impl Iterator<Item = (SourceKey, Outcome, Range<i64>)> {
        self.0.into_iter().flat_map(|(key, outcomes)| {
            outcomes
                .into_iter()
                .map(move |(outcome, offsets)| (key, outcome, offsets))
        })
    }
}
