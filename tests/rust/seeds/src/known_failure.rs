//! The limits of the product that a simulator may meet without failing.
//!
//! Each simulator recognises its limit exactly. This list ties the limit to the reference manual,
//! and bounds its share of the runs, so that a change which makes it common is noticed.

/// An accepted limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownFailure {
    /// A full disk has left one copy of a file, and damage to that copy stops the start.
    OnlyCopyDamaged,
    /// A patch has replaced a tombstone or the value before it.
    DeletedKeyReturned,
    /// A rebuild has counted on replicas that could not vote yet.
    RebuildWhileGrowing,
    /// A delayed claim has fenced the owner of a bucket.
    FencedByLateClaim,
}

impl KnownFailure {
    /// The page of the reference manual, and the words with which it states the limit.
    fn reference(self) -> (&'static str, &'static str) {
        match self {
            Self::OnlyCopyDamaged => (
                "internals/repair.md",
                "The only copy of the checkpoint or the layout is damaged",
            ),
            Self::DeletedKeyReturned => (
                "internals/repair.md",
                "A patch of a compacted log can bring a deleted key back",
            ),
            Self::RebuildWhileGrowing => (
                "internals/repair.md",
                "Just after a third node has joined, its replicas cannot vote yet",
            ),
            Self::FencedByLateClaim => (
                "internals/decisions/tiered-storage.md",
                "A copy's claim has timed out, and reaches the bucket after the owner's",
            ),
        }
    }

    fn runs_per_thousand_max(self) -> usize {
        match self {
            Self::OnlyCopyDamaged => 10,
            Self::DeletedKeyReturned => 20,
            Self::RebuildWhileGrowing => 100,
            Self::FencedByLateClaim => 10,
        }
    }
}

/// The known failures in the runs of one test.
#[derive(Debug, Default)]
pub struct KnownFailures {
    run_count: usize,
    met: Vec<(KnownFailure, u64)>,
}

impl KnownFailures {
    /// Counts a run, and prints the line by which the long suite lists its known failure.
    #[expect(clippy::print_stdout, reason = "the long suite reads it")]
    pub fn record(&mut self, seed: u64, failure: Option<KnownFailure>) {
        self.run_count += 1;
        if let Some(failure) = failure {
            let (page, words) = failure.reference();
            println!("KNOWN FAILURE seed {seed}: {words} (docs/{page})");
            self.met.push((failure, seed));
        }
    }

    /// Checks the share of each failure. Bounds are rounded up, so that a single seed replays.
    ///
    /// # Panics
    /// If a failure was more frequent than its bound.
    pub fn assert_rare(&self) {
        for (failure, _) in &self.met {
            let same = self.met.iter().filter(|(other, _)| other == failure);
            let seeds: Vec<u64> = same.map(|(_, seed)| *seed).collect();
            let count_max = (self.run_count * failure.runs_per_thousand_max()).div_ceil(1000);
            assert!(
                seeds.len() <= count_max,
                "{failure:?} may occur in {count_max} of {} runs, but has the seeds {seeds:?}",
                self.run_count
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{KnownFailure, KnownFailures};

    fn thousand_runs(failure_count: u64) -> KnownFailures {
        let seeds = 0..failure_count;
        KnownFailures {
            run_count: 1000,
            met: seeds
                .map(|seed| (KnownFailure::OnlyCopyDamaged, seed))
                .collect(),
        }
    }

    #[test]
    fn a_failure_may_reach_its_share_but_not_exceed_it() {
        thousand_runs(10).assert_rare();
        assert!(std::panic::catch_unwind(|| thousand_runs(11).assert_rare()).is_err());
    }

    #[test]
    fn the_reference_manual_states_each_failure() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs");
        for failure in [
            KnownFailure::OnlyCopyDamaged,
            KnownFailure::DeletedKeyReturned,
            KnownFailure::RebuildWhileGrowing,
            KnownFailure::FencedByLateClaim,
        ] {
            let (page, words) = failure.reference();
            let text = std::fs::read_to_string(format!("{directory}/{page}")).unwrap();
            assert!(text.contains(words), "{page} lacks {words:?}");
        }
    }
}
