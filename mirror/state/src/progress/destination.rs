//! How far a lane had come at a destination that it has left.
//!
//! Layout            the end of kind 13 in `docs/formats/mirror-state.md`.

use super::{Progress, ProgressError, Reader, Receipts, Writer};

/// The receipts of an earlier destination need no leader epoch, so that field carries the mark.
const REPLACED_EPOCH: i32 = i32::MIN;

/// The state of a lane when the name of its target or the centre changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// How far the lane had come there.
    pub progress: Progress,
    /// Without earlier destinations of their own.
    pub receipts: Receipts,
}

impl Destination {
    /// Whether it is this topic, in the given cluster or in any.
    pub fn is(&self, cluster_id: Option<&str>, topic: &str) -> bool {
        self.progress.target.as_ref().is_some_and(|target| {
            target.topic == topic && cluster_id.is_none_or(|id| id == target.cluster_id)
        })
    }

    /// Notes that another cluster has appeared at its address, so the site has not moved.
    pub fn mark_as_replaced(&mut self) {
        self.receipts.leader_epoch = REPLACED_EPOCH;
    }

    /// See [`Self::mark_as_replaced`].
    pub fn is_replaced(&self) -> bool {
        self.receipts.leader_epoch == REPLACED_EPOCH
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        let progress = self.progress.encode();
        out.number(
            &u16::try_from(progress.len())
                .unwrap_or(u16::MAX)
                .to_be_bytes(),
        );
        out.number(&progress);
        out.number(&self.receipts.encode());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, ProgressError> {
        let field = "earlier destination";
        let length = usize::from(u16::from_be_bytes(reader.take(field)?));
        let parts = reader.0.split_at_checked(length);
        let (progress, rest) = parts.ok_or(ProgressError::Damaged { field })?;
        reader.0 = rest;
        Ok(Self {
            progress: Progress::decode(progress)?,
            receipts: Receipts::read(reader)?,
        })
    }
}
