//! Connections that the centre refuses after they have cost a handshake.

use kafka_lite::api::ApiKey;

use super::{Connection, Link};
use crate::limits::{DROPPED_PRODUCES_MAX, EXCHANGE_BYTES, HANDSHAKE_BYTES};
use crate::output::{Address, CloseCause, ConnectionId};
use crate::refusal::Streak;
use crate::time::Now;

/// The refusals of one address.
#[derive(Debug, Default)]
pub(super) struct Refused {
    streak: Streak,
    /// Connections in a row that ended with a Produce request, and delivered none.
    dropped_produces: u32,
}

impl Link {
    /// Extends the pause after a failed connection. An unreachable centre costs almost nothing, and
    /// keeps the short pauses.
    pub(super) fn pause_refused(&mut self, now: &Now, connection: &Connection, cause: CloseCause) {
        let refusing = self
            .dials
            .values()
            .filter(|dial| dial.refused.streak.is_standing());
        let addresses = refusing.count().max(1) as u64;
        let Some(dial) = self.dials.get_mut(&connection.address) else {
            return;
        };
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
            matches!(cause, CloseCause::HandshakeClosed | CloseCause::Proxy)
                .then_some(2 * EXCHANGE_BYTES)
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

    /// A broker has responded to records.
    pub(super) fn handle_produce_response(&mut self, id: ConnectionId) {
        let connection = self.connections.get(&id);
        if let Some(dial) = connection.and_then(|one| self.dials.get_mut(&one.address)) {
            dial.refused = Refused::default();
        }
    }
}
