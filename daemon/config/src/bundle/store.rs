//! Writes `sluice.renewal`, which the task of orders and that of the cluster secret share.

use std::io;
use std::path::Path;
use std::sync::Mutex;

use daemon_runtime::data_directory::write_renewal;
use daemon_runtime::lock::lock;
use fleet::renewal::Renewals;
use fleet::renewal::cluster_secret::Rotation;

use super::{installation, overlay, stored_renewals};
use crate::cluster::ClusterConfig;

static WRITER: Mutex<()> = Mutex::new(());

fn write(root: &Path, renewals: &Renewals) -> io::Result<()> {
    match renewals.encode() {
        Some(entries) => write_renewal(root, &entries),
        None => Ok(()),
    }
}

/// Stores these renewals with the cluster secrets in force. It writes only a copy that differs, so
/// it also repairs a damaged one. Blocks.
///
/// # Errors
/// The file system's.
pub fn save(root: &Path, mut renewals: Renewals) -> io::Result<()> {
    let _writer = lock(&WRITER);
    renewals.rotation = overlay::rotation();
    write(root, &renewals)
}

/// Changes the cluster's secrets, stores them, and returns them. Blocks.
///
/// # Errors
/// The secret cannot be read, or the change cannot be stored and has no effect.
pub fn change_rotation(
    root: &Path,
    cluster: &ClusterConfig,
    change: impl FnOnce(&mut Rotation),
) -> Result<Rotation, String> {
    let _writer = lock(&WRITER);
    let installed = Rotation::new(&cluster.read_secret()?.own);
    let unchanged = overlay::rotation().unwrap_or(installed);
    let mut rotation = unchanged.clone();
    change(&mut rotation);
    if rotation != unchanged {
        let empty = |_| Renewals::default().for_installation(installation().as_deref());
        let mut renewals = stored_renewals(root).unwrap_or_else(empty);
        renewals.rotation = Some(rotation.clone());
        let written = write(root, &renewals);
        written.map_err(|error| format!("failed to store the cluster secret: {error}"))?;
        overlay::set_rotation(rotation.clone());
    }
    Ok(rotation)
}
