//! The quotas of a connection.
//!
//! A client above its quota gets its response first and pauses afterwards (KIP-219). The debt
//! belongs to the account, so neither a reconnect nor further connections escape it: a connection's
//! first Produce request waits for it, and a connection that has not paused fetches no records.

use std::time::{Duration, Instant};

use daemon_node::shard::Shard;
use daemon_runtime::task;
use security::quota::Direction;

use super::Connection;

/// Start of the client id in a request frame: after length, API key, version and correlation id.
const CLIENT_ID_START: usize = 12;

impl Connection {
    /// Counts bytes against the client's quota. Above it, the next request has to wait.
    pub(crate) fn charge(&self, shard: &Shard, direction: Direction, bytes: usize) {
        let pause = self.session.charge(shard, direction, bytes);
        self.is_fetch_throttled
            .set(direction == Direction::Fetch && !pause.is_zero());
        if !pause.is_zero() {
            let until = Instant::now().checked_add(pause);
            self.throttled_until
                .set(until.max(self.throttled_until.get()));
        }
    }

    /// The pause that the account owes before this connection may fetch records. A connection
    /// that has just completed its own pause owes none, so clients that share a quota take turns.
    pub(crate) fn fetch_debt(&self, shard: &Shard) -> Duration {
        match self.is_fetch_throttled.get() && self.throttle_time().is_zero() {
            true => Duration::ZERO,
            false => self.session.charge(shard, Direction::Fetch, 0),
        }
    }

    /// Counts a Produce request of which `head` has arrived, and returns when it may be taken.
    pub(super) fn charge_produce(
        &self,
        shard: &Shard,
        head: &[u8],
        bytes: usize,
    ) -> Option<Instant> {
        let client_id = peek_client_id(head).unwrap_or_default();
        self.session
            .select_quota(shard, Direction::Produce, client_id);
        // A client cannot tell a held request from a slow link, and would send more behind it.
        let debt = match self.has_produced.replace(true) {
            true => Duration::ZERO,
            false => self.session.charge(shard, Direction::Produce, 0),
        };
        self.charge(shard, Direction::Produce, bytes);
        (!debt.is_zero()).then(|| Instant::now().checked_add(debt))?
    }

    /// Waits until that time, or until the connection is closed.
    pub(super) async fn pause_until(&self, until: Instant) {
        let left = until.saturating_duration_since(Instant::now());
        self.unless_closed(task::sleep(left)).await;
    }

    /// How much longer no request is taken.
    pub(super) fn throttle_time(&self) -> Duration {
        let until = self.throttled_until.get();
        until.map_or(Duration::ZERO, |until| {
            until.saturating_duration_since(Instant::now())
        })
    }

    /// The `throttle_time_ms` of a response that is sent now.
    pub(crate) fn throttle_time_ms(&self) -> i32 {
        i32::try_from(self.throttle_time().as_millis()).unwrap_or(i32::MAX)
    }
}

/// As much of the client id as has arrived. The smallest read buffer holds all that quotas use.
fn peek_client_id(head: &[u8]) -> Option<&str> {
    let (length, rest) = head.get(CLIENT_ID_START..)?.split_first_chunk()?;
    let length = usize::try_from(i16::from_be_bytes(*length)).ok()?;
    let arrived = rest.get(..length).unwrap_or(rest);
    Some(arrived.utf8_chunks().next()?.valid())
}
