//! What a mirror has used of its month, as it is written down.
//!
//! Layout            kind 2 of `docs/formats/mirror-state.md`.

use serde::{Deserialize, Serialize};

use super::{ProgressError, Reader, VERSION, Writer};

/// Bytes of the present month.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Months since 1970 (UTC); `None` before a synchronised clock was seen.
    pub month: Option<i64>,
    /// Bytes sent and received in it.
    pub bytes: u64,
}

/// What the other shards of a cluster use of a mirror's link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Their bytes in the latest month that any of them knows.
    pub others: Usage,
    /// How many of them run.
    pub other_writers: u64,
    /// How many of them have records to send.
    pub other_senders: u64,
}

impl Usage {
    /// The bytes of the value.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer(vec![VERSION]);
        out.number(&self.month.unwrap_or(-1).to_be_bytes());
        out.number(&self.bytes.to_be_bytes());
        out.0
    }

    /// Reads a value.
    ///
    /// # Errors
    /// [`ProgressError`].
    pub fn decode(value: &[u8]) -> Result<Self, ProgressError> {
        let mut reader = Reader(value);
        reader.version()?;
        let month = i64::from_be_bytes(reader.take("month")?);
        let bytes = u64::from_be_bytes(reader.take("bytes")?);
        reader.end()?;
        Ok(Self {
            month: (month >= 0).then_some(month),
            bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Usage;

    #[test]
    fn usage_comes_back_and_every_cut_is_an_error() {
        for month in [None, Some(682)] {
            let usage = Usage {
                month,
                bytes: 7 << 30,
            };
            let value = usage.encode();
            assert_eq!(Usage::decode(&value), Ok(usage));
            for end in 0..value.len() {
                assert!(Usage::decode(&value[..end]).is_err(), "{end}");
            }
        }
    }
}
