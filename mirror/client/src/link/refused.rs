//! Connections that the centre refuses after they have cost a handshake.

use kafka_lite::api::ApiKey;
use mirror_policy::brokers::Address;
use mirror_policy::limits::{DROPPED_PRODUCES_MAX, EXCHANGE_BYTES, HANDSHAKE_BYTES};
use mirror_policy::refusal::Streak;
use mirror_policy::time::Now;

use super::{Connection, Link, RequestKind};
use crate::{CloseCause, ConnectionId};

/// The refusals of one address.
#[derive(Debug, Default)]
pub(super) struct Refused {
    streak: Streak,
    /// Connections in a row that ended with a Produce request, and delivered none.
    dropped_produces: u32,
    /// A record was undeliverable, and none has been delivered since.
    has_given_up: bool,
}

impl<P> Link<P> {
    /// Extends the pause after a failed connection. An unreachable centre costs almost nothing, and
    /// keeps the short pauses.
    pub(super) fn pause_refused(
        &mut self,
        now: &Now,
        connection: &Connection<P>,
        cause: CloseCause,
    ) {
        let refusing = self
            .dials
            .values()
            .filter(|dial| dial.refused.streak.is_standing());
        let addresses = refusing.count().max(1) as u64;
        let Some(dial) = self.dials.get_mut(&connection.address) else {
            return;
        };
        // Behind a proxy or a load balancer, an outage looks like this too.
        let may_be_outage = matches!(cause, CloseCause::HandshakeClosed | CloseCause::Proxy);
        let bytes = if connection.is_ready {
            let is_produce = connection
                .pending
                .iter()
                .any(|one| one.api == ApiKey::Produce);
            dial.refused.dropped_produces += u32::from(is_produce);
            (dial.refused.dropped_produces > DROPPED_PRODUCES_MAX).then_some(HANDSHAKE_BYTES)
        } else if !connection.versions.is_empty() || cause == CloseCause::Tls {
            Some(HANDSHAKE_BYTES)
        } else {
            (may_be_outage && !self.silence.is_urgent).then_some(2 * EXCHANGE_BYTES)
        };
        if let Some(bytes) = bytes {
            let pause = dial.refused.streak.fail(now.monotonic, bytes * addresses);
            dial.not_before = dial.not_before.max(now.monotonic + pause);
        }
    }

    /// A login has succeeded. If it was refused before, the other brokers are tried at once too.
    pub(super) fn handle_admitted(&mut self, address: &Address) {
        if let Some(dial) = self.dials.get_mut(address)
            && dial.refused.dropped_produces <= DROPPED_PRODUCES_MAX
            && std::mem::take(&mut dial.refused.streak).is_standing()
        {
            self.end_backoff();
        }
    }

    /// A response to records ends a refusal. So does one to a probe, because the search for an
    /// oversized record needs many connections. If the record after it fails too, the link may be
    /// at fault, and the pauses keep it from making a dead letter of each record.
    pub(super) fn review_refusals(&mut self, id: ConnectionId, answered: RequestKind) {
        let connection = self.connections.get(&id);
        let Some(dial) = connection.and_then(|connection| self.dials.get_mut(&connection.address))
        else {
            return;
        };
        let is_search = answered == RequestKind::Probe && !dial.refused.has_given_up;
        if is_search || matches!(answered, RequestKind::Records(_)) {
            (dial.refused, dial.failed_at) = (Refused::default(), None);
        }
    }

    /// A record becomes a dead letter because its connections were lost.
    pub fn handle_undeliverable(&mut self) {
        for dial in self.dials.values_mut() {
            dial.refused.has_given_up = true;
        }
    }
}
