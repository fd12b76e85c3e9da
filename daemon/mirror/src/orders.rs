//! Lets the site's orders come before a mirror's records, after each new connection.

use std::rc::Rc;

use mirror::Mirror;
use node::site::order_gate::POLL_INTERVAL;
use node::site::routes::Destination;
use runtime::task;

use super::connection::Host;
use super::runner::Runner;

impl Runner {
    fn destination(&self) -> Destination {
        Destination::Mirror(self.config().name.clone())
    }

    /// Starts the wait. Batches that were built before the outage are read again, so they wait too.
    pub(super) fn expect_orders(self: &Rc<Self>) {
        let site = &self.shard().process().site;
        if site.handle_connected(self.destination()) {
            self.input(Mirror::discard_waiting_batches);
        }
    }

    /// Delays a read for a bounded time. Returns false if the link has failed meanwhile.
    pub(super) async fn wait_for_orders(&self) -> bool {
        let site = &self.shard().process().site;
        let destination = self.destination();
        // The read of a new node fails at once, with the reason.
        while !site.is_awaiting_orders() && site.must_wait_for_orders(&destination) {
            if self.is_stopped() || !self.inspect(|mirror, _| mirror.is_connected()) {
                return false;
            }
            task::sleep(POLL_INTERVAL).await;
        }
        true
    }
}
