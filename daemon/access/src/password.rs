//! Verifies plain passwords off the shards.
//!
//! Invariants        1. the process computes one expensive hash at a time, on a thread of its own:
//!                      that bounds the memory, and other logins do not wait for it.
//!                   2. nothing expensive is computed for a login that has been given up.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::{Arc, LazyLock, Mutex};

use daemon_config::security::random_bytes;
use daemon_node::shard::Shard;
use daemon_runtime::io::helper_thread::Helper;
use security::remembered::{Fingerprint, RememberedPasswords};
use security::user::PasswordCheck;
use tracing::error;

use super::{AccessService, lock};

static REMEMBERED: Mutex<RememberedPasswords> = Mutex::new(RememberedPasswords::new());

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

/// A password, and what it is compared with.
pub(super) struct Attempt {
    check: PasswordCheck,
    password: Vec<u8>,
    fingerprint: Option<Fingerprint>,
}

impl Attempt {
    pub(super) fn new(check: PasswordCheck, password: Vec<u8>) -> Self {
        let key = KEY.as_ref();
        Self {
            fingerprint: key.and_then(|key| check.fingerprint(key, &password)),
            check,
            password,
        }
    }

    pub(super) fn is_expensive(&self) -> bool {
        self.check.is_expensive()
    }

    /// Whether the password has passed the same check before.
    pub(super) fn is_remembered(&self) -> bool {
        (self.fingerprint).is_some_and(|fingerprint| lock(&REMEMBERED).contains(&fingerprint))
    }

    /// Whether the password passes the check.
    pub(super) async fn verify(self, shard: &Rc<Shard>) -> bool {
        if self.is_expensive() {
            return Box::pin(self.verify_expensive(shard)).await;
        }
        match shard.service::<AccessService>().hashers.ordinary.get() {
            Some(hasher) => hasher.run(move || self.hash(true)).await,
            None => false,
        }
    }

    async fn verify_expensive(self, shard: &Rc<Shard>) -> bool {
        let waiting = Arc::new(());
        let requester = Arc::downgrade(&waiting);
        let job = move || self.hash(requester.strong_count() > 0);
        let verified = shard.call_async(0, move |zero| async move {
            match zero.service::<AccessService>().hashers.expensive.get() {
                Some(hasher) => hasher.run(job).await,
                None => false,
            }
        });
        verified.await
    }

    /// It must not run on a shard.
    fn hash(&self, is_awaited: bool) -> bool {
        // Another client of the same user may have been ahead in the queue.
        if self.is_remembered() {
            return true;
        }
        let is_right = is_awaited && self.check.verify(&self.password);
        if is_right && let Some(fingerprint) = self.fingerprint {
            lock(&REMEMBERED).insert(fingerprint);
        }
        is_right
    }
}
