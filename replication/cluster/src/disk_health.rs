//! When a disk counts as failing.
//!
//! One flipped bit says little about a flash card, but several within a short time announce its
//! end. Its node then stays a follower, so that the next fault interrupts no client.

use std::collections::VecDeque;
use std::time::Duration;

/// Faults within [`FAULT_WINDOW`] that make a disk a failing one.
pub const FAULTS_MAX: usize = 3;

/// How long a fault counts.
pub const FAULT_WINDOW: Duration = Duration::from_secs(3_600);

/// The latest corruptions and read errors of one disk.
#[derive(Debug, Default)]
pub struct DiskHealth {
    faults: VecDeque<Duration>,
}

impl DiskHealth {
    /// Counts a fault.
    pub fn handle_fault(&mut self, now: Duration) {
        if self.faults.len() == FAULTS_MAX {
            self.faults.pop_front();
        }
        self.faults.push_back(now);
    }

    /// Whether the node should give up its leaderships.
    pub fn is_failing(&self, now: Duration) -> bool {
        let is_recent = |at: &&Duration| now.saturating_sub(**at) < FAULT_WINDOW;
        self.faults.iter().filter(is_recent).count() == FAULTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::DiskHealth;

    #[test]
    fn a_disk_fails_while_three_faults_lie_within_an_hour() {
        let minute = |count: u64| Duration::from_secs(60 * count);
        let mut health = DiskHealth::default();
        for at in [0, 50, 70] {
            health.handle_fault(minute(at));
            assert!(!health.is_failing(minute(at)));
        }
        health.handle_fault(minute(80));
        assert!(health.is_failing(minute(109)));
        assert!(!health.is_failing(minute(110)));
    }
}
