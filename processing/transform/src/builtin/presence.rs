//! How often the records of a built-in have what it reads.

use std::time::Duration;

use json_fields::presence::{Presence, Summary};

use crate::limits::LOST_MEMBER_MISSES;

/// What a built-in expects of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// A member that its variables name.
    Member,
    /// The member that it reads if they name none.
    DefaultMember,
    /// A number where `filter` compares one.
    Number,
}

/// The counts for one expectation, with the path of its member.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) expected: Expected,
    path: String,
    pub(super) presence: Presence,
}

impl Field {
    pub(super) fn new(expected: Expected, path: &str) -> Self {
        Self {
            expected,
            path: path.to_owned(),
            presence: Presence::new(LOST_MEMBER_MISSES),
        }
    }

    pub(super) fn summarize(&mut self, now: Duration) -> (Expected, String, Summary) {
        let summary = self.presence.summarize(now);
        (self.expected, self.path.clone(), summary)
    }
}
