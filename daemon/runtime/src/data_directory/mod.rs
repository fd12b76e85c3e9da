//! The data directory: who it belongs to, and that only one broker uses it.
//!
//! What it is        the marker `sluice.meta`, the lock `sluice.lock`, and the mark of a clean stop
//!                   `sluice.clean`.
//! What it is not    the layout of the logs below it: that is the engine's.
//! Layout            docs/formats/data-directory.md
//! Invariants        1. a directory that is not empty and has no marker of ours is never touched.
//!                   2. the marker is complete or absent: it is written to another name, synced and
//!                      renamed.
//!                   3. nothing but the lock is written before the marker was read and accepted.
//!                   4. what is mounted over the directory later is never touched.

mod access_base;
mod addresses;
mod barrier;
mod bit_flips;
mod closed_ports;
pub mod features;
mod file_identity;
mod file_owner;
mod files;
mod first_orders;
mod identity;
mod inspect;
mod marker_copy;
mod member;
mod own_pages;
mod progress;
mod read_only;
mod renewal;
mod requirements;
mod set_aside;
mod settings;
mod unused;

pub use self::access_base::{read_access_base, remove_access_base, write_access_base};
pub use self::addresses::{read_addresses, write_addresses};
pub use self::barrier::set_required_features;
pub use self::bit_flips::correct_flipped_bits;
pub use self::closed_ports::{is_marked_ports_closed, mark_ports_closed};
pub use self::file_identity::directory_id;
pub use self::file_owner::create_files_as_owner;
pub use self::files::{OwnPages, STATE_FILES, StateFile};
pub use self::first_orders::{is_marked_awaiting_orders, mark_awaiting_orders};
pub use self::identity::Identity;
pub use self::inspect::{inspect, keeps_local_ports, stored_cluster_id, stored_topics};
pub use self::marker_copy::require_intact_marker;
pub use self::member::{clear_refused, mark_outdated, mark_refused};
pub use self::progress::{Origin, Progress};
pub use self::read_only::{is_marked_read_only, mark_read_only};
pub use self::renewal::{read_renewal, write_renewal};
pub use self::requirements::require_known_features;
pub use self::set_aside::{CorruptDirectory, SetAside, Spares, set_aside_directories};
pub use self::settings::{
    SETTINGS_STAMP, SettingsEntries, read_own_settings, read_settings, write_settings,
};
pub use self::unused::{OwnData, complete_discard, discard_if_unused, is_unused};

use std::fs::{self, DirBuilder, File, FileType, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, FlockOperation, accessat, flock, syncfs};
use rustix::io::Errno;
use storage_segments::error::Corrupt;
use thiserror::Error;
use tracing::warn;
use uuid::Uuid;

use self::files::{replace_file, replace_file_with};
use self::marker_copy::read_marker;
use self::progress::ProgressFault;
use crate::io::blocking::{is_full, sync_directory};

const MARKER: &str = "sluice.meta";
const MARKER_NEW: &str = "sluice.meta.new";
const MARKER_COPY: &str = "sluice.identity";
const LOCK: &str = "sluice.lock";
const CLEAN: &str = "sluice.clean";
const JOINING: &str = "sluice.joining";
const PROGRESS: &str = "sluice.progress";
const PROGRESS_COPY: &str = "sluice.progress.copy";
const REFUSED: &str = "sluice.refused";
const NO_ROLLBACK: &str = "sluice.no-rollback";
const OUTDATED: &str = "sluice.outdated";

/// Where the log engine keeps its journals.
const JOURNALS: &str = "journal";

/// Where it keeps its segments.
const LOGS: &str = "logs";

/// What is kept of the corrupt data directories of a cluster member.
const CORRUPT: &str = "corrupt";

/// Largest marker in bytes; a longer file is not ours.
const MARKER_BYTES_MAX: u64 = 4096;

/// Who wants to use a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A node without seeds, with this id.
    Single(u32),
    /// A node with seeds, and its id if the operator has named one.
    Member(Option<u32>),
}

/// A data directory that is locked and checked, and whose identity may still have to be decided.
#[derive(Debug)]
pub struct LockedDirectory {
    path: PathBuf,
    root: PathBuf,
    identity: Option<Identity>,
    progress: Result<Progress, ProgressFault>,
    lock: File,
}

/// A data directory that this process owns until it ends.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    root: PathBuf,
    identity: Identity,
    was_clean: bool,
    is_new: bool,
    doubt: Option<String>,
    had_heads: bool,
    repaired_marker: Option<Corrupt>,
    /// Holds the lock; the system frees it with the process.
    _lock: File,
}

/// Why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, Error)]
pub enum DataDirectoryError {
    /// Another process holds the lock.
    #[error("data directory {}: in use by another broker", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// It holds something that is not ours.
    #[error(
        "data directory {}: it is not empty and has no {MARKER} (found `{found}`); \
         choose an empty directory",
        path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the names in it.
        found: String,
    },
    /// Something else than a file has a name of ours: opening a FIFO would wait for ever.
    #[error("data directory {}: `{name}` is {kind}, expected a regular file; move it away", path.display())]
    NoFile {
        /// The directory.
        path: PathBuf,
        /// Name in the directory.
        name: &'static str,
        /// What it is.
        kind: &'static str,
    },
    /// The marker is damaged or of another format.
    #[error("data directory {}: {MARKER} {reason}", path.display())]
    Marker {
        /// The directory.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// It belongs to another broker.
    #[error("data directory {}: it belongs to node {found}, but node.id is {wanted}", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// Number in the marker.
        found: u32,
        /// Number in the configuration.
        wanted: u32,
    },
    /// It belongs to a cluster, and the configuration has no seeds.
    #[error(
        "data directory {}: it belongs to node {node_id} of cluster {cluster_id} and cannot run as \
         a single node; start it with --seeds",
        path.display()
    )]
    Clustered {
        /// The directory.
        path: PathBuf,
        /// Node id in the marker.
        node_id: u32,
        /// Cluster id in the marker.
        cluster_id: String,
    },
    /// A file of a member forbids the start.
    #[error("data directory {}: {reason}", path.display())]
    Member {
        /// The directory.
        path: PathBuf,
        /// Which file, and why.
        reason: String,
    },
    /// The system refuses.
    #[error("data directory {}: {operation}: {source}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// What was tried.
        operation: &'static str,
        /// The system's words.
        source: io::Error,
    },
}

impl DataDirectoryError {
    /// Whether the next start may succeed although nobody has changed anything: the disk is full or
    /// has failed.
    pub fn is_of_the_disk(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_of_the_disk(source))
    }
}

/// Whether an error tells of a disk that is full or has failed, not of a wrong directory.
pub fn is_of_the_disk(error: &io::Error) -> bool {
    is_full(error) || error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

impl LockedDirectory {
    /// Makes the directory if it is missing, takes the lock and reads the marker.
    ///
    /// # Errors
    /// [`DataDirectoryError`]; then nothing was changed but a lock file of ours.
    pub fn take(path: &Path, owner: Owner) -> Result<Self, DataDirectoryError> {
        require_known_features(path)?;
        refuse_foreign(path)?;
        create(path).map_err(failed(path, "create"))?;
        let root = lasting_path(path).map_err(failed(path, "open"))?;
        refuse_other_kinds(path)?;
        let lock = take_lock(path, &root)?;
        let marker = read_marker(&root).map_err(failed(path, "read sluice.meta"))?;
        let identity = marker.map(|text| accept_marker(path, &text, owner));
        let identity = identity.transpose()?;
        let progress = Progress::read(&root);
        member::check(path, &root, identity.as_ref(), &progress)?;
        // Files that were just restored or copied may exist only in the page cache, and nothing
        // shows which. The error may be an old one, or that of another program's file.
        if identity.is_some()
            && let Err(error) = syncfs(&lock)
        {
            warn!(%error, "failed to flush the file system of the data directory");
        }
        Ok(Self {
            path: path.to_owned(),
            root,
            identity,
            progress,
            lock,
        })
    }

    /// Who it belongs to; `None` if it is empty.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// As [`DataDirectory::root`].
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// A member's progress; `None` if the file is missing or corrupt.
    pub fn progress(&self) -> Option<Progress> {
        self.progress.as_ref().ok().copied()
    }

    /// Why a member may hold less than it has acknowledged, as far as its own files show.
    pub fn doubt(&self) -> Option<String> {
        self.identity.as_ref()?.founder?;
        match &self.progress {
            Ok(progress) if progress.origin == Origin::Original => None,
            Ok(_) => Some("the data directory was copied or restored".to_owned()),
            Err(fault) => Some(fault.to_string()),
        }
    }

    /// The incarnation of an empty directory that founds or joins a cluster from this RPC address,
    /// across restarts.
    ///
    /// # Errors
    /// It cannot be stored.
    pub fn joining_incarnation(&self, address: &str) -> Result<Uuid, DataDirectoryError> {
        member::joining_incarnation(&self.root, address)
            .map_err(failed(&self.path, "write sluice.joining"))
    }

    /// Makes the next [`Self::joining_incarnation`] a new one.
    ///
    /// # Errors
    /// The old one cannot be removed.
    pub fn forget_joining(&self) -> Result<(), DataDirectoryError> {
        member::end_joining(&self.root).map_err(failed(&self.path, "remove sluice.joining"))
    }

    /// Opens the directory as `identity`, and writes the marker if it says something else.
    ///
    /// # Errors
    /// [`DataDirectoryError`]; the marker is then the old one or the new one.
    pub fn open(self, identity: Identity) -> Result<DataDirectory, DataDirectoryError> {
        let doubt = self.doubt();
        // Releases that store the incarnation also keep journal heads.
        let has_run = |one: Progress| one.incarnation.is_some() && one.controller_offset > 0;
        let had_heads = self.progress().is_some_and(has_run);
        let Self { path, root, .. } = self;
        let is_new = self.identity.is_none();
        if is_new {
            // Somebody may have put something there since the first look.
            refuse_foreign(&path)?;
        }
        let is_changed = self.identity.as_ref() != Some(&identity);
        let previous = self.identity.as_ref();
        let repaired_marker = previous.and_then(|one| marker_copy::synchronise(&root, one));
        if identity.founder.is_some() && is_changed && is_present(&root.join(MARKER_COPY)) {
            marker_copy::remove(&root).map_err(failed(&path, "remove sluice.identity"))?;
        }
        if is_changed {
            replace_file(&root, MARKER, identity.encode())
                .map_err(failed(&path, "write sluice.meta"))?;
            marker_copy::synchronise(&root, &identity);
        } else if let Err(error) = barrier::update_format(&root) {
            warn!(%error, "failed to update the format in sluice.meta");
        }
        member::remove_old_refusal(&root).map_err(failed(&path, "remove sluice.refused"))?;
        if identity.founder.is_some() && (is_changed || member::is_first_start(&root)) {
            let progress = Progress {
                incarnation: Some(identity.incarnation),
                ..Progress::default()
            };
            let stored = progress.store(&root);
            stored.map_err(failed(&path, "write sluice.progress"))?;
        } else if identity.founder.is_some() {
            Progress::synchronise(&root);
        }
        member::end_joining(&root).map_err(failed(&path, "remove sluice.joining"))?;
        Ok(DataDirectory {
            was_clean: root.join(CLEAN).exists(),
            path,
            root,
            identity,
            is_new,
            doubt,
            had_heads,
            repaired_marker,
            _lock: self.lock,
        })
    }
}

fn failed(path: &Path, operation: &'static str) -> impl FnOnce(io::Error) -> DataDirectoryError {
    move |source| DataDirectoryError::Io {
        path: path.to_owned(),
        operation,
        source,
    }
}

impl DataDirectory {
    /// Opens a single node's directory, or makes it when it is missing or empty.
    ///
    /// # Errors
    /// [`DataDirectoryError`]; then nothing was changed but a lock file of ours.
    pub fn open(path: &Path, node_id: u32) -> Result<Self, DataDirectoryError> {
        let locked = LockedDirectory::take(path, Owner::Single(node_id))?;
        let identity = locked.identity().cloned();
        locked.open(identity.unwrap_or_else(|| Identity::new(node_id)))
    }

    /// Where it is, for people.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The way to its files until the process ends, whatever is mounted over [`Self::path`].
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Who it belongs to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether a member's progress shows that its last run kept journal heads.
    pub fn had_heads(&self) -> bool {
        self.had_heads
    }

    /// The damage in the marker or its copy that this start has repaired.
    pub fn repaired_marker(&self) -> Option<&Corrupt> {
        self.repaired_marker.as_ref()
    }

    /// As [`LockedDirectory::doubt`].
    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }

    /// Whether the last process stopped cleanly, or there was none.
    pub fn was_clean(&self) -> bool {
        self.was_clean || self.is_new
    }

    /// Whether it holds no journals though it is not new: somebody removed them, or the first start
    /// was interrupted.
    pub fn lacks_journals(&self) -> bool {
        !self.is_new && !self.root.join(JOURNALS).exists()
    }

    /// Something of the log engine that this process may not read or write, if there is anything: a
    /// start as another user leaves such files.
    pub fn find_denied(&self) -> Option<PathBuf> {
        let mut waiting = vec![self.root.join(JOURNALS), self.root.join(LOGS)];
        while let Some(path) = waiting.pop() {
            let wanted = Access::READ_OK | Access::WRITE_OK;
            if accessat(CWD, &path, wanted, AtFlags::EACCESS) == Err(Errno::ACCESS) {
                return Some(path);
            }
            if path.is_dir() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                waiting.extend(entries.map(|entry| entry.path()));
            }
        }
        None
    }

    /// Moves each file that has a second copy into flash pages of its own, unless it has them. No
    /// shard runs yet.
    pub fn separate_copies(&self) {
        own_pages::separate_copies(&self.root);
    }

    /// Stores [`Identity::keeps_local_ports`] in the marker. Blocks.
    ///
    /// # Errors
    /// The file system's; the marker is then the old one or the new one.
    pub fn record_local_ports(&self, are_kept: bool) -> io::Result<()> {
        barrier::change_marker(&self.root, &|identity| {
            identity.keeps_local_ports = Some(are_kept);
        })
    }

    /// Takes the mark of a clean stop away, before the first change.
    ///
    /// # Errors
    /// What the system says.
    pub fn begin_use(&self) -> io::Result<()> {
        match fs::remove_file(self.root.join(CLEAN)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Err(_missing) => Ok(()),
            Ok(()) => sync_directory(&self.root),
        }
    }

    /// Leaves the mark of a clean stop, after the last change. A disk without a free inode gets
    /// none, which costs the next start only a line in its log.
    ///
    /// # Errors
    /// What the system says; then the next start recovers as after a crash.
    pub fn mark_clean(&self) -> io::Result<()> {
        match new_file(&self.root.join(CLEAN)) {
            Err(error) if is_full(&error) => return Ok(()),
            file => file?.sync_all()?,
        }
        sync_directory(&self.root)
    }
}

/// Refuses a directory that holds something and has no marker; a missing one is fine.
fn refuse_foreign(path: &Path) -> Result<(), DataDirectoryError> {
    let failed = |source| DataDirectoryError::Io {
        path: path.to_owned(),
        operation: "list",
        source,
    };
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        other => other.map_err(failed)?,
    };
    let mut foreign = None;
    for entry in entries {
        let name = entry
            .map_err(failed)?
            .file_name()
            .to_string_lossy()
            .into_owned();
        if name == MARKER || name == MARKER_COPY && marker_copy::usable_copy(path).is_some() {
            return Ok(());
        }
        if !files::may_precede_marker(&name) {
            foreign = Some(name);
        }
    }
    match foreign {
        Some(found) => Err(DataDirectoryError::Foreign {
            path: path.to_owned(),
            found,
        }),
        None => Ok(()),
    }
}

/// Refuses what has the name of one of our files and is none.
fn refuse_other_kinds(path: &Path) -> Result<(), DataDirectoryError> {
    for name in files::regular_names() {
        let Ok(metadata) = fs::metadata(path.join(name)) else {
            // It is not there, or whoever opens it says why that fails.
            continue;
        };
        if !metadata.is_file() {
            return Err(DataDirectoryError::NoFile {
                path: path.to_owned(),
                name,
                kind: kind_of(metadata.file_type()),
            });
        }
    }
    Ok(())
}

fn kind_of(file_type: FileType) -> &'static str {
    if file_type.is_dir() {
        "a directory"
    } else if file_type.is_fifo() {
        "a FIFO"
    } else if file_type.is_socket() {
        "a socket"
    } else {
        "a device"
    }
}

fn create(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    DirBuilder::new().mode(0o700).recursive(true).create(path)?;
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_directory(parent),
        _ => sync_directory(Path::new(".")),
    }
}

/// A path to the directory that no later mount leads elsewhere. Its descriptor is never closed: a
/// shard may still work there when a start has failed.
fn lasting_path(path: &Path) -> io::Result<PathBuf> {
    let descriptor = File::open(path)?.into_raw_fd();
    let lasting = PathBuf::from(format!("/proc/self/fd/{descriptor}"));
    if lasting.is_dir() {
        return Ok(lasting);
    }
    warn!(
        "/proc is not available: a disk mounted over the data directory while the broker runs \
         could be corrupted"
    );
    Ok(path.to_owned())
}

fn take_lock(path: &Path, root: &Path) -> Result<File, DataDirectoryError> {
    let failed = |source| DataDirectoryError::Io {
        path: path.to_owned(),
        operation: "lock",
        source,
    };
    let lock = new_file(&root.join(LOCK)).map_err(failed)?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(lock),
        Err(Errno::WOULDBLOCK) => Err(DataDirectoryError::Locked {
            path: path.to_owned(),
        }),
        Err(error) => Err(failed(error.into())),
    }
}

/// `None` if the file is missing. One that is too long to be ours is cut.
fn read_small_file(path: &Path) -> io::Result<Option<String>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut bytes = Vec::new();
    file.take(MARKER_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Whether the name exists, also if the disk cannot read what it names.
fn is_present(path: &Path) -> bool {
    fs::symlink_metadata(path).map_or_else(|error| is_unreadable(&error), |_| true)
}

/// Whether the device or the file system has lost the file. A lack of permission is no loss.
pub fn is_unreadable(error: &io::Error) -> bool {
    let lost = [Errno::IO, Errno::BADMSG, Errno::UCLEAN];
    Errno::from_io_error(error).is_some_and(|errno| lost.contains(&errno))
}

fn accept_marker(path: &Path, text: &str, owner: Owner) -> Result<Identity, DataDirectoryError> {
    let identity = Identity::decode(text).map_err(|reason| DataDirectoryError::Marker {
        path: path.to_owned(),
        reason,
    })?;
    match owner {
        Owner::Single(_) if identity.founder.is_some() => Err(DataDirectoryError::Clustered {
            path: path.to_owned(),
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
        }),
        Owner::Member(wanted) if wanted == identity.configured_id => Ok(identity),
        Owner::Single(wanted) | Owner::Member(Some(wanted)) if wanted != identity.node_id => {
            Err(DataDirectoryError::OtherNode {
                path: path.to_owned(),
                found: identity.node_id,
                wanted,
            })
        }
        Owner::Single(_) | Owner::Member(_) => Ok(identity),
    }
}

/// Opens or makes a file for the owner only.
fn new_file(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
}

#[cfg(test)]
mod tests {
    use super::{DataDirectory, DataDirectoryError};
    use crate::io::blocking::leads_to;
    use crate::test_directory::TestDirectory;
    use rustix::fs::{CWD, Mode, mkfifoat};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_new_directory_is_private_and_keeps_its_identity() {
        let parent = TestDirectory::new("data");
        let path = parent.path().join("a/b");
        let first = DataDirectory::open(&path, 7).unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        assert!(first.was_clean());
        first.begin_use().unwrap();
        let identity = first.identity().clone();
        assert_eq!(identity.cluster_id.len(), 22);
        drop(first);
        let second = DataDirectory::open(&path, 7).unwrap();
        assert_eq!(second.identity(), &identity);
        assert!(!second.was_clean());
        second.mark_clean().unwrap();
        drop(second);
        assert!(DataDirectory::open(&path, 7).unwrap().was_clean());
    }

    #[test]
    fn another_directory_at_the_same_path_is_not_touched() {
        let parent = TestDirectory::new("data");
        let (path, moved) = (parent.path().join("data"), parent.path().join("moved"));
        let data = DataDirectory::open(&path, 1).unwrap();
        assert!(leads_to(&path, data.root()).unwrap());
        std::fs::rename(&path, &moved).unwrap();
        assert!(!leads_to(&path, data.root()).unwrap());
        std::fs::create_dir(&path).unwrap();
        assert!(!leads_to(&path, data.root()).unwrap());
        data.mark_clean().unwrap();
        let root = data.root().to_owned();
        drop(data);
        assert!(root.join("sluice.clean").exists(), "shards may still run");
        assert!(moved.join("sluice.clean").exists());
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
    }

    #[test]
    fn a_second_owner_is_refused() {
        let parent = TestDirectory::new("data");
        let _first = DataDirectory::open(parent.path(), 1).unwrap();
        let error = DataDirectory::open(parent.path(), 1).unwrap_err();
        assert!(
            matches!(error, DataDirectoryError::Locked { .. }),
            "{error}"
        );
    }

    #[test]
    fn a_name_of_ours_that_is_no_file_is_refused_at_once() {
        for name in ["sluice.lock", "sluice.meta", "sluice.probe"] {
            let parent = TestDirectory::new("data");
            mkfifoat(CWD, parent.path().join(name), Mode::RUSR | Mode::WUSR).unwrap();
            let error = DataDirectory::open(parent.path(), 1).unwrap_err();
            let line = error.to_string();
            assert!(line.contains(name) && line.contains("a FIFO"), "{line}");
            assert!(!error.is_of_the_disk());
        }
    }

    #[test]
    fn a_directory_whose_journals_are_gone_says_so() {
        let parent = TestDirectory::new("data");
        assert!(
            !DataDirectory::open(parent.path(), 1)
                .unwrap()
                .lacks_journals()
        );
        assert!(
            DataDirectory::open(parent.path(), 1)
                .unwrap()
                .lacks_journals()
        );
        std::fs::create_dir(parent.path().join("journal")).unwrap();
        assert!(
            !DataDirectory::open(parent.path(), 1)
                .unwrap()
                .lacks_journals()
        );
    }

    #[test]
    fn a_foreign_directory_is_refused_and_not_touched() {
        let parent = TestDirectory::new("data");
        std::fs::write(parent.path().join("photo.jpg"), "x").unwrap();
        let error = DataDirectory::open(parent.path(), 1).unwrap_err();
        assert!(
            matches!(error, DataDirectoryError::Foreign { .. }),
            "{error}"
        );
        assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 1);
    }

    #[test]
    fn another_node_and_a_damaged_marker_are_refused() {
        let parent = TestDirectory::new("data");
        drop(DataDirectory::open(parent.path(), 1).unwrap());
        let error = DataDirectory::open(parent.path(), 2).unwrap_err();
        assert!(
            matches!(error, DataDirectoryError::OtherNode { .. }),
            "{error}"
        );
        std::fs::remove_file(parent.path().join("sluice.identity")).unwrap();
        let marker = parent.path().join("sluice.meta");
        let text = std::fs::read_to_string(&marker).unwrap();
        std::fs::write(&marker, text.replace("node.id=1", "node.id=2")).unwrap();
        let error = DataDirectory::open(parent.path(), 2).unwrap_err();
        assert!(error.to_string().contains("checksum mismatch"), "{error}");
        std::fs::write(&marker, "").unwrap();
        let error = DataDirectory::open(parent.path(), 1).unwrap_err();
        assert!(
            matches!(error, DataDirectoryError::Marker { .. }),
            "{error}"
        );
    }
}
