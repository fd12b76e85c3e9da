//! The preamble of a connection, and frames: two lengths, a postcard header and a raw payload.
//!
//! Invariant         both lengths are checked against the receiver's limits before it allocates.

use std::convert::Infallible;

use kafka_lite::serialize::append_postcard;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// Size of a [`Preamble`].
pub const PREAMBLE_BYTES: usize = 8;

/// Size of the two lengths that start a frame.
pub const PREFIX_BYTES: usize = 8;

const MAGIC: [u8; 4] = *b"SLNK";

/// Version of the preamble, of the TLS keys and of the framing.
const TRANSPORT_VERSION: u8 = 1;

/// Bytes that are not what this format allows.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The connection does not start with the magic bytes.
    #[error("not a Sluice node: the connection starts with \"{}\"", .0.escape_ascii())]
    NotSluice(Vec<u8>),
    /// The preamble is of a later release.
    #[error("transport version {0} is not supported; this node speaks {TRANSPORT_VERSION}")]
    Transport(u8),
    /// A length is above its limit.
    #[error("a frame's {part} of {bytes} bytes is above the limit of {limit}")]
    TooLarge {
        /// `header` or `payload`.
        part: &'static str,
        /// The length.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A header cannot be encoded or decoded.
    #[error("malformed frame header: {0:?}")]
    Header(DeserializerError<UnexpectedEnd, Infallible>),
}

/// The clear text that starts a connection. It lets the listener pass the socket to a shard before
/// TLS starts, and is trusted for nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preamble {
    /// A link between members.
    Link {
        /// The sender's shard.
        shard: u16,
    },
    /// One request and one response, for a node that need not be a member.
    Visit,
    /// The bytes of one client, between members.
    Tunnel {
        /// The sender's shard.
        shard: u16,
    },
}

impl Preamble {
    /// The bytes on the wire.
    pub fn encode(self) -> [u8; PREAMBLE_BYTES] {
        let (kind, shard) = match self {
            Self::Link { shard } => (0, shard),
            Self::Visit => (1, 0),
            Self::Tunnel { shard } => (2, shard),
        };
        let ([first, second, third, fourth], [high, low]) = (MAGIC, shard.to_be_bytes());
        [
            first,
            second,
            third,
            fourth,
            TRANSPORT_VERSION,
            kind,
            high,
            low,
        ]
    }

    /// Reads the first bytes of a connection.
    ///
    /// # Errors
    /// They are not from a node, or from one with another transport.
    pub fn decode(bytes: [u8; PREAMBLE_BYTES]) -> Result<Self, WireError> {
        let [magic @ .., version, kind, high, low] = bytes;
        match (magic, version, kind) {
            (MAGIC, TRANSPORT_VERSION, 0) => Ok(Self::Link {
                shard: u16::from_be_bytes([high, low]),
            }),
            (MAGIC, TRANSPORT_VERSION, 1) => Ok(Self::Visit),
            (MAGIC, TRANSPORT_VERSION, 2) => Ok(Self::Tunnel {
                shard: u16::from_be_bytes([high, low]),
            }),
            (MAGIC, version, _) if version != TRANSPORT_VERSION => {
                Err(WireError::Transport(version))
            }
            _ => Err(WireError::NotSluice(bytes.to_vec())),
        }
    }
}

/// The largest parts of a frame that a receiver accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLimits {
    /// Bytes of the header.
    pub header_bytes: usize,
    /// Bytes of the payload.
    pub payload_bytes: usize,
}

impl FrameLimits {
    /// Greetings, their responses, and beats: a few names and numbers.
    pub const GREETING: Self = Self {
        header_bytes: 1024,
        payload_bytes: 0,
    };

    /// Visits have only a payload: a node's registration, or the list of nodes.
    pub const VISIT: Self = Self {
        header_bytes: 0,
        payload_bytes: 64 * 1024,
    };

    /// The lanes of a shard. The largest header is the call that creates a topic with the most
    /// partitions; the largest payload is the largest batch that the node has memory for.
    pub const fn lane(payload_bytes: usize) -> Self {
        Self {
            header_bytes: 4 * 1024 * 1024,
            payload_bytes,
        }
    }

    /// Checks the size of a frame.
    ///
    /// # Errors
    /// [`WireError::TooLarge`].
    pub fn check(self, size: FrameSize) -> Result<FrameSize, WireError> {
        for (part, bytes, limit) in [
            ("header", size.header_bytes, self.header_bytes),
            ("payload", size.payload_bytes, self.payload_bytes),
        ] {
            if bytes > limit {
                return Err(WireError::TooLarge { part, bytes, limit });
            }
        }
        Ok(size)
    }
}

/// The lengths that start a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameSize {
    /// Bytes of the header.
    pub header_bytes: usize,
    /// Bytes of the payload.
    pub payload_bytes: usize,
}

impl FrameSize {
    /// Reads the start of a frame.
    ///
    /// # Errors
    /// [`WireError::TooLarge`].
    pub fn decode(prefix: [u8; PREFIX_BYTES], limits: FrameLimits) -> Result<Self, WireError> {
        let length = |bytes| usize::try_from(u32::from_be_bytes(bytes)).unwrap_or(usize::MAX);
        let ([header @ .., _, _, _, _], [_, _, _, _, payload @ ..]) = (prefix, prefix);
        limits.check(Self {
            header_bytes: length(header),
            payload_bytes: length(payload),
        })
    }

    /// Header and payload together.
    pub fn total_bytes(self) -> usize {
        self.header_bytes.saturating_add(self.payload_bytes)
    }
}

/// Appends the lengths and the header of a frame; the caller sends the payload after them.
///
/// # Errors
/// A length does not fit its field. `output` is then empty.
pub fn encode_frame(
    output: &mut Vec<u8>,
    header: &impl Serialize,
    payload_bytes: usize,
) -> Result<FrameSize, WireError> {
    let mut bytes = std::mem::take(output);
    let start = bytes.len();
    bytes.extend_from_slice(&[0; PREFIX_BYTES]);
    let mut bytes = append_postcard(bytes, header);
    let header_bytes = bytes.len() - start - PREFIX_BYTES;
    let field = |part, bytes: usize| {
        let limit = usize::try_from(u32::MAX).unwrap_or(usize::MAX);
        let length = u32::try_from(bytes).map_err(|_| WireError::TooLarge { part, bytes, limit });
        length.map(u32::to_be_bytes)
    };
    let lengths = [
        field("header", header_bytes)?,
        field("payload", payload_bytes)?,
    ];
    if let Some(prefix) = bytes.get_mut(start..start + PREFIX_BYTES) {
        prefix.copy_from_slice(lengths.as_flattened());
    }
    *output = bytes;
    Ok(FrameSize {
        header_bytes,
        payload_bytes,
    })
}

/// Decodes a header. Bytes after it are ignored: a later release may append fields.
///
/// # Errors
/// [`WireError::Header`].
pub fn decode<T: DeserializeOwned>(header: &[u8]) -> Result<T, WireError> {
    decode_first(header).map(|(value, _)| value)
}

/// Decodes the first value of a header, and returns the bytes after it.
///
/// # Errors
/// [`WireError::Header`].
pub fn decode_first<T: DeserializeOwned>(header: &[u8]) -> Result<(T, &[u8]), WireError> {
    postcard::take_from_bytes(header).map_err(WireError::Header)
}

#[cfg(test)]
mod tests {
    use super::{FrameLimits, FrameSize, Preamble, WireError, decode, decode_first, encode_frame};
    use crate::link::{Beat, CallId, RequestHeader};

    #[test]
    fn a_preamble_has_the_documented_bytes_and_other_protocols_are_named() {
        let link = Preamble::Link { shard: 258 };
        assert_eq!(&link.encode(), b"SLNK\x01\x00\x01\x02");
        for preamble in [link, Preamble::Visit, Preamble::Tunnel { shard: 258 }] {
            assert_eq!(Preamble::decode(preamble.encode()), Ok(preamble));
        }
        let later = Preamble::decode(*b"SLNK\x02\x00\x00\x00");
        assert_eq!(later, Err(WireError::Transport(2)));
        let error = Preamble::decode(*b"GET /\r\n\xff").unwrap_err().to_string();
        assert!(error.ends_with(r#"starts with "GET /\r\n\xff""#), "{error}");
    }

    #[test]
    fn frames_follow_each_other_with_the_documented_bytes() {
        let mut output = Vec::new();
        encode_frame(&mut output, &Beat { is_draining: true }, 0).unwrap();
        let call = CallId {
            shard: 2,
            number: 300,
        };
        let header = RequestHeader { call, kind: 20 };
        encode_frame(&mut output, &(header, "a"), 258).unwrap();
        let (beat, request) = output.split_at(9);
        assert_eq!(beat, [0, 0, 0, 1, 0, 0, 0, 0, 1]);
        assert_eq!(request, [0, 0, 0, 6, 0, 0, 1, 2, 2, 0xac, 2, 20, 1, b'a']);
        let (first, rest) = decode_first::<RequestHeader>(&request[8..]).unwrap();
        assert_eq!((first, decode(rest)), (header, Ok("a".to_owned())));
        decode::<RequestHeader>(&request[8..10]).unwrap_err();
    }

    #[test]
    fn a_length_above_the_limit_is_refused() {
        let limits = FrameLimits::lane(256);
        let size = FrameSize::decode([0, 0x40, 0, 0, 0, 0, 1, 0], limits).unwrap();
        assert_eq!((size.header_bytes, size.payload_bytes), (4 << 20, 256));
        for (prefix, part) in [
            ([0, 0x40, 0, 1, 0, 0, 0, 0], "header of 4194305"),
            ([0, 0, 0, 0, 0, 0, 1, 1], "payload of 257"),
        ] {
            let error = FrameSize::decode(prefix, limits).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
