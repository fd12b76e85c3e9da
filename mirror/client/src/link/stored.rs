//! When the addresses that were stored before a restart take the place of `bootstrap`.
//!
//! Every address fails while the network is down, and `bootstrap` may be a name that now leads to a
//! new centre. So a stored address is used only if it responds, each bootstrap address then fails,
//! and it responds again.

use std::time::Duration;

use mirror_policy::brokers::Address;
use mirror_policy::time::Now;

use super::{Connection, Link};
use crate::ConnectionId;

impl<P> Link<P> {
    /// Whether the address is known only from an earlier run.
    pub(super) fn is_stored(&self, address: &Address) -> bool {
        self.metadata.broker_count() == 0
            && !self.bootstrap.contains(address)
            && self.brokers.known.addresses.contains(address)
    }

    fn awaits_bootstrap(&self, connection: &Connection<P>) -> bool {
        let has_failed_since = |address: &Address, deferred_at: Duration| {
            self.dials.get(address).is_some_and(|dial| {
                dial.failed_at >= Some(deferred_at)
                    && dial.failed_attempt_began_at >= connection.dialled_at
            })
        };
        let has_failed = connection.deferred_at.is_some_and(|deferred_at| {
            (self.bootstrap.iter()).all(|address| has_failed_since(address, deferred_at))
        });
        self.is_stored(&connection.address) && !self.is_up() && !has_failed
    }

    /// Returns whether a connection that has reached the centre must wait until `bootstrap` has
    /// been tried again.
    pub(super) fn defer_stored(&mut self, now: &Now, id: ConnectionId) -> bool {
        let connection = self.connections.get(&id);
        if !connection.is_some_and(|connection| self.awaits_bootstrap(connection)) {
            return false;
        }
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.deferred_at = Some(now.monotonic);
        }
        for address in &self.bootstrap {
            if let Some(dial) = self.dials.get_mut(address) {
                dial.not_before = now.monotonic;
            }
        }
        true
    }

    /// Asks a deferred connection for its cluster again, once `bootstrap` has worked or failed.
    pub(super) fn resume_stored(&mut self, now: &Now) {
        let resumed = self.connections.iter().find(|(_, connection)| {
            let is_deferred = connection.deferred_at.is_some() && !connection.is_ready;
            is_deferred && connection.pending.is_empty() && !self.awaits_bootstrap(connection)
        });
        if let Some(id) = resumed.map(|(id, _)| *id) {
            let asked = self.ask_identity(now, id);
            debug_assert!(asked.is_ok(), "it has answered this request before");
        }
    }
}
