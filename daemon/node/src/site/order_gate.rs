//! The node's [`Gate`], at which mirrors and bridges wait for the task that takes orders.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use fleet::Gate;
use runtime::lock::lock;

use super::SiteState;
use super::routes::Destination;

/// How often a destination that waits asks again.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct OrderGate {
    /// The origin of the gate's time. Only a node that takes orders has one.
    started: OnceLock<Instant>,
    gate: Mutex<Gate<Destination>>,
    polled: tokio::sync::Notify,
}

impl OrderGate {
    pub(super) fn enable(&self) {
        self.started.get_or_init(Instant::now);
    }

    fn now(&self) -> Option<Duration> {
        self.started.get().map(Instant::elapsed)
    }
}

impl SiteState {
    /// A destination has a new connection. Returns whether the orders must be read first.
    pub fn handle_connected(&self, destination: Destination) -> bool {
        let orders = &self.order_gate;
        let now = orders.now();
        now.is_some_and(|now| lock(&orders.gate).handle_connected(now, destination))
    }

    /// Whether a connected destination must wait for [`POLL_INTERVAL`] before it asks again.
    pub fn must_wait_for_orders(&self, destination: &Destination) -> bool {
        let orders = &self.order_gate;
        let Some(now) = orders.now() else {
            return false;
        };
        if lock(&orders.gate).poll(now, destination) {
            return false;
        }
        orders.polled.notify_one();
        true
    }

    /// Whether a destination waits for the orders to be read.
    pub fn are_orders_wanted(&self) -> bool {
        let orders = &self.order_gate;
        (orders.now()).is_some_and(|now| lock(&orders.gate).is_read_wanted(now))
    }

    /// Notified when [`Self::are_orders_wanted`] may have become true.
    pub const fn orders_wanted(&self) -> &tokio::sync::Notify {
        &self.order_gate.polled
    }

    /// Ends the wait of the destinations that had connected when the read of the orders `began`.
    pub fn handle_orders_read(&self, began: Instant) {
        let orders = &self.order_gate;
        if let Some(started) = orders.started.get() {
            lock(&orders.gate).handle_orders_read(began.saturating_duration_since(*started));
        }
    }
}
