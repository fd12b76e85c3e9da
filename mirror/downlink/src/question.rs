//! What a downlink's requests to the centre are for.

use mirror_client::RequestKind;
use mirror_state::SourceKey;

/// What the downlink asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Where a partition begins or ends.
    Offset(SourceKey),
    /// Records of these.
    Records(Vec<SourceKey>),
    /// The same, where some are read again. That asks for few bytes, and says nothing of the link.
    Check(Vec<SourceKey>),
    /// The `cleanup.policy` of topics.
    Policies,
}

impl Question {
    /// Whether the inlet of this partition takes the response.
    pub(crate) fn concerns(&self, partition: SourceKey) -> bool {
        match self {
            Self::Offset(key) => *key == partition,
            Self::Records(keys) | Self::Check(keys) => keys.contains(&partition),
            Self::Policies => false,
        }
    }

    pub(crate) const fn kind(&self) -> RequestKind {
        match self {
            Self::Check(_) => RequestKind::SmallFetch,
            Self::Offset(_) | Self::Records(_) | Self::Policies => RequestKind::Ordinary,
        }
    }
}
