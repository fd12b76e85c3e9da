//! Giving up a connection on which the centre holds a fetch that is no longer wanted.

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
    /// Whether a Metadata request waits for the response to a fetch.
    pub fn is_metadata_queued(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| {
            let apis = connection.pending.iter().map(|request| request.api);
            apis.skip_while(|api| *api != ApiKey::Fetch)
                .any(|api| api == ApiKey::Metadata)
        })
    }

    /// Whether a response has begun to arrive.
    pub fn is_receiving(&self, id: ConnectionId) -> bool {
        let connection = self.connections.get(&id);
        connection.is_some_and(|connection| connection.arrived_bytes > 0)
    }

    /// Closes a connection without counting that as a failure. Returns the unanswered requests.
    pub fn abandon(&mut self, now: &Now, random: &mut Random, id: ConnectionId) -> Vec<P> {
        let connection = self.connections.get_mut(&id);
        let pending = connection.map(|connection| std::mem::take(&mut connection.pending));
        self.close(now, random, id, "its fetch delays another partition");
        let pending = pending.into_iter().flatten();
        pending.filter_map(Pending::into_owner_purpose).collect()
    }
}
