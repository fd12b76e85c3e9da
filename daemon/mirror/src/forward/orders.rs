//! Lets the site's orders come before a mirror's records, after each new connection, and a new
//! redaction before the batches that wait.

use std::rc::Rc;

use daemon_node::site::exit::{self, Content, Hold, Permit};
use daemon_node::site::order_gate::POLL_INTERVAL;
use daemon_runtime::task;
use fleet::OrderHold;
use mirror::Mirror;
use routes::Destination;

use crate::forward::runner::Runner;
use crate::link::connection::Host;

impl Runner {
    pub(crate) fn destination(&self) -> Destination {
        Destination::Mirror(self.config().name.clone())
    }

    /// Starts the wait. Batches that were built before the outage are read again, so they wait too.
    pub(crate) fn expect_orders(self: &Rc<Self>) {
        let site = &self.shard().process().site;
        // A batch that was on the link when a redaction changed may be waiting again.
        if site.handle_connected(self.destination()) || self.have_redactions_changed.get() {
            self.input(Mirror::discard_waiting_batches);
        }
    }

    /// Has the waiting batches read again if the site's redactions have changed.
    pub(crate) fn follow_redactions(self: &Rc<Self>) {
        let id = exit::redactions_id(self.shard());
        if (self.redactions_id.replace(Some(id))).is_some_and(|earlier| earlier != id) {
            self.have_redactions_changed.set(true);
            self.input(Mirror::discard_waiting_batches);
        }
    }

    /// Waits for the orders for a bounded time. Any other hold fails at once, with its reason.
    pub(crate) async fn permit<'a>(
        &'a self,
        destination: &'a Destination,
        content: Content<'a>,
    ) -> Result<Permit<'a>, String> {
        loop {
            match exit::admit(self.shard(), destination, content) {
                Err(Hold::Orders(OrderHold::NewConnection)) => {}
                decided => return decided.map_err(|hold| hold.to_string()),
            }
            if self
                .shard()
                .process()
                .site
                .must_wait_for_orders(destination)
            {
                if self.is_stopped() || !self.inspect(|mirror, _| mirror.is_connected()) {
                    return Err("the link has failed before the orders were read".to_owned());
                }
                task::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
