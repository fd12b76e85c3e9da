//! Requests that were sent for a partition under an earlier leadership of this node.

use super::{Link, Purpose, Question};
use crate::output::{ConnectionId, SourceKey};

impl Link {
    /// The connections that owe a response about a source. Before the source is taken over again
    /// they are closed, because its new lanes would take those responses for their own.
    pub(crate) fn awaiting(&self, source: SourceKey) -> Vec<ConnectionId> {
        let connections = self.connections.iter();
        connections
            .filter(|(_, open)| {
                open.pending
                    .iter()
                    .any(|one| concerns(&one.purpose, source))
            })
            .map(|(id, _)| *id)
            .collect()
    }

    /// The requests that await their response.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = (ConnectionId, &Purpose)> {
        self.connections.iter().flat_map(|(id, connection)| {
            let pending = connection.pending.iter();
            pending.map(|request| (*id, &request.purpose))
        })
    }
}

fn concerns(purpose: &Purpose, source: SourceKey) -> bool {
    match purpose {
        Purpose::ProducerId(lane)
        | Purpose::Probe(lane)
        | Purpose::Receipt(lane)
        | Purpose::Describe(lane)
        | Purpose::ListOffsets(lane)
        | Purpose::TailFetch(lane) => lane.source == source,
        Purpose::Produce(batches, _) => batches.iter().any(|(lane, _)| lane.source == source),
        Purpose::Downlink(Question::Offset(key)) => *key == source,
        Purpose::Downlink(Question::Records(keys) | Question::Check(keys)) => {
            keys.contains(&source)
        }
        Purpose::Versions(_)
        | Purpose::Handshake
        | Purpose::Token
        | Purpose::Identity
        | Purpose::Metadata
        | Purpose::Status
        | Purpose::Clock
        | Purpose::Retention(_)
        | Purpose::LogStart(_)
        | Purpose::Codec(_)
        | Purpose::Verify(_)
        | Purpose::Group
        | Purpose::Downlink(Question::Policies)
        | Purpose::CopySearch
        | Purpose::CreateTopics => false,
    }
}
