//! Connections from which a broker reads nothing for a while, because of a quota (KIP-219).
//!
//! Such a connection takes no request, and its silence is no fault. Other brokers are not affected.

use std::time::Duration;

use mirror_policy::brokers::Address;
use mirror_policy::limits::QUOTA_WINDOW;
use mirror_policy::time::Now;

use super::Link;
use crate::fetched::throttle_time;
use crate::{ConnectionId, LinkOutput};

impl<P> Link<P> {
    /// A response has asked for a pause.
    pub fn mute(&mut self, now: &Now, id: ConnectionId, time: Duration) {
        let connection = self.connections.get_mut(&id);
        let Some(connection) = connection.filter(|_| !time.is_zero()) else {
            return;
        };
        let end = now.monotonic + time;
        connection.muted_until = connection.muted_until.max(Some(end));
        connection.throttled_until = connection.throttled_until.max(end + time.min(QUOTA_WINDOW));
        if !connection.pending.is_empty() {
            let connection = id;
            (self.outputs).push_back(LinkOutput::Throttled { connection, time });
        }
    }

    /// Honours the throttle time with which the body of every Fetch response begins.
    pub(super) fn mute_after_fetch(&mut self, now: &Now, id: ConnectionId, body: &[u8]) {
        let time_ms = body.first_chunk().copied().map_or(0, i32::from_be_bytes);
        self.mute(now, id, throttle_time(time_ms));
    }

    /// Whether a request on this connection is likely to cost a whole pause, however small it is.
    /// That holds during a pause, and for as long again, up to [`QUOTA_WINDOW`].
    pub fn is_throttled(&self, now: &Now, id: ConnectionId) -> bool {
        let connection = self.connections.get(&id);
        connection.is_some_and(|connection| now.monotonic < connection.throttled_until)
    }

    /// Whether some connection is in such a pause.
    pub fn is_muted(&self) -> bool {
        self.mute_ends().next().is_some()
    }

    pub(super) fn mute_ends(&self) -> impl Iterator<Item = Duration> {
        let connections = self.connections.values();
        connections.filter_map(|connection| connection.muted_until)
    }

    /// Ends the pauses that are over. The time for a pending response begins only then.
    pub(super) fn unmute(&mut self, now: &Now) {
        for connection in self.connections.values_mut() {
            let ended = connection.muted_until.take_if(|end| *end <= now.monotonic);
            if ended.is_some() {
                self.silence.set_deadline(now, connection);
            }
        }
    }

    /// Where a connection leads.
    pub fn address(&self, id: ConnectionId) -> Option<&Address> {
        Some(&self.connections.get(&id)?.address)
    }
}
