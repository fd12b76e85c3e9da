//! Stores the [`RecordedKeys`] of the mirrors, and gives them to the site settings.

use std::rc::Rc;
use std::time::Duration;

use daemon_config::Config;
use daemon_config::site::recorded_keys::{self, ENTRY, RecordedKeys, SPACE};
use daemon_runtime::task;
use kafka_lite::catalog::CatalogSnapshot;
use tracing::debug;

use super::routes::lacks_destinations;
use crate::controller::CONTROLLER_SHARD;
use crate::entries;
use crate::shard::{Process, Shard};

/// The pause while the record cannot be stored.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Process {
    /// These site settings with the keys that the tables of their mirrors leave out. `files` is
    /// the node's own configuration.
    pub fn with_mirror_keys(
        &self,
        mut settings: Config,
        catalog: &CatalogSnapshot,
        files: &Config,
    ) -> Config {
        let recorded = RecordedKeys::in_force(catalog, &settings, &self.older_default_site());
        settings.complete_mirrors(files.site_name.as_deref(), recorded);
        settings
    }

    /// The host name, or in a cluster that of its first node.
    fn older_default_site(&self) -> String {
        let of_cluster = self.identity.site.clone();
        of_cluster.unwrap_or_else(daemon_config::machine_name)
    }
}

/// Starts the task that stores the record, and keeps it up with renames and new addresses.
pub(super) fn start(shard: &Rc<Shard>) {
    if shard.id() != CONTROLLER_SHARD {
        return;
    }
    let shard = Rc::clone(shard);
    task::spawn(async move {
        let changed = &shard.site.changed;
        while !shard.is_stopping() {
            let seen = changed.seen();
            match store(&shard).await {
                Ok(()) => changed.after(seen).await,
                Err(reason) => {
                    debug!(reason, "the keys of the mirrors are not recorded yet");
                    task::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    });
}

/// In a cluster, the values of the first node to store them count.
async fn store(shard: &Rc<Shard>) -> Result<(), String> {
    let catalog = shard.catalog();
    if recorded_keys::version(&catalog) == 0 || lacks_destinations(shard) {
        return Ok(());
    }
    let controller = shard.controller();
    let has_caught_up = controller.is_some_and(|controller| controller.has_caught_up());
    if !has_caught_up || super::pending_version(shard).is_some() {
        return Err("this node does not have the latest settings yet".to_owned());
    }
    let (settings, host) = (shard.settings(), shard.process().older_default_site());
    let update = move |stored: Option<&[u8]>| match stored {
        None => Some(RecordedKeys::of_older_release(&settings, &host).encode()),
        Some(bytes) => Some(match RecordedKeys::decode(bytes) {
            Some(recorded) => recorded.following(&settings.mirrors).encode(),
            None => bytes.to_vec(),
        }),
    };
    let stored = catalog.entry(SPACE, ENTRY);
    if update(stored).as_deref() == stored {
        return Ok(());
    }
    entries::update(shard, SPACE, ENTRY.to_owned(), Box::new(update)).await
}
