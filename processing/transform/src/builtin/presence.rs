//! How often the records of a built-in have what it reads.

use crate::limits::MEMBER_KEYS_MAX;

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

/// The presence of a member in the records of those devices that have sent it.
///
/// A topic such as `mqtt` mixes devices. While the one with the member is switched off, the others
/// lack it as they always did.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberPresence {
    pub(super) counts: Presence,
    /// The sorted hashes of the first keys that had the member.
    keys: Vec<u32>,
    has_repeated_key: bool,
}

impl MemberPresence {
    pub(super) fn count(&mut self, key_hash: u32, is_present: bool) {
        let has_space = self.keys.len() < MEMBER_KEYS_MAX;
        // Keys that never repeat name no device.
        let knows_devices = !self.keys.is_empty() && (has_space || self.has_repeated_key);
        match self.keys.binary_search(&key_hash) {
            Ok(_) => self.has_repeated_key |= is_present,
            Err(index) if is_present && has_space => self.keys.insert(index, key_hash),
            Err(_) if !is_present && knows_devices => return,
            Err(_) => {}
        }
        self.counts.count(is_present);
    }
}

#[cfg(test)]
mod tests {
    use super::MemberPresence;

    /// The run after records that had the member, and then records that lack it.
    fn run_after(present: impl Iterator<Item = u32>, absent: impl Iterator<Item = u32>) -> u64 {
        let mut member = MemberPresence::default();
        present.for_each(|key| member.count(key, true));
        absent.for_each(|key| member.count(key, false));
        member.counts.absent_run
    }

    #[test]
    fn only_a_device_that_has_sent_a_member_can_miss_it() {
        assert_eq!(run_after(0..3, 3..2000), 0);
        assert_eq!(run_after((0..1000).cycle().take(2000), 1000..3000), 0);
        assert_eq!(run_after(0..3, (0..6).cycle().take(2000)), 1001);
    }

    #[test]
    fn every_record_counts_if_none_had_the_member_or_keys_never_repeat() {
        assert_eq!(run_after(0..0, 0..2000), 2000);
        assert_eq!(run_after(0..1000, 1000..3000), 2000);
    }
}
