//! Forwarding: runs a `mirror::Mirror` for each configured mirror, and reads the log for it.

pub(crate) mod centre_loss;
mod clock;
pub(crate) mod held_back;
pub(crate) mod letter_writers;
mod losses;
pub(crate) mod naming;
mod orders;
mod partition;
pub(crate) mod reads;
mod registration;
pub mod retry;
pub(crate) mod runner;
pub(crate) mod schemas;
pub mod selection;
pub(crate) mod undelivered;

use std::cell::RefCell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_runtime::io::helper_thread::Helper;
use mirror::MirrorStatus;
use storage_policy::readers::Lag;

use self::held_back::HeldBack;
use self::letter_writers::LetterWriters;
use self::runner::Runner;

/// The mirrors of a shard.
#[derive(Default)]
pub(crate) struct Forwarders {
    pub(crate) runners: RefCell<Vec<Rc<Runner>>>,
    pub(crate) letter_writers: LetterWriters,
    /// Threads of their own, because a slow schema registry must not hold up the lookup of names.
    registry_helper: RefCell<Option<Helper>>,
}

/// What there is to say of a mirror on one shard.
pub(crate) struct MirrorReport {
    /// What it says of itself.
    pub(crate) status: MirrorStatus,
    /// Bytes of batches that are kept until the centre acknowledges them.
    pub(crate) kept_bytes: u64,
    /// What the centre does not have.
    pub(crate) lag: Lag,
    /// Dead letters that were queued to be sent again since the start.
    pub(crate) retried_letters: u64,
    /// Leaderships that were handed to a node with an uplink since the start.
    pub(crate) handovers: u64,
    /// What waits for open transactions.
    pub(crate) held_back: HeldBack,
}

impl Forwarders {
    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }

    /// The mirrors that take sources.
    pub(crate) fn running(&self) -> Vec<Rc<Runner>> {
        let mut runners = self.runners.borrow().clone();
        runners.retain(|runner| !runner.is_stopped() && runner.takes_sources.get());
        runners
    }

    /// The mirror of this name, once it has started.
    pub(crate) fn runner(&self, name: &str) -> Option<Rc<Runner>> {
        let runners = self.runners.borrow();
        let found = runners.iter().find(|one| one.config().name == name);
        found.cloned()
    }

    /// What there is to say of every mirror of this shard.
    pub(crate) fn reports(&self, lags: &storage_policy::readers::Report) -> Vec<MirrorReport> {
        let runners = self.runners.borrow();
        runners.iter().map(|runner| runner.report(lags)).collect()
    }
}
