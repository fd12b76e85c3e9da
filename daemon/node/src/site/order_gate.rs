//! The node's [`Gate`], at which records wait for the task that takes orders. A file marks the wait
//! for the first orders, so that it outlasts a restart. A new gateway waits in the same way for the
//! copy of its settings.

use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use daemon_runtime::data_directory::{is_marked_awaiting_orders, mark_awaiting_orders};
use daemon_runtime::lock::lock;
use fleet::{Gate, OrderHold};
use kafka_lite::catalog::{CatalogSnapshot, MIRROR_TOPIC};
use routes::Destination;
use tracing::{info, warn};

use super::SiteState;
use crate::shard::Process;

/// How often a destination that waits asks again.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct OrderGate {
    /// The origin of the gate's time. Only a node that takes orders or keeps a copy has one.
    started: OnceLock<Instant>,
    /// What a new node says while it waits.
    first_hold: OnceLock<OrderHold>,
    gate: Mutex<Gate<Destination>>,
    polled: tokio::sync::Notify,
}

/// Decides whether this run waits. `catalog` is the stored one, and no service has started, so the
/// mark is durable before this run's mirrors make the site look as if it had been forwarding.
pub(super) fn load(process: &Process, catalog: &CatalogSnapshot) {
    let site = &process.site;
    let has_had_destination =
        catalog.topic(MIRROR_TOPIC).is_some() || catalog.entries_changed_at(routes::SPACE) > 0;
    let is_marked = is_marked_awaiting_orders(&site.root);
    let config = &process.config;
    let asks_centre = config.takes_orders() || config.keeps_copy();
    let is_awaiting = asks_centre && (is_marked || !has_had_destination);
    lock(&site.order_gate.gate).is_awaiting_first_orders = is_awaiting;
    if asks_centre {
        site.order_gate.started.get_or_init(Instant::now);
    }
    let first_hold = (site.order_gate.first_hold).get_or_init(|| match config.takes_orders() {
        true => OrderHold::FirstOrders,
        false => OrderHold::Copy,
    });
    if is_awaiting {
        info!("{first_hold}");
    }
    if is_awaiting != is_marked {
        site.set_awaiting_orders(is_awaiting);
    }
}

impl OrderGate {
    pub(super) fn hold(&self, destination: &Destination) -> Option<OrderHold> {
        self.started.get()?;
        let hold = lock(&self.gate).hold(destination)?;
        match hold == OrderHold::FirstOrders {
            true => self.first_hold.get().copied(),
            false => Some(hold),
        }
    }

    fn now(&self) -> Option<Duration> {
        self.started.get().map(Instant::elapsed)
    }
}

impl SiteState {
    /// Whether the node waits for its first orders.
    pub fn is_awaiting_orders(&self) -> bool {
        let orders = &self.order_gate;
        orders.started.get().is_some() && lock(&orders.gate).is_awaiting_first_orders
    }

    /// Begins or ends that wait, also for later starts. Blocks.
    pub fn set_awaiting_orders(&self, is_awaiting: bool) {
        lock(&self.order_gate.gate).is_awaiting_first_orders = is_awaiting;
        if let Err(error) = mark_awaiting_orders(&self.root, is_awaiting) {
            warn!(%error, is_awaiting, "failed to store whether the node waits for its orders");
        }
    }

    /// A destination has a new connection. Returns whether the orders must be read first.
    pub fn handle_connected(&self, destination: Destination) -> bool {
        self.connected.notify_one();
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

    /// See [`Gate::extend_wait`].
    pub fn extend_wait_for_orders(&self, destination: &Destination) {
        lock(&self.order_gate.gate).extend_wait(destination);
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

    /// Ends the waits of all destinations that have connected, and lets no later one wait.
    pub fn end_connection_waits(&self) {
        lock(&self.order_gate.gate).ignores_connections = true;
        self.handle_orders_read(Instant::now());
    }

    /// The same for all destinations but this mirror.
    pub fn limit_connection_waits_to(&self, mirror: &str) {
        lock(&self.order_gate.gate).limit_waits_to(Destination::Mirror(mirror.to_owned()));
    }

    /// Ends the wait of the destinations that had connected when the read of the orders `began`.
    pub fn handle_orders_read(&self, began: Instant) {
        let orders = &self.order_gate;
        if let Some(started) = orders.started.get() {
            lock(&orders.gate).handle_orders_read(began.saturating_duration_since(*started));
        }
    }
}
