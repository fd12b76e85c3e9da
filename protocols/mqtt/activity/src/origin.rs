//! Tells a topic that only announces connections from one with readings, without their payloads.
//!
//! "online" is sent once in each connection, so its topic is not quiet while that connection lasts.
//! A hub that repeats the last state of a dead sensor looks the same, but that sensor's topic has
//! had many messages within one connection.

use kafka_lite::order::StableSort;
use serde::{Deserialize, Serialize};

use super::{Activity, Topic};

/// How soon after its CONNECT a device has announced itself in several messages.
const ANNOUNCEMENT_DELAY_MS_MAX: i64 = 2000;

/// Messages in one connection that show readings. A device may say "init", "ready" and "offline".
const READINGS_MIN: u8 = 4;

/// The connection of a topic's last message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The hash of its client id.
    client: u32,
    /// The same hash, continued with its start; 0 if that is unknown.
    connection: u32,
    /// The topic's messages in it. At [`READINGS_MIN`] the count stays for good.
    message_count: u8,
}

fn hash(client_id: &str) -> u32 {
    crc32c::crc32c(client_id.as_bytes())
}

impl Origin {
    /// Counts a message of the connection that began at this time, if that is known. Returns
    /// whether it is the first message of that connection on a topic with readings.
    pub(super) fn add(&mut self, client_id: &str, began_ms: Option<i64>) -> bool {
        self.client = hash(client_id);
        let continued = |began_ms: i64| crc32c::crc32c_append(self.client, &began_ms.to_be_bytes());
        let connection = began_ms.map_or(0, continued);
        let is_first = std::mem::replace(&mut self.connection, connection) != connection;
        if self.message_count >= READINGS_MIN {
            return is_first;
        }
        self.message_count = match is_first || began_ms.is_none() {
            true => 1,
            false => self.message_count + 1,
        };
        false
    }

    /// Counts a message of a backlog, which is older than the last.
    pub(super) fn add_earlier(&mut self, client_id: &str, began_ms: Option<i64>) {
        let client = self.client;
        self.add(client_id, began_ms);
        self.client = client;
    }
}

/// The connections that still last, sorted: the hash of the client id, and when each began.
#[derive(Debug)]
pub struct Connections(Vec<(u32, i64)>);

impl Connections {
    /// Whether several messages of a topic are overdue.
    #[must_use]
    pub fn is_quiet(&self, topic: &Topic, age_ms: Option<i64>) -> bool {
        topic.cadence.is_quiet(age_ms) && !self.is_announced(topic)
    }

    /// Whether a topic without readings has last announced a connection that still lasts.
    fn is_announced(&self, topic: &Topic) -> bool {
        let origin = topic.origin;
        let found = (self.0).binary_search_by_key(&origin.client, |(client, _)| *client);
        let Some((_, began_ms)) = found.ok().and_then(|index| self.0.get(index)) else {
            return false;
        };
        let delay_ms_max = match origin.message_count {
            READINGS_MIN.. => return false,
            0 | 1 => i64::MAX,
            _ => (topic.cadence.interval_ms().unwrap_or(0)).min(ANNOUNCEMENT_DELAY_MS_MAX),
        };
        (0..delay_ms_max).contains(&topic.time_ms.saturating_sub(*began_ms))
    }
}

impl Activity {
    /// The connections that still last.
    #[must_use]
    pub fn connections(&self) -> Connections {
        let clients = self.clients.entries.iter();
        let connected = clients.filter(|(_, entry)| entry.value.departure.is_none());
        let mut all = Vec::from_iter(connected.map(|(id, entry)| (hash(id), entry.value.time_ms)));
        all.stable_sort();
        Connections(all)
    }
}
