//! A new node that takes orders sends no records until it has read its orders once. Its own files
//! may lack a redaction that the centre has ordered since they were written.

use std::sync::atomic::Ordering;

use kafka_lite::catalog::{CatalogSnapshot, MIRROR_TOPIC};
use runtime::data_directory::{is_marked_awaiting_orders, mark_awaiting_orders};
use tracing::{info, warn};

use super::SiteState;
use crate::shard::Process;

/// Why a node that waits does not send a record.
pub const REASON: &str =
    "records are held back until this new gateway has read and applied its orders";

/// Decides whether this run waits. `catalog` is the stored one, and no service has started, so the
/// mark is durable before this run's mirrors make the site look as if it had been forwarding.
pub(super) fn load(process: &Process, catalog: &CatalogSnapshot) {
    let site = &process.site;
    let has_had_destination =
        catalog.topic(MIRROR_TOPIC).is_some() || catalog.entries_changed_at(routes::SPACE) > 0;
    let is_marked = is_marked_awaiting_orders(&site.root);
    let is_awaiting = process.config.takes_orders() && (is_marked || !has_had_destination);
    site.is_awaiting_orders
        .store(is_awaiting, Ordering::Release);
    if process.config.takes_orders() {
        site.order_gate.enable();
    }
    if is_awaiting {
        info!("{REASON}");
    }
    if is_awaiting != is_marked {
        site.store_wait(is_awaiting);
    }
}

impl SiteState {
    /// Whether the node still waits for its first orders.
    pub fn is_awaiting_orders(&self) -> bool {
        self.is_awaiting_orders.load(Ordering::Acquire)
    }

    /// The gate for everything that sends records, whatever their topic.
    ///
    /// # Errors
    /// The node still waits for its first orders.
    pub fn admit_sending(&self) -> Result<(), String> {
        match self.is_awaiting_orders() {
            true => Err(REASON.to_owned()),
            false => Ok(()),
        }
    }

    /// Makes the node wait like a new one, also after later starts. Blocks.
    pub fn begin_wait_for_orders(&self) {
        self.is_awaiting_orders.store(true, Ordering::Release);
        self.store_wait(true);
    }

    /// Ends the wait, also for later starts. Blocks.
    pub fn end_wait_for_orders(&self) {
        self.is_awaiting_orders.store(false, Ordering::Release);
        self.store_wait(false);
        info!("the wait for the first orders has ended; records are sent from now on");
    }

    fn store_wait(&self, is_awaiting: bool) {
        if let Err(error) = mark_awaiting_orders(&self.root, is_awaiting) {
            warn!(%error, is_awaiting, "failed to store whether the node waits for its orders");
        }
    }
}
