//! Keeps a connection that is too brief for a time service from using up the wait for evidence.

use kafka_lite::wall_clock::EvidenceWait;

use crate::time::Now;

/// After this many, the wait runs on through outages, so that a failing link carries records.
const INTERRUPTIONS_MAX: u32 = 3;

/// The connections that were lost during one wait.
#[derive(Debug, Default)]
pub struct Interruptions(u32);

impl Interruptions {
    /// The link is down. A wait that is under way begins anew with the next connection.
    pub fn handle_lost(&mut self, now: &Now, wait: &mut EvidenceWait) {
        if wait.is_over() {
            self.0 = 0;
        } else if wait.is_waiting(now.monotonic) && self.0 < INTERRUPTIONS_MAX {
            self.0 += 1;
            wait.restart();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{EvidenceWait, Interruptions, Now};

    #[test]
    fn brief_connections_neither_use_up_the_wait_nor_hold_records_for_ever() {
        let mut wait = EvidenceWait::default();
        let mut interruptions = Interruptions::default();
        let mut now = Now::default();
        for is_held in [true, true, true, true, false] {
            now.monotonic += Duration::from_secs(100);
            assert_eq!(wait.holds(now.monotonic, 3_600_000), is_held);
            interruptions.handle_lost(&now, &mut wait);
        }
    }
}
