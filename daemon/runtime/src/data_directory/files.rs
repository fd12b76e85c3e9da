//! The table of the small files in a data directory, with their second copies.
//!
//! It generates a table in docs/formats/second-copies.md, and
//! `tests/system/storage/test_state_files.py` damages each file of that.

use std::fs::{self, File};
use std::io::{self, Write};
use std::iter::once;
use std::path::Path;
use std::sync::Mutex;

use super::NO_ROLLBACK;
use super::access_base::ACCESS_BASE;
use super::addresses::ADDRESSES;
use super::closed_ports::PORTS_CLOSED;
use super::first_orders::AWAITING_ORDERS;
use super::read_only::READ_ONLY;
use super::renewal::{RENEWAL, RENEWAL_COPY};
use super::set_aside::ignore_missing;
use super::settings::SETTINGS;
use super::unused::CATALOG_COPY;
use super::{
    CLEAN, CORRUPT, JOINING, LOCK, MARKER, MARKER_COPY, MARKER_NEW, OUTDATED, PROGRESS,
    PROGRESS_COPY, REFUSED,
};
use crate::io::blocking::reserve_own_pages;
use crate::io::flush_trial::TRIAL_FILE_NAME;
use crate::io::probe::PROBE_FILE_NAME;
use crate::lock::lock;
use crate::{activity_files, atomic_file, clock_files};

/// In a name, it stands for each shard.
pub(super) const EACH_SHARD: &str = "shard-NNN";

/// A small file of the data directory. Names are relative to that.
#[derive(Clone, Copy, Debug)]
pub struct StateFile {
    /// Its name.
    pub name: &'static str,
    /// The name of its second copy.
    pub copy: Option<&'static str>,
    /// When the file and its copy get flash pages of their own.
    pub own_pages: OwnPages,
    /// Where its next version is written. `None` if that is done in place, or by the log engine.
    temporary: Option<&'static str>,
    /// A FIFO, a directory or a device with one of its names stops the start.
    must_be_regular: bool,
    /// A directory that has it and no marker still counts as empty.
    may_precede_marker: bool,
}

/// When a file reserves whole flash pages, so that one lost page cannot also damage its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnPages {
    /// It has no such reservation.
    Never,
    /// When it gets a new content.
    WhenWritten,
    /// A start also rewrites a file that has none.
    Always,
}

/// All of them.
pub static STATE_FILES: &[StateFile] = &[
    StateFile {
        copy: Some(MARKER_COPY),
        temporary: Some(MARKER_NEW),
        own_pages: OwnPages::Always,
        must_be_regular: true,
        ..StateFile::plain(MARKER)
    },
    StateFile {
        copy: Some(PROGRESS_COPY),
        temporary: Some("sluice.progress.new"),
        // An equal file with another inode would count as a restored backup.
        own_pages: OwnPages::WhenWritten,
        must_be_regular: true,
        ..StateFile::plain(PROGRESS)
    },
    StateFile {
        copy: Some(clock_files::SECOND),
        own_pages: OwnPages::Always,
        may_precede_marker: true,
        ..StateFile::plain(clock_files::FIRST)
    },
    StateFile {
        own_pages: OwnPages::Always,
        ..StateFile::plain(CATALOG_COPY)
    },
    StateFile {
        copy: Some("journal/layout.tmp"),
        own_pages: OwnPages::Always,
        ..StateFile::plain("journal/layout")
    },
    StateFile {
        copy: Some("journal/shard-NNN/checkpoint.tmp"),
        own_pages: OwnPages::Always,
        ..StateFile::plain("journal/shard-NNN/checkpoint")
    },
    StateFile {
        copy: Some("head-copies/shard-NNN"),
        ..StateFile::plain("heads/shard-NNN")
    },
    StateFile {
        temporary: Some("sluice.settings.new"),
        own_pages: OwnPages::WhenWritten,
        may_precede_marker: true,
        ..StateFile::plain(SETTINGS)
    },
    StateFile {
        copy: Some(RENEWAL_COPY),
        temporary: Some("sluice.renewal.new"),
        own_pages: OwnPages::WhenWritten,
        may_precede_marker: true,
        ..StateFile::plain(RENEWAL)
    },
    StateFile {
        temporary: Some("sluice.addresses.new"),
        may_precede_marker: true,
        ..StateFile::plain(ADDRESSES)
    },
    StateFile {
        temporary: Some(MARKER_NEW),
        must_be_regular: true,
        may_precede_marker: true,
        ..StateFile::plain(JOINING)
    },
    StateFile {
        temporary: Some(MARKER_NEW),
        must_be_regular: true,
        ..StateFile::plain(REFUSED)
    },
    StateFile {
        temporary: Some(MARKER_NEW),
        must_be_regular: true,
        ..StateFile::plain(OUTDATED)
    },
    StateFile {
        temporary: Some(MARKER_NEW),
        ..StateFile::plain(READ_ONLY)
    },
    StateFile::plain(NO_ROLLBACK),
    StateFile {
        may_precede_marker: true,
        ..StateFile::plain(AWAITING_ORDERS)
    },
    StateFile {
        temporary: Some("sluice.access.new"),
        may_precede_marker: true,
        ..StateFile::plain(ACCESS_BASE)
    },
    StateFile {
        may_precede_marker: true,
        ..StateFile::plain(PORTS_CLOSED)
    },
    StateFile {
        must_be_regular: true,
        ..StateFile::plain(CLEAN)
    },
    StateFile {
        must_be_regular: true,
        may_precede_marker: true,
        ..StateFile::plain(LOCK)
    },
    StateFile {
        must_be_regular: true,
        may_precede_marker: true,
        ..StateFile::plain(PROBE_FILE_NAME)
    },
    StateFile {
        may_precede_marker: true,
        ..StateFile::plain(TRIAL_FILE_NAME)
    },
];

impl StateFile {
    const fn plain(name: &'static str) -> Self {
        Self {
            name,
            copy: None,
            own_pages: OwnPages::Never,
            temporary: None,
            must_be_regular: false,
            may_precede_marker: false,
        }
    }

    pub(super) fn name_and_copy(&self) -> impl Iterator<Item = &'static str> {
        once(self.name).chain(self.copy)
    }

    fn all_names(&self) -> impl Iterator<Item = &'static str> {
        self.name_and_copy().chain(self.temporary)
    }
}

/// The names that must be regular files if they exist.
pub(super) fn regular_names() -> impl Iterator<Item = &'static str> {
    let files = STATE_FILES.iter().filter(|file| file.must_be_regular);
    files.flat_map(|file| file.all_names())
}

/// Whether a directory with this entry and without a marker still counts as empty.
pub(super) fn may_precede_marker(entry: &str) -> bool {
    let directories = [activity_files::DIRECTORY, CORRUPT, "lost+found"];
    let files = STATE_FILES.iter().filter(|file| file.may_precede_marker);
    let mut names = files.flat_map(|file| file.all_names()).chain(directories);
    names.any(|name| name == entry)
}

/// Gives a file of the table, or its copy, this content, completely or not at all.
pub(super) fn replace_file(root: &Path, name: &str, content: impl AsRef<[u8]>) -> io::Result<()> {
    replace_file_with(root, name, &|_| content.as_ref().to_vec())
}

/// As [`replace_file`], for a content that depends on the new file.
#[expect(clippy::expect_used, reason = "callers pass constants of the table")]
pub(super) fn replace_file_with(
    root: &Path,
    name: &str,
    content: &dyn Fn(&File) -> Vec<u8>,
) -> io::Result<()> {
    static SHARED_TEMPORARY: Mutex<()> = Mutex::new(());
    let row = STATE_FILES
        .iter()
        .find(|row| row.name == name || row.copy == Some(name))
        .expect("the table lists the file");
    let temporary = row.temporary.expect("the file has a temporary name");
    let _guard = (temporary == MARKER_NEW).then(|| lock(&SHARED_TEMPORARY));
    let temporary = root.join(temporary);
    ignore_missing(fs::remove_file(&temporary))?;
    atomic_file::replace(&root.join(name), &temporary, |file| {
        let bytes = content(file);
        if row.own_pages != OwnPages::Never {
            reserve_own_pages(file, bytes.len() as u64);
        }
        file.write_all(&bytes)
    })
}
