//! Gives the replicas the logs that a rebuild has set aside, and deletes what no replica claims:
//! the journals, and the logs of partitions that have not returned to this node.

use std::rc::Rc;
use std::time::Duration;

use cluster::SpareLogs;
use daemon_runtime::task;
use storage_segments::disk::{Disk, DiskError};
use tracing::{info, warn};

use crate::controller::CONTROLLER_SHARD;
use crate::shard::Shard;

/// Time between checks whether the rebuild is complete.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn start(shard: &Rc<Shard>) {
    let found = &shard.process().repairs.spares;
    shard.state().groups().set_spare_logs(SpareLogs {
        temporary: found.temporary.clone(),
        kept: found.kept.clone(),
        is_space_short: found.is_space_short,
    });
    if shard.id() == CONTROLLER_SHARD && !found.directories.is_empty() {
        task::spawn(remove_when_rebuilt(Rc::clone(shard)));
    }
}

async fn remove_when_rebuilt(shard: Rc<Shard>) {
    while !is_rebuilt(&shard).await {
        if shard.is_stopping() {
            return;
        }
        task::sleep(INTERVAL).await;
    }
    for directory in &shard.process().repairs.spares.directories {
        match remove_tree(shard.disk(), directory).await {
            Ok(()) => info!(directory, "the rebuild is verified; deleted the old logs"),
            Err(error) => warn!(directory, %error, "failed to delete the old logs"),
        }
    }
}

async fn is_rebuilt(shard: &Rc<Shard>) -> bool {
    let mut is_rebuilt = shard.state().try_catalog().is_some_and(|catalog| {
        catalog.nodes().contains_key(&shard.node_id())
            && catalog.staying_nodes().count() == catalog.nodes().len()
            && catalog.moves_count() == 0
    });
    for target in 0..shard.shard_count() {
        let is_done =
            |there: &Rc<Shard>| there.state().is_open() && !there.state().groups().has_spares();
        is_rebuilt = is_rebuilt && shard.call(target, is_done).await;
    }
    is_rebuilt
}

async fn remove_tree(disk: &impl Disk, directory: &str) -> Result<(), DiskError> {
    for entry in disk.list(directory).await? {
        let path = format!("{directory}/{}", entry.name);
        match entry.is_directory {
            true => Box::pin(remove_tree(disk, &path)).await?,
            false => disk.remove(&path).await?,
        }
    }
    disk.remove(directory).await
}
