//! Empties the data directory of a cluster member that has lost its journal, checkpoint or marker,
//! or is an older copy of itself.
//!
//! Invariants        1. the marker is renamed first, so no start ever uses what is left, and it is
//!                      moved last, so an interrupted attempt is repeated.
//!                   2. no segment is deleted here: the node does that once it has a verified copy.
//! Layout            docs/formats/data-directory.md

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use storage_segments::disk_budget::DeviceSpace;

use super::identity::corruption;
use super::member::is_first_start;
use super::progress::ProgressFault;
use super::renewal::{RENEWAL, RENEWAL_COPY};
use super::{
    CORRUPT, DataDirectoryError, Identity, JOINING, JOURNALS, LOCK, LOGS, MARKER, OUTDATED, Origin,
    PROGRESS, Progress, failed, is_present, is_unreadable, read_marker, read_small_file,
    refuse_other_kinds, take_lock,
};
use crate::io::blocking::{space, sync_directory};

/// The marker while the directory is being emptied.
const MARKER_CORRUPT: &str = "sluice.meta.corrupt";

/// The file that says why a directory was set aside.
const REASON: &str = "reason";

/// Holds what the node deletes after a verified rebuild. A diverged directory has none.
const SPARE: &str = "spare";

/// The locked data directory of a member that cannot start.
#[derive(Debug)]
pub struct CorruptDirectory {
    path: PathBuf,
    /// What is wrong with it.
    pub reason: String,
    /// Its cluster, unless the marker is corrupt.
    pub cluster_id: Option<String>,
    /// It is a copy that has committed something since, so it may hold records that no other node
    /// has.
    pub has_diverged: bool,
    is_marker_unreadable: bool,
    _lock: File,
}

/// What is kept of a corrupt data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAside {
    /// Where, relative to the data directory.
    pub directory: String,
    /// What was wrong with it.
    pub reason: String,
    /// It holds the logs of partitions that no majority of other nodes had.
    pub has_logs: bool,
}

impl CorruptDirectory {
    /// Locks a member's directory if it is corrupt. `recovery_failure` tells whether recovery has
    /// just failed on the directory with this identity, and why.
    ///
    /// # Errors
    /// The directory is in use or cannot be read.
    pub fn detect(
        path: &Path,
        recovery_failure: impl FnOnce(&Identity) -> Option<String>,
    ) -> Result<Option<Self>, DataDirectoryError> {
        refuse_other_kinds(path)?;
        let marker = read_marker(path);
        let text = marker.as_ref().ok().and_then(Option::as_deref);
        let identity = text.and_then(|text| Identity::decode(text).ok());
        let is_interrupted = is_present(&path.join(MARKER_CORRUPT)) && matches!(marker, Ok(None));
        let is_member = is_present(&path.join(PROGRESS))
            || identity.as_ref().is_some_and(|one| one.founder.is_some());
        if !is_interrupted && !is_member {
            return Ok(None);
        }
        let lock = take_lock(path, path)?;
        let progress = match Progress::read(path) {
            // The start refuses it, as it does a marker of another release.
            Err(ProgressFault::Newer) => return Ok(None),
            other => other.ok(),
        };
        let reason = match (&marker, &identity) {
            (Err(error), _) => {
                is_unreadable(error).then(|| format!("{MARKER} cannot be read: {error}"))
            }
            (Ok(None), _) if is_interrupted => {
                Some("an earlier rebuild was interrupted".to_owned())
            }
            (Ok(None), _) => Some(format!("{MARKER} is missing")),
            (Ok(Some(text)), None) => corruption(text).map(|why| format!("{MARKER} {why}")),
            (Ok(Some(_)), Some(identity)) => {
                inconsistency(path, identity, progress).or_else(|| recovery_failure(identity))
            }
        };
        // The marker may be of an earlier directory, and of another cluster.
        let written_by = progress.and_then(|progress| progress.incarnation);
        let identity = identity.filter(|one| written_by.is_none_or(|by| by == one.incarnation));
        Ok(reason.map(|reason| Self {
            path: path.to_owned(),
            reason,
            cluster_id: identity.map(|identity| identity.cluster_id),
            has_diverged: progress.is_some_and(|one| one.origin == Origin::UsedCopy),
            is_marker_unreadable: marker.is_err(),
            _lock: lock,
        }))
    }

    /// Whether it counts as corrupt because of a read error that has passed.
    pub fn is_readable_again(&self) -> bool {
        self.is_marker_unreadable && read_marker(&self.path).is_ok()
    }

    /// Moves everything to a new directory under `corrupt/`. The logs of `kept_topics`, or all for
    /// `None`, stay there for good. `is_extracted` says that segments have the records of the
    /// journals, which may then be deleted for space.
    ///
    /// # Errors
    /// What the system says; the next start continues.
    pub fn set_aside(
        self,
        kept_topics: Option<&[String]>,
        is_extracted: bool,
    ) -> Result<PathBuf, DataDirectoryError> {
        self.empty(kept_topics, is_extracted)
            .map_err(failed(&self.path, "set the corrupt files aside"))
    }

    fn empty(&self, kept_topics: Option<&[String]>, is_extracted: bool) -> io::Result<PathBuf> {
        let root = &self.path;
        ignore_missing(fs::rename(root.join(MARKER), root.join(MARKER_CORRUPT)))?;
        if !is_present(&root.join(MARKER_CORRUPT)) {
            File::create(root.join(MARKER_CORRUPT))?;
        }
        sync_directory(root)?;
        // Deleting comes first, because the disk may be full.
        ignore_missing(fs::remove_file(root.join(JOINING)))?;
        let journals = root.join(JOURNALS);
        if is_extracted
            && kept_topics.is_some_and(<[String]>::is_empty)
            && !has_space(root, size_of_tree(&journals))
        {
            ignore_missing(fs::remove_dir_all(journals))?;
        }
        let parent = root.join(CORRUPT);
        let mut targets = (1..=u32::MAX).map(|number| parent.join(number.to_string()));
        let target = targets.find(|target| !target.join(MARKER_CORRUPT).exists());
        let target = target.ok_or(ErrorKind::AlreadyExists)?;
        fs::create_dir_all(&target)?;
        fs::write(target.join(REASON), format!("{}\n", self.reason))?;
        sync_directory(&parent)?;
        if let Some(kept_topics) = kept_topics {
            move_spares(root, &target.join(SPARE), kept_topics)?;
        }
        for entry in fs::read_dir(root)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name();
            // No other node has this node's renewed login.
            let stays = [
                LOCK,
                CORRUPT,
                MARKER_CORRUPT,
                RENEWAL,
                RENEWAL_COPY,
                "lost+found",
            ];
            if !stays.iter().any(|one| name == **one) {
                fs::rename(entry.path(), target.join(name))?;
            }
        }
        sync_directory(&target)?;
        sync_directory(root)?;
        fs::rename(root.join(MARKER_CORRUPT), target.join(MARKER_CORRUPT))?;
        sync_directory(&target)?;
        sync_directory(root)?;
        Ok(target)
    }
}

/// What the other files show to be wrong with a member's directory whose marker is intact.
fn inconsistency(root: &Path, identity: &Identity, progress: Option<Progress>) -> Option<String> {
    let written_by = progress.and_then(|progress| progress.incarnation);
    if identity.founder.is_none() {
        return Some(format!("{MARKER} is from before the node joined a cluster"));
    }
    if written_by.is_some_and(|incarnation| incarnation != identity.incarnation) {
        return Some(format!(
            "{MARKER} and {PROGRESS} are of different directories"
        ));
    }
    let has_started = progress.map_or_else(|| !is_first_start(root), |one| one.starts > 0);
    if has_started && !root.join(JOURNALS).exists() {
        return Some("its journal is missing".to_owned());
    }
    let outdated = read_small_file(&root.join(OUTDATED)).ok().flatten();
    outdated.map(|reason| reason.trim_end().to_owned())
}

/// Moves the logs of the other topics, and the journals unless they may have records to keep.
fn move_spares(root: &Path, spare: &Path, kept_topics: &[String]) -> io::Result<()> {
    fs::create_dir_all(spare)?;
    let logs = root.join(LOGS);
    let entries = fs::read_dir(&logs).into_iter().flatten();
    for entry in entries.collect::<io::Result<Vec<_>>>()? {
        // <topic>-<partition>~<topic id>, where a long topic name is cut.
        let name = entry.file_name().to_string_lossy().into_owned();
        let place = name.rsplit_once('~').map(|(place, _)| place);
        let Some((topic, _)) = place.and_then(|place| place.rsplit_once('-')) else {
            continue;
        };
        let is_cut = name.len() == usize::from(u8::MAX);
        let is_kept = |kept: &String| kept == topic || is_cut && kept.starts_with(topic);
        if entry.file_type()?.is_dir() && !kept_topics.iter().any(is_kept) {
            fs::rename(entry.path(), spare.join(&name))?;
        }
    }
    if kept_topics.is_empty() {
        ignore_missing(fs::rename(root.join(JOURNALS), spare.join(JOURNALS)))?;
        // It stays if it holds anything unknown.
        drop(fs::remove_dir(logs));
    }
    sync_directory(spare)
}

fn size_of_tree(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of_tree(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    });
    sizes.sum()
}

/// Whether `bytes` more fit above the reserve, with as much again for what arrives meanwhile.
fn has_space(root: &Path, bytes: u64) -> bool {
    space(root).is_ok_and(|(free_bytes, total_bytes)| {
        let reserve_bytes = DeviceSpace {
            free_bytes,
            total_bytes,
            reserve: None,
        }
        .reserve_bytes();
        free_bytes.saturating_sub(reserve_bytes) >= bytes.saturating_mul(2)
    })
}

/// What unfinished rebuilds have set aside. Paths are relative to the data directory.
#[derive(Debug, Default)]
pub struct Spares {
    /// The directories to delete in the end.
    pub directories: Vec<String>,
    /// The logs in them.
    pub temporary: Vec<String>,
    /// The logs beside them, which stay.
    pub kept: Vec<String>,
    /// The disk cannot hold the temporary ones twice.
    pub is_space_short: bool,
}

impl Spares {
    /// Lists those of the data directory at `root`.
    pub fn find(root: &Path) -> Self {
        let children = |directory: String| {
            let entries = fs::read_dir(root.join(&directory))
                .into_iter()
                .flatten()
                .flatten();
            entries.map(move |entry| format!("{directory}/{}", entry.file_name().display()))
        };
        let (mut found, mut bytes) = (Self::default(), 0);
        for SetAside { directory, .. } in set_aside_directories(root) {
            let spare = format!("{directory}/{SPARE}");
            if is_present(&root.join(&spare)) {
                bytes += size_of_tree(&root.join(&spare));
                found.temporary.extend(children(spare.clone()));
                found.kept.extend(children(format!("{directory}/{LOGS}")));
                found.directories.push(spare);
            }
        }
        found.is_space_short = bytes > 0 && !has_space(root, bytes);
        found
    }
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The corrupt data directories that were set aside under `root`, oldest first.
pub fn set_aside_directories(root: &Path) -> Vec<SetAside> {
    let entries = fs::read_dir(root.join(CORRUPT)).into_iter().flatten();
    let names = entries.flatten().map(|entry| entry.file_name());
    let mut numbers: Vec<u32> = names
        .filter_map(|name| name.to_str()?.parse().ok())
        .collect();
    numbers.sort_unstable();
    let describe = |number| {
        let directory = format!("{CORRUPT}/{number}");
        let path = root.join(&directory);
        let reason = read_small_file(&path.join(REASON)).ok().flatten();
        SetAside {
            reason: reason.unwrap_or_default().trim_end().to_owned(),
            has_logs: path.join(JOURNALS).exists() || path.join(LOGS).exists(),
            directory,
        }
    };
    numbers.into_iter().map(describe).collect()
}
