//! Imports the users and ACLs of this node's bundle, at a start and after a renewal.
//!
//! The rules are in [`security::kafka::management::bundle`].

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use daemon_config::bundle;
use daemon_config::security::random_bytes;
use daemon_node::controller;
use daemon_node::shard::Shard;
use daemon_runtime::lock::lock;
use daemon_runtime::task;
use fleet::bundle::{ACLS, USERS};
use health::bundle::{Problems, Renewal};
use kafka_lite::backoff::Backoff;
use kafka_lite::error_code::ErrorCode;
use security::kafka::management::Node;
use security::kafka::management::bundle::{Import, imported_serial};
use tracing::{info, warn};

use crate::Admin;

/// The time for the controller to commit an import.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The first and the longest pause after a failure, such as while a cluster forms.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// What is wrong with the node's bundle, for the verdict.
#[derive(Default)]
pub struct BundleProblems {
    pub(crate) renewal: Mutex<Renewal>,
    pub(crate) cluster_secret: Mutex<Option<String>>,
    pub(crate) copy: Mutex<Option<health::copy::CopyState>>,
    pub(crate) missing_ports: Mutex<Vec<&'static str>>,
    import: Mutex<Option<String>>,
}

impl BundleProblems {
    pub(crate) fn facts(&self) -> Problems {
        Problems {
            renewal: lock(&self.renewal).clone(),
            secret_obstacle: lock(&self.cluster_secret).clone(),
            import_error: lock(&self.import).clone(),
        }
    }
}

/// Returns once the catalog has the users of the bundle, or those of a newer one.
pub async fn import_bundle_users(admin: Arc<Admin>) {
    if admin.process.config.is_witness || !bundle::is_installed(&admin.process.config) {
        return;
    }
    let mut backoff = Backoff::default();
    while import(&admin).await.is_err() {
        tokio::time::sleep(backoff.fail_without_jitter(RETRY_PAUSE.0, RETRY_PAUSE.1)).await;
    }
}

/// One attempt. It writes nothing unless the bundle is newer than the last that was imported.
pub(crate) async fn import(admin: &Admin) -> Result<(), String> {
    let result = (try_import(admin).await)
        .map_err(|reason| format!("the users and ACLs of the bundle are not imported: {reason}"));
    let previous = std::mem::replace(
        &mut *lock(&admin.bundle_problems.import),
        result.clone().err(),
    );
    if let Err(line) = &result
        && previous.as_ref() != Some(line)
    {
        warn!("{line}");
    }
    result
}

async fn try_import(admin: &Admin) -> Result<(), String> {
    let imported = (admin.control).ask(0, |shard| imported_serial(&shard.catalog()));
    let imported = imported.await.map_err(|error| error.to_string())?;
    // No renewal comes between these reads, because it runs on this thread.
    let serial = bundle::manifest().map_or(0, |manifest| manifest.serial);
    if imported >= Some(serial) {
        return Ok(());
    }
    let import = Import::parse(
        &bundle::text_in_force(USERS)?,
        &bundle::text_in_force(ACLS)?,
    )?;
    if import.is_empty() && imported.is_none() {
        return Ok(());
    }
    let random = random_bytes()?;
    let committed = (admin.control).run(0, move |shard| commit(shard, import, serial, random));
    committed.await.map_err(|error| error.to_string())??;
    info!(serial, "imported the users and ACLs of the bundle");
    Ok(())
}

async fn commit(
    shard: Rc<Shard>,
    import: Import,
    serial: u64,
    random: [u8; 32],
) -> Result<(), String> {
    let memory_bytes = shard.process().memory_bytes;
    let check_bytes_max = shard.pool().ledger().password_check_bytes_max();
    let changed = controller::change(&shard, move |catalog, context| {
        let node = Node {
            random: &random,
            memory_bytes,
            check_bytes_max,
            memory_advice: &context.memory_advice,
        };
        let view = catalog.view();
        let layers = view.layers(context.node_id, &context.static_configs);
        match import.plan(serial, view, &mut context.planner(catalog, layers), node) {
            Ok(commands) => (commands, Ok(())),
            Err(reason) => (Vec::new(), Err(reason)),
        }
    });
    let changed = task::timeout(COMMIT_TIMEOUT, changed).await;
    let changed = changed.unwrap_or(Err(ErrorCode::RequestTimedOut));
    changed.map_err(|code| format!("the controller did not confirm it ({})", code.name()))?
}
