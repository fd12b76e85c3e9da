//! What a mirror's requests to the centre are for.

use mirror_policy::pace::Passage;
use mirror_state::SourceKey;
use mirror_state::progress::LaneKey;

/// A response, with the purpose of its request.
pub(crate) type Answer = mirror_client::Answer<Purpose>;

/// What a request was for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    ProducerId(LaneKey),
    /// Lanes and the first source offsets of their batches, and what they are on the link.
    Produce(Vec<(LaneKey, i64)>, Passage),
    /// An empty Produce request.
    Probe(LaneKey),
    /// The gateway's status record.
    Status,
    /// DescribeQuorum, for the centre's clock.
    Clock,
    /// The configs of some targets.
    TargetSettings,
    /// The log start of a lane's target, for an expiry on arrival.
    LogStart(LaneKey),
    /// A stored batch of a lane, for its codec.
    Codec(LaneKey),
    Describe(LaneKey),
    ListOffsets(LaneKey),
    TailFetch(LaneKey),
    /// A step of a receipt check.
    Receipt(LaneKey),
    /// A request of `sluice mirror verify`, with the ids of its queries.
    Verify(Vec<u64>),
    /// A request about the consumer group with the downlink's positions.
    Group,
    /// A step of the search for the records of another copy of the data directory.
    CopySearch,
}

impl Purpose {
    /// Whether a lane of this source takes the response.
    pub(crate) fn concerns(&self, source: SourceKey) -> bool {
        match self {
            Self::ProducerId(lane)
            | Self::Probe(lane)
            | Self::Receipt(lane)
            | Self::Describe(lane)
            | Self::ListOffsets(lane)
            | Self::TailFetch(lane) => lane.source == source,
            Self::Produce(batches, _) => batches.iter().any(|(lane, _)| lane.source == source),
            Self::Status
            | Self::Clock
            | Self::TargetSettings
            | Self::LogStart(_)
            | Self::Codec(_)
            | Self::Verify(_)
            | Self::Group
            | Self::CopySearch => false,
        }
    }
}
