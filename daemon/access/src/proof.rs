//! What the process knows for [`security::proof`]: whether it has logins, and its local socket.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use daemon_node::shard::Shard;
use daemon_node::shared_settings::has_member_with_login;
use daemon_runtime::lock::lock;
use tokio::sync::Notify;

static HAS_LOGINS: AtomicBool = AtomicBool::new(false);
static LOGINS_CHANGED: Notify = Notify::const_new();
static ANNOUNCEMENT: Mutex<Option<String>> = Mutex::new(None);

/// Whether any listener of this node or of its cluster authenticates. Users and settings belong to
/// the whole cluster, so a node without such a listener, like a witness, must guard them too.
pub fn has_logins() -> bool {
    HAS_LOGINS.load(Ordering::Relaxed)
}

/// Waits until [`has_logins`] may have changed. Only one task may wait.
pub async fn logins_changed() {
    LOGINS_CHANGED.notified().await;
}

/// Follows the catalog of shard 0.
pub(crate) fn update(shard: &Shard) {
    if shard.id() != 0 {
        return;
    }
    let has_logins = shard.config().has_logins() || has_member_with_login(shard);
    if HAS_LOGINS.swap(has_logins, Ordering::Relaxed) != has_logins {
        LOGINS_CHANGED.notify_one();
    }
}

/// The text of the [`daemon_config::local_socket::Announcement`]; `None` while there is no socket.
pub fn announcement() -> Option<String> {
    lock(&ANNOUNCEMENT).clone()
}

/// Sets what [`announcement`] returns.
pub fn announce(text: Option<String>) {
    *lock(&ANNOUNCEMENT) = text;
}
