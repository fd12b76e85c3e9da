//! When and why clients have left.
//!
//! Connected clients have entries too. Otherwise one that does not return after a power cut or a
//! failover would be unknown.

use std::net::SocketAddr;

use kafka_lite::order::StableSort;
use mqtt_wire::reason::ReasonCode;
use serde::{Deserialize, Serialize};

use super::Activity;
use super::table::{Value, Version};

/// How the ids begin that the broker assigns. Such a client never returns under its id.
pub(crate) const ASSIGNED_PREFIX: &str = "auto-";

/// When the last connections of a client began, the latest first; 0 for none. The log is searched
/// later than it is written, and a client may have reconnected since.
pub type Starts = [i64; 4];

/// The last connection of a client id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    /// When it ended, or else began.
    pub time_ms: i64,
    /// `None` while it lasts.
    pub departure: Option<Departure>,
    /// Where it came from.
    pub address: SocketAddr,
    /// Its user name.
    pub user: Option<Box<str>>,
    /// Whether the id has had an earlier connection, or this one lasted for a minute.
    pub is_regular: bool,
    /// The table sets them. A page has them in its supplement.
    #[serde(skip)]
    pub starts_ms: Starts,
}

/// Why a connection ended: a reason code of MQTT 5, or [`Departure::BROKER_FAILED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure(u8);

impl Departure {
    /// Its end was not recorded. The time is that of the next start or failover.
    pub const BROKER_FAILED: Self = Self(0xff);

    /// The reason in words.
    #[must_use]
    pub fn text(self) -> &'static str {
        let texts = [
            (ReasonCode::Success, "disconnected normally"),
            (ReasonCode::Unspecified, "connection lost"),
            (ReasonCode::KeepAliveTimeout, "keep-alive timeout"),
            (
                ReasonCode::SessionTakenOver,
                "another connection took its client id",
            ),
            (ReasonCode::ServerShuttingDown, "the broker stopped"),
            (
                ReasonCode::ServerUnavailable,
                "failover, or the broker was unavailable or its disk full",
            ),
            (ReasonCode::NotAuthorized, "not authorized"),
            (ReasonCode::BadUserNameOrPassword, "not authorized"),
            (
                ReasonCode::QuotaExceeded,
                "a limit was reached, or the disk was full",
            ),
            (
                ReasonCode::ImplementationSpecific,
                "its message was refused",
            ),
            (
                ReasonCode::AdministrativeAction,
                "disconnected by an operator",
            ),
            (ReasonCode::PacketTooLarge, "packet too large"),
            (ReasonCode::TopicNameInvalid, "invalid topic name"),
            (
                ReasonCode::ReceiveMaximumExceeded,
                "too many unacknowledged messages",
            ),
        ];
        match texts.iter().find(|(reason, _)| reason.code() == self.0) {
            Some((_, text)) => text,
            None if self == Self::BROKER_FAILED => "not back after a broker failure",
            None => "protocol error",
        }
    }
}

impl From<ReasonCode> for Departure {
    fn from(reason: ReasonCode) -> Self {
        Self(reason.code())
    }
}

impl Client {
    /// When the connection began that it had at this time, if that is known.
    pub(super) fn connection_at(&self, time_ms: i64) -> Option<i64> {
        let has_left = self.departure.is_some() && time_ms > self.time_ms;
        let mut starts = self.starts_ms.into_iter().filter(|_| !has_left);
        starts.find(|start_ms| (1..=time_ms).contains(start_ms))
    }

    /// Puts the latest departure first, and the clients that disconnected normally last.
    pub fn sort_by_departure(clients: &mut [(&str, &Self)]) {
        let normal = Some(ReasonCode::Success.into());
        clients.stable_sort_by_key(|(_, client)| {
            (client.departure == normal, client.time_ms.saturating_neg())
        });
    }
}

impl Value for Client {
    fn time_ms(&self) -> i64 {
        self.departure.map_or(i64::MAX, |_| self.time_ms)
    }

    fn is_one_off(&self) -> bool {
        !self.is_regular && self.departure.is_some()
    }

    fn heap_bytes(&self) -> usize {
        self.user.as_ref().map_or(0, |user| user.len() + 16)
    }
}

impl Activity {
    /// A client has connected to the home of this term, or has left it.
    pub fn handle_client(&mut self, client_id: &str, mut client: Client, mut term: u32) {
        let is_routine = client
            .departure
            .is_none_or(|one| one == ReasonCode::Success.into());
        if is_routine && client_id.starts_with(ASSIGNED_PREFIX) {
            return;
        }
        if let Some(known) = self.clients.entries.get(client_id) {
            let old = &known.value;
            if client.departure.is_some() && old.address != client.address {
                // The connection that has replaced it was reported first.
                return;
            }
            let has_lasted = client.time_ms.saturating_sub(old.time_ms) >= 60_000;
            client.is_regular = old.is_regular || client.departure.is_none() || has_lasted;
            client.starts_ms = old.starts_ms;
            term = term.max(known.version.term);
        }
        if client.departure.is_none() {
            client.starts_ms.rotate_right(1);
            client.starts_ms[0] = client.time_ms;
        }
        let time_ms = client.time_ms;
        self.clients
            .put(client_id, client, Version::at(term, time_ms), time_ms);
    }

    /// Ends the connections of homes below `term`. A home's own record of an end replaces this.
    pub fn end_connections(&mut self, term: u32, departure: Departure, time_ms: i64) {
        for entry in self.clients.entries.values_mut() {
            let client = &mut entry.value;
            if client.departure.is_none() && entry.version.term < term {
                (client.departure, client.time_ms) = (Some(departure), time_ms);
                client.is_regular = true;
                entry.touch(Version::default(), &mut self.clients.changes);
            }
        }
    }

    /// The last connection of a client id.
    #[must_use]
    pub fn client(&self, client_id: &str) -> Option<&Client> {
        Some(&self.clients.entries.get(client_id)?.value)
    }

    /// The clients that have left, in the order of [`Client::sort_by_departure`].
    #[must_use]
    pub fn offline_clients(&self) -> Vec<(&str, &Client)> {
        let all = self
            .clients
            .entries
            .iter()
            .map(|(id, one)| (&**id, &one.value));
        let mut offline = Vec::from_iter(all.filter(|(_, one)| one.departure.is_some()));
        Client::sort_by_departure(&mut offline);
        offline
    }
}
