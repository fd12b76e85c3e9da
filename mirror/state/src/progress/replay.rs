//! The stored request to send a range of a partition again.
//!
//! Layout            kind 10 of `docs/formats/mirror-state.md`.

use super::{ProgressError, Reader, VERSION, Writer};

/// The latest replay of one lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replay {
    /// Leader epoch of the source partition under which this was written.
    pub leader_epoch: i32,
    /// First source offset that is sent again.
    pub first_offset: i64,
    /// Exclusive end of those offsets. The receipts name the ones in between that are skipped.
    pub end_offset: i64,
    /// The stored cursor was set back. Until this is durable, the lane builds no batch.
    pub is_rewound: bool,
}

impl Replay {
    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        out.number(&self.leader_epoch.to_be_bytes());
        out.number(&self.first_offset.to_be_bytes());
        out.number(&self.end_offset.to_be_bytes());
        out.number(&[u8::from(self.is_rewound)]);
        out.0
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(value: &[u8]) -> Result<Self, ProgressError> {
        let mut reader = Reader(value);
        reader.version()?;
        let replay = Self {
            leader_epoch: i32::from_be_bytes(reader.take("leader epoch")?),
            first_offset: i64::from_be_bytes(reader.take("first offset")?),
            end_offset: i64::from_be_bytes(reader.take("end offset")?),
            is_rewound: reader.byte("state")? != 0,
        };
        reader.end()?;
        match (0..=replay.end_offset).contains(&replay.first_offset) {
            true => Ok(replay),
            false => Err(ProgressError::Damaged { field: "offsets" }),
        }
    }
}
