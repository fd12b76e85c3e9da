//! Empties a single node's data directory that holds nothing of a client, so that it can join a
//! cluster. The package leaves such a directory on every gateway.
//!
//! Invariants        1. the verdict is from the journals and segments themselves, read under the
//!                      lock, so it holds whichever release wrote them and however that one ended.
//!                   2. a name or a byte that is not understood counts as use.
//!                   3. the marker is renamed first and removed last, so no start uses what is
//!                      left, and an interrupted attempt is completed.
//! Layout            docs/formats/data-directory.md

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use kafka_lite::catalog::METADATA_TOPIC;
use kafka_lite::record_batch::{BatchView, DecompressLimits, Record};
use storage_journal::journal::appends_in;

use super::files::may_precede_marker;
use super::set_aside::ignore_missing;
use super::{
    CLEAN, DataDirectoryError, Identity, JOURNALS, LOGS, MARKER, MARKER_COPY, failed, is_present,
    read_small_file, refuse_other_kinds, take_lock,
};
use crate::io::blocking::sync_directory;

/// The marker while the directory is being emptied.
const MARKER_UNUSED: &str = "sluice.meta.unused";

/// Where the log engine keeps the journal heads.
const HEADS: &str = "heads";

/// The second copies of records and of the controller's log.
const COPIES: &str = "copies";
pub(super) const CATALOG_COPY: &str = "sluice.catalog";

/// A file with anything but zeros after this many bytes is not read, and counts as used.
const CONTENT_BYTES_MAX: usize = 8 << 20;

/// Files are read in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// What a broker stores although no client has written to it.
#[derive(Clone, Copy, Debug)]
pub struct OwnData {
    /// Whether the broker creates this topic for itself.
    pub is_own_topic: fn(&str) -> bool,
    /// Whether a record of such a topic holds nothing that a client wrote or changed.
    pub is_own_record: fn(&str, &Record<'_>) -> bool,
}

/// Empties the directory if it is a single node's and holds only `own` data. Returns whether it
/// did.
///
/// # Errors
/// The directory is in use, or cannot be changed; the next start continues.
pub fn discard_if_unused(path: &Path, own: OwnData) -> Result<bool, DataDirectoryError> {
    refuse_other_kinds(path)?;
    if !is_single(path) {
        return Ok(false);
    }
    let _lock = take_lock(path, path)?;
    if !is_unused(path, own) {
        return Ok(false);
    }
    let renamed = fs::rename(path.join(MARKER), path.join(MARKER_UNUSED));
    let emptied = renamed.and_then(|()| remove_logs(path));
    emptied.map_err(failed(path, "remove the unused logs"))?;
    Ok(true)
}

/// Completes an interrupted [`discard_if_unused`].
///
/// # Errors
/// As for that.
pub fn complete_discard(path: &Path) -> Result<(), DataDirectoryError> {
    if !is_present(&path.join(MARKER_UNUSED)) {
        return Ok(());
    }
    refuse_other_kinds(path)?;
    let _lock = take_lock(path, path)?;
    let completed = match is_present(&path.join(MARKER)) {
        // A backup was restored over it.
        true => ignore_missing(fs::remove_file(path.join(MARKER_UNUSED))),
        false => remove_logs(path),
    };
    let completed = completed.and_then(|()| sync_directory(path));
    completed.map_err(failed(path, "remove the unused logs"))
}

fn remove_logs(root: &Path) -> io::Result<()> {
    sync_directory(root)?;
    for name in [LOGS, JOURNALS, HEADS, COPIES] {
        ignore_missing(fs::remove_dir_all(root.join(name)))?;
    }
    for name in [CLEAN, MARKER_COPY, CATALOG_COPY] {
        ignore_missing(fs::remove_file(root.join(name)))?;
    }
    sync_directory(root)?;
    fs::remove_file(root.join(MARKER_UNUSED))?;
    sync_directory(root)
}

fn is_single(root: &Path) -> bool {
    let text = read_small_file(&root.join(MARKER)).ok().flatten();
    let identity = text.and_then(|text| Identity::decode(&text).ok());
    identity.is_some_and(|identity| identity.founder.is_none())
}

/// Whether it is a single node's directory with only `own` data. It changes nothing.
pub fn is_unused(root: &Path, own: OwnData) -> bool {
    let is_known = |name: &str| {
        may_precede_marker(name) || [MARKER, MARKER_COPY, CLEAN, COPIES].contains(&name)
    };
    is_single(root)
        && all_entries(root, |name, path| {
            match name {
                LOGS => all_entries(path, |name, log| is_unused_log(name, log, own)),
                JOURNALS => all_entries(path, |name, journal| {
                    name.starts_with("layout") || is_unused_journal(journal, own)
                }),
                HEADS => all_entries(path, |name, _| name.starts_with("shard-")),
                CATALOG_COPY => content(path).is_some_and(|all| {
                    // The first batch is the title.
                    let split = BatchView::split_first(&all).ok().flatten();
                    split.is_some_and(|(_, changes)| are_own(METADATA_TOPIC, changes, own))
                }),
                _ => is_known(name),
            }
        })
}

/// `false` also if the directory cannot be listed.
fn all_entries(directory: &Path, mut accepts: impl FnMut(&str, &Path) -> bool) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| {
        entries.all(|entry| {
            entry.is_ok_and(|entry| {
                let name = entry.file_name();
                let is_link = entry.path().is_symlink();
                !is_link
                    && name
                        .to_str()
                        .is_some_and(|name| accepts(name, &entry.path()))
            })
        })
    })
}

fn is_unused_log(name: &str, directory: &Path, own: OwnData) -> bool {
    // <topic>-<partition>~<topic id>
    let topic = name.rsplit_once('-').map_or("", |(topic, _)| topic);
    (own.is_own_topic)(topic)
        && all_entries(directory, |name, file| match name.rsplit_once('.') {
            Some((_, "log")) => content(file).is_some_and(|all| are_own(topic, &all, own)),
            Some((_, extension)) => ["index", "timeindex"].contains(&extension),
            None => false,
        })
}

fn is_unused_journal(directory: &Path, own: OwnData) -> bool {
    let mut ring: Vec<PathBuf> = Vec::new();
    let are_names_known = all_entries(directory, |name, file| {
        let is_ring = name.starts_with("ring-");
        ring.extend(is_ring.then(|| file.to_owned()));
        is_ring || name.starts_with("checkpoint")
    });
    let files: Option<Vec<_>> = ring.iter().map(|file| content(file)).collect();
    let appends = files.and_then(|files| appends_in(&files));
    let is_own = |(topic, batches): &(String, Vec<u8>)| {
        (own.is_own_topic)(topic) && are_own(topic, batches, own)
    };
    are_names_known && appends.is_some_and(|appends| appends.iter().all(is_own))
}

/// Whether these are intact batches of the broker's own records, followed only by zeros.
fn are_own(topic: &str, mut bytes: &[u8], own: OwnData) -> bool {
    let (limits, mut scratch) = (DecompressLimits::default(), Vec::new());
    while let Ok(Some((batch, rest))) = BatchView::split_first(bytes) {
        let is_own = batch.check_crc().is_ok()
            && batch
                .records(&limits, &mut scratch)
                .is_ok_and(|mut records| {
                    records.all(|record| record.is_ok_and(|one| (own.is_own_record)(topic, &one)))
                });
        if !is_own {
            return false;
        }
        bytes = rest;
    }
    bytes.iter().all(|byte| *byte == 0)
}

/// A regular file up to the end of the piece that follows its last byte other than zero: a batch
/// may end with zeros.
fn content(path: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(Some(path).filter(|path| path.is_file())?).ok()?;
    let (mut bytes, mut piece, zeros) = (Vec::new(), vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
    let (mut position, mut kept_end) = (0, 0);
    loop {
        let count = file.read(&mut piece).ok()?;
        if count == 0 {
            bytes.resize(position.min(kept_end), 0);
            return Some(bytes);
        }
        if piece.get(..count) != zeros.get(..count) {
            if position >= CONTENT_BYTES_MAX {
                return None;
            }
            bytes.resize(position, 0);
            bytes.extend_from_slice(piece.get(..count)?);
            kept_end = bytes.len() + PIECE_BYTES;
        }
        position += count;
    }
}
