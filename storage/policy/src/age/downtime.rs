//! The time between runs, which only the wall clock shows.
//!
//! A clock that is ahead at boot looks exactly like downtime. An age therefore leaves out every
//! implausible downtime, and the longest plausible one.

use serde::{Deserialize, Serialize};

use super::cheapest_merge;
use super::limits::{DOWNTIME_MAX_MS, HISTORY_ENTRIES_MAX};

/// What the wall clock gained on the running time in one run, or in several adjacent ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Downtime {
    /// The running time at which the first of these runs started.
    at_ms: i64,
    /// The sum of all gains and losses.
    net_ms: i64,
    /// The sum of the plausible ones.
    plausible_ms: i64,
    /// The largest plausible gain.
    longest_ms: i64,
}

impl Downtime {
    /// The downtime if no plausible one was a wrong clock.
    pub(super) fn likely_ms(self) -> i64 {
        self.plausible_ms.min(self.net_ms).max(0)
    }

    /// The downtime if any one was a wrong clock.
    pub(super) fn certain_ms(self) -> i64 {
        if planted!(LongestDowntimeCounts) {
            return self.likely_ms();
        }
        (self.likely_ms() - self.longest_ms).max(0)
    }

    fn merge(self, later: Self) -> Self {
        Self {
            at_ms: self.at_ms,
            net_ms: self.net_ms + later.net_ms,
            plausible_ms: self.plausible_ms + later.plausible_ms,
            longest_ms: self.longest_ms.max(later.longest_ms),
        }
    }
}

/// Oldest first; the last entry belongs to this run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Downtimes {
    entries: Vec<Downtime>,
    /// What the clock had gained at the end of this boot. Later gains are not downtime.
    #[serde(skip)]
    at_boot_ms: i64,
}

impl Downtimes {
    pub(super) fn handle_start(&mut self, running_ms: i64) {
        let entries = &mut self.entries;
        entries.retain(|one| one.net_ms != 0 || one.plausible_ms != 0 || one.longest_ms != 0);
        let cost =
            |first: &Downtime, last: &Downtime| (last.at_ms - first.at_ms, running_ms - last.at_ms);
        if entries.len() >= HISTORY_ENTRIES_MAX
            && let Some(index) = cheapest_merge(entries, 2, cost)
        {
            let merged = entries.remove(index).merge(entries.remove(index));
            entries.insert(index, merged);
        }
        entries.push(Downtime {
            at_ms: running_ms,
            ..Downtime::default()
        });
        self.at_boot_ms = 0;
    }

    pub(super) fn handle_jump(&mut self, jump_ms: i64, is_booting: bool) {
        let Some(run) = self.entries.last_mut() else {
            return;
        };
        run.net_ms += jump_ms;
        if is_booting {
            self.at_boot_ms = run.net_ms;
        }
        let gain_ms = self.at_boot_ms.min(run.net_ms);
        let is_plausible = gain_ms.abs() <= DOWNTIME_MAX_MS;
        run.plausible_ms = if is_plausible { gain_ms } else { 0 };
        run.longest_ms = run.plausible_ms.max(0);
    }

    /// The total after a running time.
    pub(super) fn since(&self, running_ms: i64) -> Downtime {
        let later = self.entries.iter().filter(|one| one.at_ms > running_ms);
        later.copied().fold(Downtime::default(), Downtime::merge)
    }
}
