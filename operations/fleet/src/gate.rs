//! Orders come before records: a destination that has connected waits until the orders were read.
//!
//! A start, a restore and an outage all end with a new connection, so that is the only trigger.
//! A node that lacks the settings of its site sends to no destination, however long that takes.
//!
//! Invariants        1. only a read that began after the connection ends the wait.
//!                   2. only the time in which the destination could send counts as waiting.
//!                   3. while no read succeeds, a destination waits for at most [`ORDER_WAIT_MAX`],
//!                      and then not at all for [`ORDER_WAIT_PAUSE`].

use std::collections::BTreeMap;
use std::time::Duration;

use thiserror::Error;

use crate::limits::{ORDER_WAIT_MAX, ORDER_WAIT_PAUSE};

/// A longer time between two polls means that the link was down in between.
const POLL_GAP_MAX: Duration = Duration::from_secs(1);

/// Why a destination gets no records now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OrderHold {
    /// The node is new or restored, and its files may lack a redaction that the centre has ordered.
    #[error("records are held back until this new gateway has read and applied its orders")]
    FirstOrders,
    /// The same on a gateway that takes no orders, and keeps a copy of its settings at the centre.
    #[error("records are held back until this new gateway has the settings of its site")]
    Copy,
    /// The orders have not been read since the destination connected.
    #[error("the orders have not been read on this connection yet")]
    NewConnection,
}

/// The waits of a node's destinations, which `D` names.
#[derive(Debug)]
pub struct Gate<D> {
    /// Whether [`OrderHold::FirstOrders`] applies.
    pub is_awaiting_first_orders: bool,
    /// Whether new connections no longer wait.
    pub ignores_connections: bool,
    /// If set, no other destination waits on a new connection.
    only_waiting: Option<D>,
    waits: BTreeMap<D, Wait>,
}

#[derive(Clone, Copy, Debug)]
enum Wait {
    Running {
        connected_at: Duration,
        waited: Duration,
        polled_at: Option<Duration>,
    },
    /// The wait was in vain, and connections before this time start no other.
    Expired { until: Duration },
}

impl<D> Default for Gate<D> {
    fn default() -> Self {
        Self {
            is_awaiting_first_orders: false,
            ignores_connections: false,
            only_waiting: None,
            waits: BTreeMap::new(),
        }
    }
}

impl<D: Ord> Gate<D> {
    /// Why a destination must not read records now. Unlike [`Self::poll`], it counts no waiting.
    pub fn hold(&self, destination: &D) -> Option<OrderHold> {
        if self.is_awaiting_first_orders {
            return Some(OrderHold::FirstOrders);
        }
        let is_waiting = matches!(self.waits.get(destination), Some(Wait::Running { .. }));
        is_waiting.then_some(OrderHold::NewConnection)
    }

    /// A destination has a new connection. Returns whether it must wait.
    pub fn handle_connected(&mut self, now: Duration, destination: D) -> bool {
        let is_exempt = (self.only_waiting.as_ref()).is_some_and(|only| *only != destination);
        let waited = match self.waits.get(&destination) {
            _ if self.ignores_connections || is_exempt => return false,
            Some(Wait::Expired { until }) if now < *until => return false,
            Some(Wait::Running { waited, .. }) => *waited,
            Some(Wait::Expired { .. }) | None => Duration::ZERO,
        };
        let wait = Wait::Running {
            connected_at: now,
            waited,
            polled_at: None,
        };
        self.waits.insert(destination, wait);
        true
    }

    /// Ends the waits on new connections for all other destinations, now and later.
    pub fn limit_waits_to(&mut self, destination: D) {
        self.waits.retain(|waiting, _| *waiting == destination);
        self.only_waiting = Some(destination);
    }

    /// A module for this destination's records is on its way, so a wait has its whole time again.
    pub fn extend_wait(&mut self, destination: &D) {
        if let Some(Wait::Running { waited, .. }) = self.waits.get_mut(destination) {
            *waited = Duration::ZERO;
        }
    }

    /// The settings are those that the topic of orders asked for at `began`, or later.
    pub fn handle_orders_read(&mut self, began: Duration) {
        self.waits.retain(|_, wait| match wait {
            Wait::Running { connected_at, .. } => *connected_at > began,
            Wait::Expired { .. } => false,
        });
    }

    /// Whether a connected destination may send. If not, it asks again several times a second.
    pub fn poll(&mut self, now: Duration, destination: &D) -> bool {
        let Some(wait) = self.waits.get_mut(destination) else {
            return true;
        };
        let Wait::Running {
            waited, polled_at, ..
        } = wait
        else {
            return true;
        };
        if let Some(previous) = polled_at.replace(now) {
            *waited += now.saturating_sub(previous).min(POLL_GAP_MAX);
        }
        if *waited < ORDER_WAIT_MAX {
            return false;
        }
        let until = now + ORDER_WAIT_PAUSE;
        *wait = Wait::Expired { until };
        true
    }

    /// Whether a destination is waiting, so that the orders should be read now.
    pub fn is_read_wanted(&self, now: Duration) -> bool {
        self.waits.values().any(|wait| match wait {
            Wait::Running { polled_at, .. } => polled_at.is_some_and(|at| now < at + POLL_GAP_MAX),
            Wait::Expired { .. } => false,
        })
    }
}
