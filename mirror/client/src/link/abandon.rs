//! Giving up a connection on which the centre holds requests that are no longer wanted.

use kafka_lite::api::ApiKey;
use kafka_lite::random::Random;
use mirror_policy::time::Now;

use super::{Connection, Link, Pending};
use crate::ConnectionId;

impl<P> Connection<P> {
    pub(super) fn is_fetching(&self) -> bool {
        let mut requests = self.pending.iter();
        requests.any(|request| request.api == ApiKey::Fetch)
    }
}

impl<P> Link<P> {
    /// Whether a response has begun to arrive.
    pub fn is_receiving(&self, id: ConnectionId) -> bool {
        let connection = self.connections.get(&id);
        connection.is_some_and(|connection| connection.arrived_bytes > 0)
    }

    /// Closes a connection without counting that as a failure. Returns the unanswered requests.
    pub fn abandon(&mut self, now: &Now, random: &mut Random, id: ConnectionId) -> Vec<P> {
        let connection = self.connections.get_mut(&id);
        let pending = connection.map(|connection| std::mem::take(&mut connection.pending));
        self.close(now, random, id, "its requests delay a partition");
        let pending = pending.into_iter().flatten();
        pending.filter_map(Pending::into_owner_purpose).collect()
    }
}
