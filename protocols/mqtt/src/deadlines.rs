//! The next timeout of each connection, in the order of their times.

use std::collections::{BTreeMap, BTreeSet};

/// At most one deadline for each connection id.
#[derive(Debug, Default)]
pub struct Deadlines {
    by_time: BTreeSet<(u64, u64)>,
    by_id: BTreeMap<u64, u64>,
}

impl Deadlines {
    /// Replaces the deadline of a connection. Returns whether it precedes all previous ones.
    pub fn set(&mut self, due_ms: u64, id: u64) -> bool {
        let is_first = self.first_ms().is_none_or(|first_ms| due_ms < first_ms);
        self.remove(id);
        self.by_time.insert((due_ms, id));
        self.by_id.insert(id, due_ms);
        is_first
    }

    /// Removes the deadline of a connection, if it has one.
    pub fn remove(&mut self, id: u64) {
        if let Some(due_ms) = self.by_id.remove(&id) {
            self.by_time.remove(&(due_ms, id));
        }
    }

    /// The earliest deadline.
    pub fn first_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(due_ms, _)| *due_ms)
    }

    /// Removes and returns a connection whose deadline has been reached.
    pub fn poll_due(&mut self, now_ms: u64) -> Option<u64> {
        let (due_ms, id) = *self.by_time.first()?;
        if due_ms > now_ms {
            return None;
        }
        self.remove(id);
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::Deadlines;

    #[test]
    fn a_connection_has_its_last_time_only_and_none_when_it_has_ended() {
        let mut deadlines = Deadlines::default();
        for (due_ms, id) in [(10, 1), (30, 1), (90, 2), (20, 2), (5, 3)] {
            deadlines.set(due_ms, id);
        }
        deadlines.remove(3);
        let taken = [19, 20, 29, 30, 99].map(|now_ms| deadlines.poll_due(now_ms));
        assert_eq!(taken, [None, Some(2), None, Some(1), None]);
        assert!(deadlines.by_id.is_empty());
    }
}
