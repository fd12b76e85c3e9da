//! Which members of a built-in have not occurred: a misspelt one would leave a secret in.
//! Also how many Sparkplug sources use aliases without a birth.

use serde::{Deserialize, Serialize};

use crate::limits::UNSEEN_MEMBER_RECORDS;
use crate::log::one_line;

/// What one or more processors of a transform have seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occurrences {
    pub(super) records_count: u64,
    /// The members that none of the records had.
    pub(super) unseen: Vec<String>,
    /// Sparkplug nodes and devices that have sent an unknown alias since their last birth.
    #[serde(default)]
    pub(super) unresolved_count: usize,
    /// False if a filter compares with a number, and has found only other values.
    #[serde(default)]
    pub(super) is_comparable: Option<bool>,
}

impl Occurrences {
    /// Adds what another shard has seen.
    pub fn merge(&mut self, other: &Self) {
        if self.records_count == 0 {
            self.unseen.clone_from(&other.unseen);
        } else if other.records_count > 0 {
            self.unseen.retain(|path| other.unseen.contains(path));
        }
        self.is_comparable = self.is_comparable.max(other.is_comparable);
        self.unresolved_count = self.unresolved_count.saturating_add(other.unresolved_count);
        self.records_count = self.records_count.saturating_add(other.records_count);
    }

    /// A sentence for each member that has not occurred, once there were enough records to tell.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        match self.records_count >= UNSEEN_MEMBER_RECORDS {
            true => self.sentences(),
            false => Vec::from_iter(self.unresolved()),
        }
    }

    pub(super) fn sentences(&self) -> Vec<String> {
        let sentence = |path: &String| {
            let (path, count) = (one_line(path.as_bytes()), self.records_count);
            format!(
                "no record has had the member `{path}` ({count} read); check its spelling, letter \
                 case and path, or write `{path}?` if it is rare"
            )
        };
        let unseen = self.unseen.iter().map(sentence);
        let incomparable = (self.is_comparable == Some(false)).then(|| {
            format!(
                "none of the values that WHERE compares was a number ({} read), so none has \
                 passed; check its path",
                self.records_count
            )
        });
        unseen
            .chain(incomparable)
            .chain(self.unresolved())
            .collect()
    }

    /// The warning about Sparkplug sources without a birth message.
    #[must_use]
    pub fn unresolved(&self) -> Option<String> {
        let count = Some(self.unresolved_count).filter(|count| *count > 0)?;
        Some(format!(
            "Sparkplug nodes or devices whose aliases have no name, for lack of a birth message in \
             the same partition: {count}; ask them for a rebirth"
        ))
    }
}
