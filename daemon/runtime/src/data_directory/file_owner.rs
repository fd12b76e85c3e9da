//! Lets root write in another user's data directory, and leave only files that this user can open.
//!
//! Each file has its owner from its creation, so a crash leaves none of root's. The process stays
//! root, because a site that always runs as root may need its keys and ports again at a reload.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::geteuid;
use tracing::info;

use super::{MARKER, MARKER_COPY};
use crate::io::mount::nearest_existing;
use crate::sys::credentials::set_file_system_ids;

/// If the process is root, the files that this thread and its later threads create will belong to
/// the owner of the marker, or else of the directory or its nearest ancestor.
///
/// # Errors
/// Root may not act for that user, as in a container without capabilities.
pub fn create_files_as_owner(directory: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let candidates = [
        directory.join(MARKER),
        directory.join(MARKER_COPY),
        nearest_existing(directory).to_owned(),
    ];
    let metadata = candidates.iter().find_map(|path| path.metadata().ok());
    let Some(metadata) = metadata.filter(|metadata| metadata.uid() != 0) else {
        return Ok(());
    };
    let user = metadata.uid();
    if let Err(error) = set_file_system_ids(user, metadata.gid()) {
        let line = format!(
            "data directory {}: cannot create files for its owner, user {user}: {error}; run the \
             command as that user",
            directory.display()
        );
        return Err(io::Error::new(error.kind(), line));
    }
    info!(
        user,
        "running as root; new files belong to the owner of the data directory"
    );
    Ok(())
}
