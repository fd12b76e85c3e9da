//! A request that awaits its response, and the response.

use std::time::Duration;

use bytes::Bytes;
use kafka_lite::api::{ApiKey, ResponseMessage, decode_body};
use kafka_lite::header::decode_response_header;

use super::{ConnectionId, Link};

/// What a request and its response say about the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Nothing beyond what its API says.
    Ordinary,
    /// It delivers records, which are expected to take this time on the link.
    Records(Duration),
    /// An empty Produce request, in the search for a record that the link cannot carry.
    Probe,
    /// A fetch of few bytes, whose response does not show that a large one would arrive.
    SmallFetch,
}

/// What a request was for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Purpose<P> {
    Versions(i16),
    Handshake,
    Token,
    /// The cluster id of a new connection.
    Identity,
    Metadata,
    CreateTopics,
    /// A request of the link's owner.
    Owner(P, RequestKind),
}

/// A request that is not answered.
#[derive(Debug)]
pub(super) struct Pending<P> {
    pub(super) correlation_id: i32,
    pub(super) api: ApiKey,
    pub(super) version: i16,
    pub(super) purpose: Purpose<P>,
    pub(super) sent_at: Duration,
}

/// A response.
#[derive(Debug)]
pub struct Answer<P> {
    /// What its request was for.
    pub purpose: P,
    /// The version of its API.
    pub version: i16,
    /// Its bytes, without the length prefix.
    pub frame: Bytes,
}

impl<P> Purpose<P> {
    pub(super) const fn kind(&self) -> RequestKind {
        if let Self::Owner(_, kind) = self {
            return *kind;
        }
        RequestKind::Ordinary
    }
}

impl<P> Pending<P> {
    /// Its purpose, if the link's owner has sent it.
    pub(super) fn into_owner_purpose(self) -> Option<P> {
        if let Purpose::Owner(purpose, _) = self.purpose {
            return Some(purpose);
        }
        None
    }
}

impl<P> Answer<P> {
    /// Decodes it.
    ///
    /// # Errors
    /// A broker that does not speak Kafka's protocol.
    pub fn read<'a, R: ResponseMessage<'a>>(&'a self) -> Result<R, String> {
        let failed = |error| format!("{}: {error}", R::API.key.name());
        let (_, body) =
            decode_response_header(R::API, self.version, &self.frame).map_err(failed)?;
        decode_body(self.version, body).map_err(failed)
    }
}

impl<P> Link<P> {
    /// The owner's requests that await their response.
    pub fn unanswered(&self) -> impl Iterator<Item = (ConnectionId, &P)> {
        self.connections.iter().flat_map(|(id, connection)| {
            connection.pending.iter().filter_map(|request| {
                let Purpose::Owner(purpose, _) = &request.purpose else {
                    return None;
                };
                Some((*id, purpose))
            })
        })
    }

    /// The connections that owe a response to such a request.
    ///
    /// Before a partition is taken over again, its owner closes those with a request of the earlier
    /// leadership, because the new one would take the response for its own.
    pub fn awaiting(&self, is_wanted: impl Fn(&P) -> bool) -> Vec<ConnectionId> {
        let wanted = self.unanswered().filter(|(_, purpose)| is_wanted(purpose));
        let mut ids: Vec<ConnectionId> = wanted.map(|(id, _)| id).collect();
        ids.dedup();
        ids
    }
}
