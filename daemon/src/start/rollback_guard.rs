//! Keeps release 0.3.0 from starting on the data directory while it would expose or misplace
//! records. The owner can remove each cause, and none arises from the upgrade itself.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use admin::Admin;
use config::site::history::History;
use config::site::parse_stored;
use kafka_lite::catalog::CatalogSnapshot;
use node::shard::Shard;
use node::site::routes::{self, Routes};
use runtime::data_directory::{is_rollback_refused, refuse_rollback};
use runtime::lock::lock;
use tracing::{info, warn};

use super::site_checks::blocking;

pub(super) struct RollbackGuard {
    admin: Arc<Admin>,
    root: PathBuf,
    /// The reason in the directory. It is empty if that is not known.
    stored: std::sync::Mutex<Option<String>>,
}

impl RollbackGuard {
    pub(super) fn new(admin: Arc<Admin>, root: &Path) -> Arc<Self> {
        Arc::new(Self {
            admin,
            root: root.to_owned(),
            stored: is_rollback_refused(root).then(String::new).into(),
        })
    }

    /// Follows the catalog and the settings, until it is dropped.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.admin.process.site.routes_changed.notified().await;
            self.update().await;
        }
    }

    /// Stores the present reason. After a failure, the next call tries again.
    pub(super) async fn update(&self) {
        let current = |shard: &Rc<Shard>| routes::current(shard);
        let Ok(routes) = self.admin.control.execute(0, current).await else {
            return;
        };
        let reason = reason_to_refuse(&routes).filter(|_| !self.admin.process.config.is_witness);
        if *lock(&self.stored) == reason {
            return;
        }
        *lock(&self.stored) = Some(String::new());
        let (root, line) = (self.root.clone(), reason.clone());
        let store =
            move || refuse_rollback(&root, line.as_deref()).map_err(|error| error.to_string());
        if let Err(error) = blocking(store).await {
            warn!(error, "failed to store whether a rollback to 0.3.0 is safe");
            return;
        }
        match reason.as_deref() {
            Some(reason) => info!(reason, "0.3.0 now refuses this data directory"),
            None => info!("0.3.0 accepts this data directory again"),
        }
        *lock(&self.stored) = reason;
    }
}

/// The line that 0.3.0 prints. That release appends the advice to delete the file.
fn reason_to_refuse(routes: &Routes) -> Option<String> {
    let keys = unknown_keys(routes.catalog()).unwrap_or_default();
    let cause = if keys.is_empty() {
        format!(
            "would send what 0.4.0 holds back ({})",
            routes.first_held()?
        )
    } else {
        format!(
            "would run without mirrors, bridges and MQTT rules, because the applied site settings \
             have keys that it does not know ({})",
            keys.join(", ")
        )
    };
    Some(format!(
        "this release {cause}. Start 0.4.0 again, remove the cause, and then roll back. Do not \
         delete the file: only 0.4.0 can check this"
    ))
}

/// The keys of the stored text, which 0.3.0 would read without the later edits of the files.
fn unknown_keys(catalog: &CatalogSnapshot) -> Option<Vec<String>> {
    let (revision, text) = History::of(catalog).ok()?.text(catalog).ok()??;
    Some(
        parse_stored(text, revision)
            .ok()?
            .site_text
            .keys_since_0_4(),
    )
}
