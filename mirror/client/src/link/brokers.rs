//! Which broker gets a request that any broker can answer, and which address is dialled for it.
//!
//! A broker that has lost its controller repeats its old metadata, so these requests rotate among
//! the open connections. If none of them will do, the link opens a *spare* connection.
//!
//! Invariants        1. no such request waits behind the long fetch of a downlink. 2. a spare
//!                   connection that fails is no fault: a firewall may admit only one broker.
//!                   3. spare connections are paid from a budget, because behind NAT each may
//!                   serve only one request.
//! Source            KIP-320, KIP-1102.

use std::time::Duration;

use kafka_lite::api::metadata::MetadataResponse;
use kafka_lite::error_code::ErrorCode;
use kafka_lite::random::Random;
use mirror_policy::brokers::{Address, KnownBrokers};
use mirror_policy::limits::{
    IDLE_SPARE_INTERVAL, KNOWN_BROKERS_MAX, METADATA_AGE_DEFAULT, SPARE_BURST, SPARE_CHECK_BYTES,
    SPARE_PATIENCE, SPARE_PAUSE, URGENT_SPARE_INTERVAL,
};
use mirror_policy::time::Now;

use super::metadata::CrossCheck;
use super::{Connection, Dial, Link};
use crate::ConnectionId;

/// What a request requires of its broker.
#[derive(Debug, Default)]
pub(super) struct Need {
    /// Records wait for the response.
    pub(super) is_urgent: bool,
    /// The broker that was asked last may be wrong.
    pub(super) is_disputed: bool,
    /// It checks the leaders that are fetched from, which cannot vouch for themselves.
    pub(super) is_periodic: bool,
    /// The cross-check that it advances.
    pub(super) cross_check: Option<CrossCheck>,
}

impl Need {
    /// Takes the cross-check of a requested topic, unless it has one already.
    pub(super) fn add_cross_check(&mut self, cross_check: Option<&CrossCheck>) {
        if self.cross_check.is_none() && cross_check.is_some() {
            (self.is_urgent, self.cross_check) = (true, cross_check.cloned());
        }
    }

    fn has_response_of(&self, address: &Address) -> bool {
        (self.cross_check.as_ref()).is_some_and(|check| check.responded.contains(address))
    }

    /// A cross-check tries each broker anew, whatever has failed before it.
    fn ignores_failure(&self, failed_at: Duration) -> bool {
        (self.cross_check.as_ref()).is_some_and(|check| failed_at < check.started_at)
    }
}

/// The state of the choice.
#[derive(Debug, Default)]
pub(super) struct Brokers {
    pub(super) known: KnownBrokers,
    /// The owner of the link has not stored `known` yet.
    has_changed: bool,
    last_asked: Option<Address>,
    /// A leader has timed out since the last request.
    has_timed_out: bool,
    /// The connection, topic and partition of the last such timeout.
    suspect: Option<(ConnectionId, String, i32)>,
    /// When the spare connections so far are paid for: the urgent ones, and the others.
    urgent_paid_at: Duration,
    idle_paid_at: Duration,
    /// The budget for [`Link::leader_to_ask`].
    check_bytes: u64,
}

impl Brokers {
    /// Pays for a spare connection, if the budget allows one.
    fn pay_for_spare(&mut self, now: Duration, is_urgent: bool) -> bool {
        let (paid_at, interval) = match is_urgent {
            true => (&mut self.urgent_paid_at, URGENT_SPARE_INTERVAL),
            false => (&mut self.idle_paid_at, IDLE_SPARE_INTERVAL),
        };
        let is_allowed = *paid_at < now + interval * SPARE_BURST;
        if is_allowed {
            *paid_at = now.max(*paid_at) + interval;
        }
        is_allowed
    }
}

impl<P> Link<P> {
    /// The connections on which a request does not wait for records.
    fn available(&self) -> impl Iterator<Item = (&ConnectionId, &Connection<P>)> {
        self.connections.iter().filter(|(_, connection)| {
            connection.is_ready && connection.room() > 0 && !self.is_long_polling(connection)
        })
    }

    fn is_long_polling(&self, connection: &Connection<P>) -> bool {
        self.silence.has_long_polls() && connection.is_fetching()
    }

    /// Whether a request could only wait behind a long fetch, or for a throttle time to end.
    fn is_blocked(&self) -> bool {
        let mut connections = self.connections.values();
        let is_held = self.is_muted() || connections.any(|open| self.is_long_polling(open));
        is_held && self.any_ready().is_none()
    }

    /// The brokers that the centre has listed, since the start or before it.
    fn listed(&self) -> impl Iterator<Item = &Address> {
        self.metadata
            .addresses()
            .chain(&self.brokers.known.addresses)
    }

    fn failed_at(&self, address: &Address) -> Option<Duration> {
        self.dials.get(address)?.failed_at
    }

    /// A connection that takes a request now, without a long fetch ahead of it.
    pub fn any_ready(&self) -> Option<ConnectionId> {
        let best = self.available().min_by_key(|(_, connection)| {
            (
                self.failed_at(&connection.address),
                connection.is_fetching(),
            )
        });
        best.map(|(id, _)| *id)
    }

    /// As [`Link::any_ready`]; dials when there is none.
    pub fn any_connection(&mut self, now: &Now) -> Option<ConnectionId> {
        if !self.is_up() {
            self.dial_any(now);
        } else if self.is_blocked() {
            let need = Need {
                is_urgent: true,
                ..Need::default()
            };
            self.dial_spare(now, &need, None);
        }
        self.any_ready()
    }

    /// The connection for the next request about metadata; `None` while a better one is awaited.
    pub(super) fn choose_broker(&mut self, now: &Now, need: &Need) -> Option<ConnectionId> {
        let is_disputed = need.is_disputed || self.brokers.has_timed_out;
        let avoided = self.brokers.last_asked.clone().filter(|address| {
            let mut connections = self.connections.values();
            let is_leader = connections.any(|open| open.is_leader && open.address == *address);
            is_disputed || (need.is_periodic && is_leader)
        });
        // An address that the centre does not list may be another name of the avoided broker.
        let is_suitable = |connection: &Connection<P>| {
            let address = &connection.address;
            let is_listed = || self.listed().any(|listed| listed == address);
            if need.cross_check.is_some() {
                return is_listed() && !need.has_response_of(address);
            }
            !(is_disputed || need.is_periodic) || (avoided.as_ref() != Some(address) && is_listed())
        };
        let best = self.available().min_by_key(|(_, connection)| {
            let is_checked = need.is_periodic && connection.is_leader;
            let doubts = (
                !is_suitable(connection),
                is_checked,
                self.failed_at(&connection.address),
            );
            (doubts, !connection.pending.is_empty(), connection.asked_at)
        });
        let has_suitable = best.is_some_and(|(_, connection)| is_suitable(connection));
        let best = best.map(|(id, _)| *id);
        if has_suitable || (best.is_none() && !self.is_blocked()) {
            return best;
        }
        // The fetch of a suitable broker ends soon enough for a request that is not urgent. A
        // cross-check gains nothing from any other broker.
        let mut connections = self.connections.values();
        let can_wait = (!need.is_urgent || need.cross_check.is_some())
            && connections.any(|connection| connection.is_ready && is_suitable(connection));
        let is_dialling = self.dial_spare(now, need, avoided.as_ref());
        best.filter(|_| !is_dialling && !can_wait)
    }

    /// A leader that is to be asked for the list of brokers, between two fetches. Otherwise a spare
    /// broker that is cut off from its cluster would answer every refresh.
    pub(super) fn leader_to_ask(&mut self) -> Option<ConnectionId> {
        if self.brokers.check_bytes < self.metadata.overhead_bytes() || self.metadata.is_asking() {
            return None;
        }
        let id = *self.available().find(|(_, open)| open.is_leader)?.0;
        self.brokers.check_bytes = 0;
        Some(id)
    }

    /// Closes the unused connections to the brokers of `before` that the centre no longer lists.
    pub(super) fn close_unlisted(&mut self, now: &Now, random: &mut Random, before: &[Address]) {
        let unlisted = self.connections.iter().filter(|(_, connection)| {
            let address = &connection.address;
            let is_unused = connection.is_idle() && !connection.is_leader;
            is_unused && before.contains(address) && self.listed().all(|listed| listed != address)
        });
        for id in Vec::from_iter(unlisted.map(|(id, _)| *id)) {
            self.close(now, random, id, "the centre no longer lists the broker");
        }
    }

    pub(super) fn handle_asked(&mut self, now: &Now, id: ConnectionId, need: &Need) {
        if let Some(connection) = self.connections.get_mut(&id) {
            if need.is_periodic && !connection.is_leader {
                self.brokers.check_bytes += SPARE_CHECK_BYTES;
            }
            connection.asked_at = Some(now.monotonic);
            self.brokers.last_asked = Some(connection.address.clone());
            self.brokers.has_timed_out = false;
        }
    }

    /// Dials a broker without a connection, or else, for a cross-check or an urgent request that is
    /// blocked, one that has a single connection. Returns whether a spare connection is worth
    /// waiting for.
    fn dial_spare(&mut self, now: &Now, need: &Need, avoided: Option<&Address>) -> bool {
        if self.spare_deadlines().any(|at| at > now.monotonic) {
            return true;
        }
        let is_urgent = need.is_urgent;
        let may_double = need.cross_check.is_some() || (is_urgent && self.is_blocked());
        let pause = if is_urgent {
            SPARE_PAUSE
        } else {
            METADATA_AGE_DEFAULT
        };
        let seeds = self
            .bootstrap
            .iter()
            .filter(|_| self.metadata.broker_count() == 0);
        let candidates = self.listed().chain(seeds).filter_map(|address| {
            let connections = self.connections.values();
            let mut open = connections.filter(|connection| connection.address == *address);
            let is_second = open.clone().next().is_some() || avoided == Some(address);
            let failed_at = self.failed_at(address);
            let is_excluded = (is_second && !may_double)
                || need.has_response_of(address)
                || open.any(|connection| connection.is_spare || !connection.is_ready)
                || failed_at
                    .is_some_and(|at| now.monotonic < at + pause && !need.ignores_failure(at));
            // Beginning after the last one spreads the spare connections of a fleet.
            let is_earlier = Some(address) <= self.brokers.last_asked.as_ref();
            (!is_excluded).then_some((failed_at, is_second, is_earlier, address))
        });
        let Some(address) = candidates.min().map(|(.., address)| address.clone()) else {
            return false;
        };
        let is_paid = self.brokers.pay_for_spare(now.monotonic, is_urgent);
        if is_paid {
            self.dial(now, address, true);
        }
        is_paid
    }

    /// Until when requests wait for the spare connections that are being opened.
    pub(super) fn spare_deadlines(&self) -> impl Iterator<Item = Duration> {
        let connections = self.connections.values();
        let opening = connections.filter(|connection| connection.is_spare && !connection.is_ready);
        opening.map(|connection| connection.dialled_at + SPARE_PATIENCE)
    }

    /// A spare connection is not worth a new login when its session ends.
    pub(super) fn close_expired_spares(&mut self, now: &Now, random: &mut Random) {
        let expired = self.connections.iter().filter(|(_, connection)| {
            let is_due = (connection.session.renew_at()).is_some_and(|at| at <= now.monotonic);
            connection.is_spare && connection.is_idle() && is_due
        });
        for id in Vec::from_iter(expired.map(|(id, _)| *id)) {
            self.close(now, random, id, "its session has ended");
        }
    }

    /// Tries to reach any broker. The stored addresses are tried once `bootstrap` has failed, and
    /// beside it, so that they do not delay it.
    pub(super) fn dial_any(&mut self, now: &Now) {
        if (self.bootstrap.iter()).all(|address| self.failed_at(address).is_some()) {
            self.dial_next(now, true);
        }
        self.dial_next(now, false);
    }

    /// Dials the address that has not failed for the longest time, of the stored ones or of the
    /// others. One attempt is made at a time. But a dead leader that the owner keeps dialling
    /// delays nothing, nor does one behind a firewall delay one that has worked.
    fn dial_next(&mut self, now: &Now, is_stored: bool) {
        let has_worked = |address: &Address| {
            let dial = self.dials.get(address);
            dial.is_some_and(|dial| dial.cluster_id.is_some())
        };
        let attempts = self.connections.values().filter(|connection| {
            let is_retry = connection.is_leader && self.failed_at(&connection.address).is_some();
            !connection.is_spare && !is_retry && self.is_stored(&connection.address) == is_stored
        });
        let best_attempt = attempts.map(|attempt| has_worked(&attempt.address)).max();
        let candidates = self
            .bootstrap
            .iter()
            .chain(self.listed())
            .filter(|address| self.is_stored(address) == is_stored)
            .filter(|address| {
                let dial = self.dials.get(*address);
                let is_free =
                    |dial: &Dial| dial.connection.is_none() && dial.not_before <= now.monotonic;
                dial.is_none_or(is_free) && Some(has_worked(address)) > best_attempt
            });
        let best = candidates.min_by_key(|address| self.failed_at(address));
        if let Some(address) = best.cloned() {
            self.dial(now, address, false);
        }
    }

    /// The centre has been reached, so the other attempts to reach any broker may fail silently.
    pub(super) fn release_attempts(&mut self) {
        for connection in self.connections.values_mut() {
            if !connection.is_ready
                && !connection.is_leader
                && !std::mem::replace(&mut connection.is_spare, true)
                && let Some(dial) = self.dials.get_mut(&connection.address)
            {
                dial.connection = None;
            }
        }
    }

    /// The broker on this connection has timed out a batch, as one does that is cut off from its
    /// cluster. Another broker is asked who leads the partition.
    pub fn handle_leader_timeout(
        &mut self,
        now: &Now,
        id: ConnectionId,
        topic: &str,
        partition: i32,
    ) {
        let Some(address) = self.address(id).cloned() else {
            return;
        };
        self.metadata.mark_stale(topic);
        self.dials.entry(address.clone()).or_default().failed_at = Some(now.monotonic);
        self.brokers.suspect = Some((id, topic.to_owned(), partition));
        (self.brokers.last_asked, self.brokers.has_timed_out) = (Some(address), true);
    }

    /// The response to a request from before a timeout does not settle who leads.
    pub(super) fn repeat_after_timeout(&mut self) {
        if self.brokers.has_timed_out
            && let Some((_, topic, _)) = &self.brokers.suspect
        {
            self.metadata.mark_stale(topic);
        }
    }

    /// The connection to a broker that has timed out and no longer leads. The caller abandons it,
    /// because each of its pending requests would time out in turn.
    pub fn take_deposed(&mut self) -> Option<ConnectionId> {
        let (id, topic, partition) = self.brokers.suspect.as_ref()?;
        let leader = self.metadata.leader(topic, *partition)?;
        if self.connections.get(id)?.address == leader {
            return None;
        }
        self.brokers.has_timed_out = false;
        self.brokers.suspect.take().map(|(id, ..)| id)
    }

    /// Forgets all brokers if a response says so (KIP-1102).
    ///
    /// Errors: it does, and the connection must be closed.
    pub(super) fn check_rebootstrap(
        &mut self,
        id: ConnectionId,
        response: &MetadataResponse<'_>,
    ) -> Result<(), String> {
        if response.error_code != ErrorCode::RebootstrapRequired {
            return Ok(());
        }
        if let Some(connection) = self.connections.get_mut(&id) {
            // Its end then counts as a failed attempt, which is followed by a pause.
            connection.is_ready = false;
        }
        self.metadata.forget_brokers();
        self.note_brokers();
        Err("the broker asks its clients to return to their bootstrap addresses".to_owned())
    }

    /// Takes the brokers of the last response as the known ones.
    pub(super) fn note_brokers(&mut self) {
        let addresses = self.metadata.addresses().take(KNOWN_BROKERS_MAX);
        let known = KnownBrokers {
            bootstrap: self.bootstrap.clone(),
            cluster_id: self.metadata.cluster_id().to_owned(),
            addresses: addresses.cloned().collect(),
        };
        self.brokers.has_changed |= known != self.brokers.known;
        self.brokers.known = known;
    }

    /// The known brokers, if they have changed since the last call. The caller stores them.
    pub fn poll_brokers(&mut self) -> Option<KnownBrokers> {
        std::mem::take(&mut self.brokers.has_changed).then(|| self.brokers.known.clone())
    }

    /// Takes the stored brokers, unless another `bootstrap` has led to them.
    pub fn restore_brokers(&mut self, stored: KnownBrokers) {
        if stored.bootstrap == self.bootstrap {
            self.brokers.known = stored;
        }
    }
}

#[cfg(test)]
mod tests;
