//! Verifies plain passwords off the shards.
//!
//! Invariants        1. the process computes one expensive hash at a time, on a thread of its own:
//!                      that bounds the memory, and other logins do not wait for it.
//!                   2. nothing expensive is computed for a login that has been given up.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{Arc, LazyLock, Mutex};

use daemon_config::security::random_bytes;
use daemon_node::shard::Shard;
use daemon_runtime::io::helper_thread::Helper;
use security::user::PasswordCheck;
use tracing::error;

use super::limits::REMEMBERED_PASSWORDS_MAX;
use super::{AccessService, lock};

/// Fingerprints of passwords that matched an expensive hash, so that a reconnect is cheap.
static REMEMBERED: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());

/// The key of the fingerprints. Without one nothing is remembered.
static KEY: LazyLock<Option<Vec<u8>>> = LazyLock::new(|| random_bytes().ok().map(Vec::from));

/// The threads of one shard. None runs before it has a job.
#[derive(Default)]
pub(super) struct Hashers {
    ordinary: OnceCell<Helper>,
    /// Only shard 0 has it.
    expensive: OnceCell<Helper>,
}

impl Hashers {
    pub(super) fn start(&self, shard: &Shard) {
        let start = |purpose, cell: &OnceCell<Helper>| match shard.new_helper(purpose, 1) {
            Ok(helper) => drop(cell.set(helper)),
            Err(error) => error!(%error, "failed to start the password thread; logins will fail"),
        };
        start("password", &self.ordinary);
        if shard.id() == 0 {
            start("argon2", &self.expensive);
        }
    }
}

/// Whether the password passes the check.
pub(super) async fn verify(shard: &Rc<Shard>, check: PasswordCheck, password: Vec<u8>) -> bool {
    if check.is_expensive() {
        return Box::pin(verify_expensive(shard, check, password)).await;
    }
    match shard.service::<AccessService>().hashers.ordinary.get() {
        Some(hasher) => hasher.run(move || check.verify(&password)).await,
        None => false,
    }
}

async fn verify_expensive(shard: &Rc<Shard>, check: PasswordCheck, password: Vec<u8>) -> bool {
    let fingerprint = KEY
        .as_ref()
        .and_then(|key| check.fingerprint(key, &password));
    if is_remembered(fingerprint.as_deref()) {
        return true;
    }
    let waiting = Arc::new(());
    let requester = Arc::downgrade(&waiting);
    let job = move || {
        // Another client of the same user may have been ahead in the queue.
        if is_remembered(fingerprint.as_deref()) {
            return true;
        }
        let is_right = requester.strong_count() > 0 && check.verify(&password);
        if is_right {
            let mut remembered = lock(&REMEMBERED);
            if remembered.len() >= REMEMBERED_PASSWORDS_MAX {
                remembered.pop_first();
            }
            remembered.extend(fingerprint);
        }
        is_right
    };
    let verified = shard.call_async(0, move |zero| async move {
        match zero.service::<AccessService>().hashers.expensive.get() {
            Some(hasher) => hasher.run(job).await,
            None => false,
        }
    });
    verified.await
}

fn is_remembered(fingerprint: Option<&[u8]>) -> bool {
    fingerprint.is_some_and(|one| lock(&REMEMBERED).contains(one))
}
