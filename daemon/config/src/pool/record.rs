//! What the MQTT home needs of the pool, as an entry of the catalog.
//!
//! A node keeps that memory from its start until it has loaded the objects and its clients have
//! reconnected. In a cluster, the other nodes keep it for a failover.
//!
//! Layout            docs/formats/catalog.md.

use super::{Kind, Ledger};

/// The space of the entry.
pub const SPACE: &str = "memory";

/// Its key.
pub const KEY: &str = "mqtt";

const DAY_MS: i64 = 24 * 3600 * 1000;

/// How long the memory of clients is kept after they were last connected.
const CLIENTS_KEPT_MS: i64 = 7 * DAY_MS;

/// The entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HomeRecord {
    /// For each of [`Self::STORED_KINDS`].
    pub stored_bytes: [u64; 3],
    /// For the most clients that were connected at once.
    pub client_bytes: u64,
    /// When about so many were last connected, in ms since 1970.
    pub connected_at_ms: i64,
}

/// The MQTT clients of the home.
#[derive(Clone, Copy, Debug)]
pub struct Clients {
    /// See [`Ledger::reconnect_bytes`].
    pub present_bytes: u64,
    /// The highest value of that.
    pub peak_bytes: u64,
}

impl HomeRecord {
    /// The kinds that only the home loads.
    pub const STORED_KINDS: [Kind; 3] = [Kind::Sessions, Kind::Retained, Kind::Desired];

    /// Its stored form.
    pub fn encode(&self) -> Vec<u8> {
        let rest = [self.client_bytes, self.connected_at_ms.cast_unsigned()];
        let fields = self.stored_bytes.into_iter().chain(rest);
        fields.flat_map(u64::to_be_bytes).collect()
    }

    /// `None` if the value is too short. Further bytes are ignored.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let fields = value.as_chunks::<8>().0.first_chunk::<5>()?;
        let [sessions, retained, desired, client_bytes, time] = fields.map(u64::from_be_bytes);
        Some(Self {
            stored_bytes: [sessions, retained, desired],
            client_bytes,
            connected_at_ms: time.cast_signed(),
        })
    }

    /// What the home has to store in its place, if anything. Small changes are not worth a write,
    /// so a small site never has an entry. `age_ms` is that of [`Self::connected_at_ms`].
    pub fn next(
        &self,
        ledger: &Ledger,
        clients: Clients,
        (now_ms, age_ms): (i64, i64),
    ) -> Option<Self> {
        let step_bytes = ledger.pool_bytes() >> 7;
        let minimum_bytes = Kind::MqttClients.minimum_bytes(ledger.pool_bytes());
        let age_ms = match self.client_bytes > minimum_bytes {
            true => age_ms,
            false => 0,
        };
        let has_grown = clients.peak_bytes >= self.client_bytes.max(minimum_bytes) + step_bytes;
        let is_reached = clients.present_bytes >= self.client_bytes - (self.client_bytes >> 3);
        let mut next = *self;
        if has_grown || (is_reached && age_ms >= DAY_MS) {
            (next.client_bytes, next.connected_at_ms) = (clients.peak_bytes, now_ms);
        } else if age_ms >= CLIENTS_KEPT_MS {
            (next.client_bytes, next.connected_at_ms) = (clients.present_bytes, now_ms);
        }
        let stored_bytes = Self::STORED_KINDS.map(|kind| ledger.used_bytes(kind));
        let mut pairs = stored_bytes.iter().zip(self.stored_bytes);
        let has_changed = pairs.any(|(used, stored)| used.abs_diff(stored) >= step_bytes);
        (has_changed || next != *self).then_some(Self {
            stored_bytes,
            ..next
        })
    }
}
