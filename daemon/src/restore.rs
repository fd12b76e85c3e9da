//! Writes the data directory of a site that `sluice tier restore` has read from the bucket.
//!
//! Invariant         `sluice.refused` keeps a broker from starting until the directory is complete.

use daemon_config::Config;
use daemon_node::offline::write_logs;
use daemon_runtime::data_directory::{
    Identity, LockedDirectory, clear_refused, is_marked_read_only, mark_read_only, mark_refused,
};
use tier::restore::Restored;

use crate::offline_disk::{Failure, with_disk};

const INCOMPLETE: &str =
    "`sluice tier restore` did not complete it; empty the directory and run the command again";

/// Fills the empty directory. It belongs to a single node with a new cluster id.
///
/// # Errors
/// What failed, as one line.
pub fn write(config: &Config, empty: LockedDirectory, restored: &Restored) -> Result<(), String> {
    let write = || -> Result<(), Failure> {
        let data = empty.open(Identity::new(config.node_id))?;
        mark_refused(data.root(), INCOMPLETE)?;
        if config.tier.is_read_only {
            mark_read_only(data.root())?;
        }
        with_disk(data.root(), config.storage_direct_io, async |disk| {
            write_logs(disk, restored).await
        })?;
        data.mark_clean()?;
        Ok(clear_refused(data.root())?)
    };
    write().map_err(|error| format!("data directory {}: {error}", config.data_dir.display()))
}

/// A rehearsal runs with the site's configuration beside the site. Its mirrors would send records a
/// second time, and its bridges would take the sessions of the real ones.
pub(crate) fn apply_read_only(config: &mut Config) {
    if is_marked_read_only(&config.data_dir) {
        tracing::warn!("this is a read-only restore: no uploads, mirrors or bridges");
        (config.tier.is_read_only, config.tier.link) = (true, None);
        config.is_rehearsal = true;
        config.remove_uplinks();
    }
}
