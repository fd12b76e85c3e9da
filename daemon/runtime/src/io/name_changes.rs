//! Changes of names that become durable together.
//!
//! What it is        files made, renamed or removed whose directories are still to be synced. The
//!                   first sync of a directory makes a file system with a journal write one
//!                   transaction for all changes before it.
//! Invariants        1. a change completes after all its directories are synced, or with an error.
//!                   2. after a failed change too they are synced: the next try takes what it finds
//!                      for durable.
//! Source            fsync(2) on directories; measured: 34 KiB for the transaction of a single new
//!                   partition.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use rustix::fs::{fstat, fsync};

use super::helper_thread::Completion;

/// What to do with the result of the sync.
type Complete = Box<dyn FnOnce(io::Result<()>) -> Completion + Send>;

/// A change whose directories are not synced yet.
pub(super) struct NameChange {
    directories: Vec<File>,
    complete: Complete,
}

impl NameChange {
    /// The directories in which names changed, and what follows once they are on stable storage.
    pub(super) fn new(
        directories: Vec<File>,
        complete: impl FnOnce(io::Result<()>) -> Completion + Send + 'static,
    ) -> Self {
        Self {
            directories,
            complete: Box::new(complete),
        }
    }
}

/// Syncs the directories of all changes, each once, and then completes the changes: what follows
/// one of them would be another transaction for the next sync.
pub(super) fn make_durable(changes: Vec<NameChange>) -> Vec<Completion> {
    let mut synced = BTreeMap::new();
    let mut sync = |directory: &File| {
        let facts = fstat(directory)?;
        let result = synced
            .entry((facts.st_dev, facts.st_ino))
            .or_insert_with(|| fsync(directory));
        *result
    };
    let mut sync_all = |change: NameChange| {
        // All of them, whatever becomes of the first.
        let results: Vec<_> = change.directories.iter().map(&mut sync).collect();
        let result = results.into_iter().collect::<Result<(), _>>();
        // Never a full disk, which would be tried again: the next try would find the name and take
        // it for durable.
        let failed = |errno| io::Error::other(format!("failed to sync the directory: {errno}"));
        (change.complete)(result.map_err(failed))
    };
    changes.into_iter().map(&mut sync_all).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::mpsc;

    use super::{NameChange, make_durable};
    use crate::test_directory::TestDirectory;

    #[test]
    fn a_sync_that_fails_is_told_to_each_change_that_needs_it_and_to_no_other() {
        let directory = TestDirectory::new("names");
        let good = || File::open(directory.path()).unwrap();
        // fsync(2) of a character device fails with EINVAL.
        let bad = || File::open("/dev/null").unwrap();
        let (sender, results) = mpsc::channel();
        let change = |directories| {
            let sender = sender.clone();
            NameChange::new(directories, move |synced| {
                let is_durable = synced.is_ok();
                Box::new(move || sender.send(is_durable).unwrap())
            })
        };
        let changes = vec![
            change(vec![good()]),
            change(vec![good(), bad()]),
            change(vec![bad(), good()]),
            change(vec![good(), good()]),
        ];
        make_durable(changes)
            .into_iter()
            .for_each(|completion| completion());
        let results: Vec<bool> = results.try_iter().collect();
        assert_eq!(results, [true, false, false, true]);
    }
}
