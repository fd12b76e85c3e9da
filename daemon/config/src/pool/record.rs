//! What the MQTT home needs of the pool, as an entry of the catalog.
//!
//! A node keeps that memory from its start until it has loaded the objects and its clients have
//! reconnected. In a cluster, the other nodes keep it for a failover.
//!
//! Layout            docs/formats/catalog.md.

use std::time::Duration;

use super::prices::MQTT_DEVICE_BYTES;
use super::{Kind, Ledger};

/// The space of the entry.
pub const SPACE: &str = "memory";

/// Its key.
pub const KEY: &str = "mqtt";

const MINUTE_MS: i64 = 60 * 1000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

/// When the figure for clients is confirmed if they are still connected, and when it expires if
/// they are not: after it has risen, as in a load test, and once it has been confirmed.
const NEW_TERMS_MS: (i64, i64) = (10 * MINUTE_MS, 60 * MINUTE_MS);
const CONFIRMED_TERMS_MS: (i64, i64) = (DAY_MS, 7 * DAY_MS);

/// Time that clients have to reconnect after a start, however old the figure is.
const RECONNECT_TIME: Duration = Duration::from_secs(15 * 60);

/// The entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HomeRecord {
    /// For each of [`Self::STORED_KINDS`].
    pub stored_bytes: [u64; 3],
    /// For the most clients that were connected at once.
    pub client_bytes: u64,
    /// When about so many were last connected, in ms since 1970.
    pub connected_at_ms: i64,
    /// So many were connected for more than a moment.
    pub is_confirmed: bool,
    /// The home's `mqtt.connections.max`; the highest number without one.
    pub connections_max: u64,
}

/// The MQTT clients of the home.
#[derive(Clone, Copy, Debug)]
pub struct Clients {
    /// See [`Ledger::reconnect_bytes`].
    pub present_bytes: u64,
    /// The highest value of that.
    pub peak_bytes: u64,
    /// As [`HomeRecord::connections_max`].
    pub connections_max: u64,
    /// The time since the start of the process.
    pub uptime: Duration,
}

impl HomeRecord {
    /// The kinds that only the home loads.
    pub const STORED_KINDS: [Kind; 3] = [Kind::Sessions, Kind::Retained, Kind::Desired];

    /// Its stored form.
    pub fn encode(&self) -> Vec<u8> {
        let rest = [
            self.client_bytes,
            self.connected_at_ms.cast_unsigned(),
            self.is_confirmed.into(),
            self.connections_max,
        ];
        let fields = self.stored_bytes.into_iter().chain(rest);
        fields.flat_map(u64::to_be_bytes).collect()
    }

    /// `None` if the value is too short. Further bytes are ignored.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let fields = value.as_chunks::<8>().0.first_chunk::<7>()?;
        let [
            sessions,
            retained,
            desired,
            client_bytes,
            time,
            confirmed,
            connections_max,
        ] = fields.map(u64::from_be_bytes);
        Some(Self {
            stored_bytes: [sessions, retained, desired],
            client_bytes,
            connected_at_ms: time.cast_signed(),
            is_confirmed: confirmed != 0,
            connections_max,
        })
    }

    /// What a node with this `mqtt.connections.max` keeps for clients. Lowering that key is how the
    /// operator gives up clients that will not return.
    pub fn kept_client_bytes(&self, connections_max: u64) -> u64 {
        match connections_max < self.connections_max {
            true => (self.client_bytes).min(connections_max.saturating_mul(MQTT_DEVICE_BYTES)),
            false => self.client_bytes,
        }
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
        let kept_bytes = self.kept_client_bytes(clients.connections_max);
        let has_grown = clients.peak_bytes >= kept_bytes.max(minimum_bytes) + step_bytes;
        let is_reached = clients.present_bytes >= kept_bytes - (kept_bytes >> 3);
        let (confirmation_ms, expiry_ms) = match self.is_confirmed {
            true => CONFIRMED_TERMS_MS,
            false => NEW_TERMS_MS,
        };
        let renewed = |client_bytes, is_confirmed| Self {
            client_bytes,
            connected_at_ms: now_ms,
            is_confirmed,
            ..*self
        };
        let next = if has_grown {
            renewed(clients.peak_bytes, false)
        } else if is_reached && age_ms >= confirmation_ms {
            renewed(clients.peak_bytes, true)
        } else if age_ms >= expiry_ms && clients.uptime >= RECONNECT_TIME {
            renewed(clients.present_bytes, false)
        } else {
            Self {
                client_bytes: kept_bytes,
                ..*self
            }
        };
        let stored_bytes = Self::STORED_KINDS.map(|kind| ledger.used_bytes(kind));
        let mut pairs = stored_bytes.iter().zip(self.stored_bytes);
        let has_changed = pairs.any(|(used, stored)| used.abs_diff(stored) >= step_bytes);
        (has_changed || next != *self).then_some(Self {
            stored_bytes,
            connections_max: clients.connections_max,
            ..next
        })
    }
}
