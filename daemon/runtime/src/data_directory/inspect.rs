//! Checks a data directory without writing to it or taking its lock.

use std::io;
use std::path::Path;

use super::{
    DataDirectoryError, Identity, LOGS, Owner, Progress, accept_marker, is_marked_ports_closed,
    member, read_marker, refuse_foreign, refuse_other_kinds, require_known_features,
};

/// Whether the directory already holds a broker's data. A missing or empty one does not.
///
/// # Errors
/// What a start would refuse: foreign files, a corrupt marker, or another node's data.
pub fn inspect(path: &Path, owner: Owner) -> Result<bool, DataDirectoryError> {
    require_known_features(path)?;
    refuse_foreign(path)?;
    refuse_other_kinds(path)?;
    let marker = read_marker(path).map_err(|source| DataDirectoryError::Io {
        path: path.to_owned(),
        operation: "read sluice.meta",
        source,
    })?;
    let identity = marker.map(|text| accept_marker(path, &text, owner));
    let identity = identity.transpose()?;
    member::check(path, path, identity.as_ref(), &Progress::read(path))?;
    Ok(identity.is_some())
}

/// The cluster that the directory belongs to, if its marker can be read.
pub fn stored_cluster_id(path: &Path) -> Option<String> {
    let marker = read_marker(path).ok()??;
    Some(Identity::decode(&marker).ok()?.cluster_id)
}

/// Whether a node with logins that starts on this directory keeps its ports without a login. An
/// empty directory does not, nor one whose marker is lost with its copy.
///
/// # Errors
/// The marker cannot be read, as by another user than the owner.
pub fn keeps_local_ports(path: &Path) -> io::Result<bool> {
    // Opening a FIFO would wait for ever.
    refuse_other_kinds(path).map_err(io::Error::other)?;
    let identity = read_marker(path)?.and_then(|marker| Identity::decode(&marker).ok());
    Ok(identity.is_some_and(|identity| {
        let recorded = identity.keeps_local_ports;
        recorded.unwrap_or_else(|| !is_marked_ports_closed(path))
    }))
}

/// The topics that have a log in the directory, once per partition.
pub fn stored_topics(path: &Path) -> impl Iterator<Item = String> + use<> {
    let logs = std::fs::read_dir(path.join(LOGS)).into_iter().flatten();
    logs.flatten().filter_map(|log| {
        // <topic>-<partition>~<topic id>
        let name = log.file_name().into_string().ok()?;
        Some(name.rsplit_once('-')?.0.to_owned())
    })
}
