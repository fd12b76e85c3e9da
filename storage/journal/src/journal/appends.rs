//! The batches in the files of a ring, for a reader that must not run recovery.

use std::collections::BTreeMap;

use crate::journal::format::{JournalEntry, decode_commit, decode_entry};
use crate::journal::unused;

/// The batches of every commit in all files of one shard's ring, with the topic of their log. Also
/// those that recovery would skip. The files may lack zeros at their end.
///
/// `None` unless every byte is accounted for: a commit is torn or corrupt, or the ring no longer
/// says which log a batch belongs to.
pub fn appends_in(files: &[Vec<u8>]) -> Option<Vec<(String, Vec<u8>)>> {
    let (mut topics, mut appends) = (BTreeMap::new(), Vec::new());
    for file in files.iter().filter(|file| !unused::has_only_header(file)) {
        let mut rest = file.as_slice();
        while let Ok(commit) = decode_commit(rest, u64::MAX) {
            let entries = commit.entries();
            let mut body = &*entries;
            while !body.is_empty() {
                let (slot, entry) = decode_entry(&mut body)?;
                if let JournalEntry::Append { batches, .. } = entry {
                    appends.push((slot, batches.to_vec()));
                } else if let JournalEntry::Created { name, .. } = entry {
                    // After a change of the number of shards, a slot may have had two logs.
                    let topic = topics.entry(slot).or_insert_with(|| name.to_owned());
                    if topic != name {
                        return None;
                    }
                }
            }
            let end = usize::try_from(commit.padded_bytes).ok()?;
            rest = rest.get(end..).unwrap_or_default();
        }
        if rest.iter().any(|byte| *byte != 0) {
            return None;
        }
    }
    let named = |(slot, batches)| Some((topics.get(&slot)?.clone(), batches));
    appends.into_iter().map(named).collect()
}
