//! The copy as the value of a record: a clear header, and the encrypted contents.

use std::io::Read;

use flate2::read::GzDecoder;
use kafka_lite::serialize::to_postcard;
use ring::aead::NONCE_LEN;

use super::{Checkpoint, Contents, FORMAT, Origin};
use crate::limits::{COPY_BYTES_MAX, COPY_CONTENTS_BYTES_MAX};
use crate::renewal::Secret;

/// The key of the record.
pub const RECORD_KEY: &str = "copy";

/// It keeps a copy and a renewal apart, which have the same secret.
const LABEL: &[u8] = b"sluice copy 1\0";

const HEADER_BYTES: usize = 10;

/// The part that the centre, and a card with another secret, can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Rises with each copy of the site.
    pub counter: u64,
    /// The latest [`Origin`] among the redactions.
    pub origin: Origin,
}

/// What the topic has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// No copy.
    Missing,
    /// One that has another secret or format, or was altered. Its header is not verified.
    Unreadable(Option<Header>),
    /// A verified copy after which the site has run a release that does not update it.
    Outdated(Header),
    /// A verified copy with its counter.
    Readable(u64, Contents),
}

impl Header {
    fn encode(self) -> Vec<u8> {
        let origin = match self.origin {
            Origin::Bundle => 0,
            Origin::Order => 1,
            Origin::Site => 2,
        };
        [[FORMAT].as_slice(), &self.counter.to_be_bytes(), &[origin]].concat()
    }

    /// The header of a record's value, without any verification.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (counter, rest) = value.strip_prefix(&[FORMAT])?.split_first_chunk::<8>()?;
        let origin = match rest.first()? {
            0 => Origin::Bundle,
            1 => Origin::Order,
            _ => Origin::Site,
        };
        let counter = u64::from_be_bytes(*counter);
        Some(Self { counter, origin })
    }

    /// A counter that is not verified cannot use up the numbers.
    pub(super) fn bounded_counter(self) -> u64 {
        self.counter.min(u32::MAX.into())
    }
}

impl Checkpoint {
    /// The record that the gateway stores before this checkpoint, and that reaches the centre only
    /// after a rollback. It is a copy without a body.
    pub fn rollback_marker(&self) -> Vec<u8> {
        let (counter, origin) = (self.counter, Origin::Bundle);
        Header { counter, origin }.encode()
    }
}

fn associated_data(header: &[u8], site: &str) -> Vec<u8> {
    [LABEL, header, site.as_bytes()].concat()
}

impl Contents {
    /// The value of the record. `nonce` must be random. Users and ACLs that do not fit are left
    /// out, so that the next card still gets the settings. `None` if the rest is too large.
    pub fn seal(
        &self,
        counter: u64,
        site: &str,
        secret: &Secret,
        nonce: [u8; NONCE_LEN],
    ) -> Option<Vec<u8>> {
        let origin = self.origin();
        let header = Header { counter, origin }.encode();
        let seal = |contents: &Self| {
            let plain = to_postcard(contents);
            if plain.len() > COPY_CONTENTS_BYTES_MAX {
                return None;
            }
            let sealed = secret.encrypt(&associated_data(&header, site), nonce, &plain)?;
            let value = [header.as_slice(), &sealed].concat();
            (value.len() <= COPY_BYTES_MAX).then_some(value)
        };
        // Only one result leaves this function, so the nonce is used once.
        seal(self).or_else(|| {
            seal(&Self {
                access: None,
                ..self.clone()
            })
        })
    }
}

impl Stored {
    /// Reads the last value of the record in the topic of `site`.
    pub fn open(value: Option<&[u8]>, site: &str, secret: Option<&Secret>) -> Self {
        let Some(value) = value else {
            return Self::Missing;
        };
        let header = Header::decode(value);
        let contents = secret.and_then(|secret| decrypt(value, site, secret));
        match header.zip(contents) {
            Some((header, contents)) => Self::Readable(header.counter, contents),
            None => Self::Unreadable(header),
        }
    }

    /// Its counter; 0 if there is none.
    pub(super) fn counter(&self) -> u64 {
        match self {
            Self::Missing | Self::Unreadable(None) => 0,
            Self::Unreadable(Some(header)) => header.bounded_counter(),
            Self::Outdated(Header { counter, .. }) | Self::Readable(counter, _) => *counter,
        }
    }
}

fn decrypt(value: &[u8], site: &str, secret: &Secret) -> Option<Contents> {
    let (header, sealed) = value.split_at_checked(HEADER_BYTES)?;
    let compressed = secret.decrypt(&associated_data(header, site), sealed)?;
    let mut plain = Vec::new();
    let mut decoder = GzDecoder::new(&*compressed).take(COPY_CONTENTS_BYTES_MAX as u64);
    decoder.read_to_end(&mut plain).ok()?;
    postcard::from_bytes(&plain).ok()
}
