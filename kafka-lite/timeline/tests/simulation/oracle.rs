//! Judges a forwarded reading by its true time, and by what the site could have known.

use kafka_lite::wall_clock::{ClockTag, Correction};

use crate::site::{Centre, Plan};
use crate::{DAY, MINUTE};

/// The largest error of an unmarked reading, as docs/features/readings/time.md states it.
const TOLERANCE_MS: i64 = 2 * MINUTE;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) tag: ClockTag,
    pub(crate) stored_ms: i64,
    pub(crate) true_ms: i64,
    /// The index in [`Oracle::boots`].
    pub(crate) boot: usize,
    /// A time service kept the clock that stamped it.
    pub(crate) is_confirmed: bool,
}

/// What has happened between two boots of any node.
#[derive(Default)]
pub(crate) struct Boot {
    /// The true times at which the site was told the true time.
    pub(crate) confirmations_ms: Vec<i64>,
    pub(crate) was_paused: bool,
}

#[derive(Default)]
pub(crate) struct Oracle {
    pub(crate) boots: Vec<Boot>,
    /// The run has more boots than a timeline can tell apart.
    pub(crate) may_forget: bool,
    pub(crate) marked_count: usize,
}

impl Oracle {
    pub(crate) fn boot(&mut self) -> &mut Boot {
        self.boots.last_mut().unwrap()
    }

    pub(crate) fn check(&mut self, plan: &Plan, reading: Reading, correction: Correction) {
        let sent_ms = correction.apply(reading.stored_ms);
        let context = (reading, correction, plan);
        if reading.is_confirmed {
            assert_eq!(
                sent_ms, reading.stored_ms,
                "a confirmed time has moved: {context:?}"
            );
        }
        let boot = &self.boots[reading.boot];
        let distances = || {
            boot.confirmations_ms
                .iter()
                .map(|at_ms| at_ms - reading.true_ms)
        };
        let is_centre_wrong = matches!(plan.centre, Centre::Wrong(_));
        if correction.is_marked() {
            self.marked_count += 1;
            let has_evidence = distances().any(|distance_ms| (0..6 * DAY).contains(&distance_ms));
            // Two nodes can take the same tag at once, and differ on whether such an error counts.
            let is_borderline = plan.node_count > 1
                && (45_000..90_000).contains(&reading.stored_ms.abs_diff(reading.true_ms));
            let may_conflict = boot.was_paused || is_centre_wrong || is_borderline;
            assert!(
                !has_evidence || may_conflict || self.may_forget,
                "marked in spite of evidence: {context:?}"
            );
            return;
        }
        // Only a confirmation on each side reveals a pause, and only a time service a wrong centre.
        let is_enclosed = distances().any(|ms| ms <= 0) && distances().any(|ms| ms >= 0);
        let is_pause_hidden = boot.was_paused && !is_enclosed;
        let is_misled = is_centre_wrong && distances().all(|ms| ms.abs() > 6 * DAY);
        assert!(
            (sent_ms - reading.true_ms).abs() <= TOLERANCE_MS || is_pause_hidden || is_misled,
            "wrong and not marked: {context:?}"
        );
    }
}
