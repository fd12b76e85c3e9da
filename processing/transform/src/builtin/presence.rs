//! How often the records of a built-in have what it reads.

/// The counts for one member, or for the numbers that a filter compares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// Records that had it.
    pub present_count: u64,
    /// Records that lacked it.
    pub absent_count: u64,
    /// Records since the last one that had it.
    pub absent_run: u64,
    /// The longest such run that has ended.
    pub longest_gap: u64,
}

impl Presence {
    pub(super) fn count(&mut self, is_present: bool) {
        if is_present {
            self.present_count += 1;
            self.longest_gap = self.longest_gap.max(self.absent_run);
            self.absent_run = 0;
        } else {
            self.absent_count += 1;
            self.absent_run += 1;
        }
    }

    /// `None` before the first record.
    pub(super) fn has_occurred(self) -> Option<bool> {
        (self != Self::default()).then_some(self.present_count > 0)
    }
}
