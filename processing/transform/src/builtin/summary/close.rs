//! What `summary` stores: which readings have been summarised, and which are being summarised.
//!
//! Layout            `docs/formats/transforms.md`.

use std::collections::BTreeMap;

use crate::state::take;

/// A division of the readings below an offset into summarised and open ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Close {
    /// The offset up to which the input had been read.
    pub(super) cut: i64,
    /// The readings with an earlier timestamp are summarised, or all with [`i64::MAX`].
    pub(super) time_ms: i64,
    /// The start of the interval that the clock was in.
    pub(super) clock_ms: i64,
}

impl Close {
    /// The state of a transform that begins at this offset.
    pub(super) fn initial(offset: i64) -> Self {
        Self {
            cut: offset,
            time_ms: i64::MIN,
            clock_ms: i64::MIN,
        }
    }

    /// Whether it summarises a reading below the cut with this timestamp.
    pub(super) fn includes(&self, timestamp: i64) -> bool {
        timestamp < self.time_ms || self.time_ms == i64::MAX
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        for number in [self.cut, self.time_ms, self.clock_ms] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            cut: i64::from_be_bytes(take(rest)?),
            time_ms: i64::from_be_bytes(take(rest)?),
            clock_ms: i64::from_be_bytes(take(rest)?),
        })
    }
}

/// The state in a checkpoint.
pub(super) struct Stored {
    /// The last close whose summaries are committed.
    pub(super) last: Close,
    /// The next one, whose summaries may be written in part, and the variables that they have.
    pub(super) pending: Option<(Close, BTreeMap<String, String>)>,
}

impl Stored {
    #[expect(clippy::expect_used, reason = "it cannot fail")]
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        self.last.encode(bytes);
        if let Some((close, variables)) = &self.pending {
            close.encode(bytes);
            serde_json::to_writer(bytes, variables).expect("its map has text keys");
        }
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let last = Close::decode(&mut bytes)?;
        let pending = match bytes.is_empty() {
            true => None,
            false => Some((
                Close::decode(&mut bytes)?,
                serde_json::from_slice(bytes).ok()?,
            )),
        };
        Some(Self { last, pending })
    }
}
