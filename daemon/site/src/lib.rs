//! Changes of the site settings: `sluice site apply`, and the ledger of orders from the centre.
//!
//! This crate checks a change on all nodes and commits it. The settings in force, the routes and
//! the exit of records are in `daemon_node::site`, because partitions and uplinks need them.

pub mod apply;
pub mod base;
pub mod ledger;
pub mod order;
pub mod order_copy;
pub mod refusal;
pub mod requests;

use std::cell::Cell;
use std::rc::Rc;

use daemon_node::shard::Shard;
use daemon_node::shard::service::Service;

/// Responds to the other nodes' calls about settings.
#[derive(Default)]
pub struct SiteService {
    /// On shard 0: the catalog version of the settings for which all shards have prepared.
    prepared_version: Cell<u64>,
}

impl Service for SiteService {
    fn start(&self, shard: &Rc<Shard>) {
        order::serve(shard);
        requests::serve(shard);
    }
}
