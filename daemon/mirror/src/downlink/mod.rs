//! The downlink: runs a `mirror_downlink::Downlink` for each mirror that has one, and appends its
//! records.

mod append;
pub mod commands;
pub(crate) mod replies;
pub(crate) mod runner;
mod schemas;
pub(crate) mod tables;
mod target;

use std::cell::RefCell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use mirror_downlink::DownlinkStatus;

use self::commands::held::Deciding;
use self::runner::DownlinkRunner;
use crate::forward::runner::Runner;
use crate::link::connection::Host;

/// The downlinks of a shard.
#[derive(Default)]
pub(crate) struct Downlinks {
    pub(crate) runners: RefCell<Vec<Rc<DownlinkRunner>>>,
    deciding: Deciding,
}

impl Downlinks {
    pub(crate) fn of(shard: &Shard) -> &Rc<Self> {
        shard.service_state()
    }

    pub(crate) fn of_mirror(&self, runner: &Runner) -> Option<Rc<DownlinkRunner>> {
        let (downlinks, name) = (self.runners.borrow(), &runner.config().name);
        let found = downlinks.iter().find(|one| one.config().name == *name);
        found.cloned()
    }

    /// What every downlink of this shard says of itself.
    pub(crate) fn status(&self) -> Vec<DownlinkStatus> {
        let downlinks = self.runners.borrow();
        downlinks.iter().map(|one| one.status()).collect()
    }
}
