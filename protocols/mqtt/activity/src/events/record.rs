//! An event as a record: the client id is its key, and its value is JSON.

use std::sync::Arc;
use std::time::Duration;

use kafka_lite::record_batch::{BatchBuilder, BuildError};
use mqtt_wire::reason::ReasonCode;
use serde::{Deserialize, Serialize};

use crate::Departure;
use crate::clients::ASSIGNED_PREFIX;

/// What a record takes beside its texts, and about what an [`Event`] takes in memory.
const OVERHEAD_BYTES: usize = 190;

const CONNECTED: &str = "connected";
const DISCONNECTED: &str = "disconnected";

/// Who has connected, and from where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Its user name.
    pub user: Option<String>,
    /// The client's IP address and port.
    pub address: String,
    /// The name of the listener that has accepted it.
    pub listener: String,
}

/// What has happened to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It was accepted.
    Connected,
    /// It was accepted earlier, and the topic may lack that.
    Ongoing,
    /// It has ended.
    Disconnected(ReasonCode),
    /// It has ended with an earlier process or home, which has not recorded that.
    EndedWithBroker,
    /// It has ended while no events were written to the topic.
    EndedUnobserved,
}

/// One change of one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key of its record.
    pub client_id: Arc<str>,
    /// Shared with the roster.
    pub connection: Arc<Connection>,
    /// What has happened.
    pub change: Change,
    /// On the monotonic clock, because the wall clock may be set while the event waits.
    pub time: Duration,
}

#[derive(Serialize)]
struct Value<'a> {
    event: &'static str,
    client_id: &'a str,
    #[serde(flatten)]
    connection: &'a Connection,
    run: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ongoing: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'static str>,
}

/// What a record of the topic says of its client.
pub(super) enum Presence {
    Connected(Connection),
    Disconnected,
}

impl Presence {
    /// `None` if the value is no event. A transform on ingest may have changed any of its fields.
    pub(super) fn from_value(value: Option<&[u8]>) -> Option<Self> {
        let Some(value) = value else {
            return Some(Self::Disconnected);
        };
        let fields: serde_json::Value = serde_json::from_slice(value).ok()?;
        let text = |name: &str| fields.get(name)?.as_str().map(str::to_owned);
        match text("event")?.as_str() {
            CONNECTED => Some(Self::Connected(Connection {
                user: text("user"),
                address: text("address").unwrap_or_default(),
                listener: text("listener").unwrap_or_default(),
            })),
            DISCONNECTED => Some(Self::Disconnected),
            _ => None,
        }
    }
}

impl Connection {
    /// About the size of a record for this connection.
    pub(super) fn size_bytes(&self, client_id: &str) -> usize {
        let user_bytes = self.user.as_ref().map_or(0, String::len);
        let text_bytes = user_bytes + self.address.len() + self.listener.len();
        OVERHEAD_BYTES + 2 * client_id.len() + text_bytes
    }
}

impl Change {
    /// The fields `reason` and `detail`; `None` for a connection that is open.
    fn reason(self) -> Option<(&'static str, &'static str)> {
        let code = match self {
            Self::Connected | Self::Ongoing => return None,
            Self::EndedWithBroker => {
                return Some(("broker_stop", "noticed after a restart or a failover"));
            }
            Self::EndedUnobserved => return Some(("unknown", "it ended while events were off")),
            Self::Disconnected(code) => code,
        };
        let reasons = [
            (ReasonCode::Success, "client"),
            (ReasonCode::KeepAliveTimeout, "keep_alive"),
            (ReasonCode::Unspecified, "socket_closed"),
            (ReasonCode::SessionTakenOver, "takeover"),
            (ReasonCode::ServerShuttingDown, "broker_stop"),
        ];
        let found = reasons.iter().find(|(known, _)| *known == code);
        let reason = found.map_or("error", |(_, reason)| reason);
        Some((reason, Departure::from(code).text()))
    }
}

impl Event {
    /// Whether the client is connected after it.
    pub(super) fn is_connected(&self) -> bool {
        matches!(self.change, Change::Connected | Change::Ongoing)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.connection.size_bytes(&self.client_id)
    }

    /// Adds its record to a batch. The end of a generated client id also gets a tombstone. `run`
    /// names the writer, which reports all connections, so the records of other runs are outdated.
    ///
    /// # Errors
    /// The batch cannot take it.
    pub fn append_to(
        &self,
        batch: &mut BatchBuilder,
        timestamp_ms: i64,
        run: u32,
    ) -> Result<(), BuildError> {
        let key = Some(self.client_id.as_bytes());
        batch.append(timestamp_ms, key, Some(&self.value(run)), &[])?;
        if self.has_tombstone() {
            batch.append(timestamp_ms, key, None, &[])?;
        }
        Ok(())
    }

    /// The prefix is not enough, because a device may be called `auto-feeder`.
    pub(super) fn has_tombstone(&self) -> bool {
        let is_uuid =
            |text: &str| text.len() == 32 && text.bytes().all(|it| it.is_ascii_hexdigit());
        let suffix = self.client_id.strip_prefix(ASSIGNED_PREFIX);
        !self.is_connected() && suffix.is_some_and(is_uuid)
    }

    #[expect(
        clippy::expect_used,
        reason = "the value has only texts, numbers and flags"
    )]
    pub(super) fn value(&self, run: u32) -> Vec<u8> {
        let (reason, detail) = self.change.reason().unzip();
        let value = Value {
            event: match self.is_connected() {
                true => CONNECTED,
                false => DISCONNECTED,
            },
            client_id: &self.client_id,
            connection: &self.connection,
            run,
            ongoing: self.change == Change::Ongoing,
            reason,
            detail,
        };
        serde_json::to_vec(&value).expect("texts, numbers and flags are valid JSON")
    }
}
