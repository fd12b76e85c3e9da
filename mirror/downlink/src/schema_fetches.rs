//! Which schemas a downlink asks the centre for, and which it still lacks.
//!
//! Binary data may begin like a schema id, and each question costs the link a request. So likely
//! ids come first, and only a few of a batch may turn out unknown before the rest is deferred.
//!
//! Layout            kind 12 of `docs/formats/mirror-state.md`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use mirror_policy::limits::MISSING_SCHEMAS_MAX;
use mirror_state::schemas::{Part, ids_of, visit};

/// An id in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Where it stands, and the id.
    pub id: (Part, i32),
    /// It is only in keys that have the length of a 64-bit number or a UUID. If the centre does not
    /// know it, they are taken for such.
    pub may_be_binary: bool,
}

/// The ids in a batch: those that look least like binary data first, then the most frequent.
#[must_use]
pub fn candidates(batch: &[u8]) -> Vec<Candidate> {
    let mut seen: BTreeMap<(Part, i32), (bool, Reverse<usize>)> = BTreeMap::new();
    visit(&[batch], |record| {
        for (id, bytes) in ids_of(record).into_iter().zip([record.key, record.value]) {
            if let Some((id, bytes)) = id.zip(bytes) {
                let (is_number, Reverse(count)) = seen.entry(id).or_insert((true, Reverse(0)));
                *is_number &= matches!(bytes.len(), 8 | 16);
                *count += 1;
            }
        }
    });
    let mut all = Vec::from_iter(seen);
    all.sort_unstable_by_key(|(id, rank)| (*rank, *id));
    let all = all.into_iter();
    all.map(|(id, (is_number, _))| Candidate {
        id,
        may_be_binary: is_number && id.0 == Part::Key,
    })
    .collect()
}

/// The ids in a partition whose schemas are not here, in the order in which they are asked for.
/// Each has the offset of the last batch with it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missing(VecDeque<((Part, i32), i64)>);

const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 13;

impl Missing {
    /// The id to ask for next.
    #[must_use]
    pub fn first(&self) -> Option<(Part, i32)> {
        self.0.front().map(|(id, _)| *id)
    }

    /// Whether the id is listed.
    #[must_use]
    pub fn contains(&self, id: (Part, i32)) -> bool {
        self.0.iter().any(|one| one.0 == id)
    }

    /// Lists an id. In a full list, it replaces the one that has not been seen for longest.
    pub fn insert(&mut self, id: (Part, i32), offset: i64) {
        let is_full = self.0.len() >= MISSING_SCHEMAS_MAX;
        match self.0.iter_mut().min_by_key(|one| (one.0 != id, one.1)) {
            Some(entry) if entry.0 == id || (is_full && entry.1 < offset) => *entry = (id, offset),
            _ if is_full => {}
            _ => self.0.push_back((id, offset)),
        }
    }

    /// The result of asking for an id: it is removed, or asked for after all others.
    pub fn handle_attempt(&mut self, id: (Part, i32), is_stored: bool) {
        let position = self.0.iter().position(|one| one.0 == id);
        let entry = position.and_then(|position| self.0.remove(position));
        self.0.extend(entry.filter(|_| !is_stored));
    }

    /// Forgets the ids whose records have been deleted.
    pub fn trim(&mut self, log_start_offset: i64) {
        self.0.retain(|(_, offset)| *offset >= log_start_offset);
    }

    /// The value of its state record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut value = vec![VERSION];
        for ((part, id), offset) in &self.0 {
            value.push(u8::from(*part == Part::Value));
            value.extend(id.to_be_bytes());
            value.extend(offset.to_be_bytes());
        }
        value
    }

    /// Reads a value. An empty one, or one of another version, lists nothing.
    #[must_use]
    pub fn decode(value: &[u8]) -> Self {
        let entries = value.strip_prefix(&[VERSION]).unwrap_or_default();
        let entries = entries
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .take(MISSING_SCHEMAS_MAX);
        let entries = entries.map(|&[part, a, b, c, d, offset @ ..]| {
            let part = if part == 0 { Part::Key } else { Part::Value };
            (
                (part, i32::from_be_bytes([a, b, c, d])),
                i64::from_be_bytes(offset),
            )
        });
        Self(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{MISSING_SCHEMAS_MAX, Missing, Part};

    #[test]
    fn missing_ids_take_turns_until_they_are_stored_or_their_records_are_gone() {
        let stored = b"\x01\x01\0\0\0\x07\0\0\0\0\0\0\0\x05";
        let mut missing = Missing::decode(stored);
        assert_eq!(missing.encode(), stored);
        missing.insert((Part::Key, 8), 6);
        missing.handle_attempt((Part::Value, 7), false);
        assert_eq!(missing.first(), Some((Part::Key, 8)));
        missing.handle_attempt((Part::Key, 8), true);
        for id in 100..1000 {
            missing.insert((Part::Value, 7), id.into());
            missing.insert((Part::Value, id), id.into());
        }
        assert_eq!(missing.0.len(), MISSING_SCHEMAS_MAX);
        missing.trim(999);
        assert_eq!(missing.0, [7, 999].map(|id| ((Part::Value, id), 999)));
    }
}
