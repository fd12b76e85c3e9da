//! The Ed25519 keys that sign orders.

use std::fmt;
use std::str::FromStr;

use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// Precedes the signed bytes, so that a signature made for another purpose is never an order.
const CONTEXT: &[u8] = b"sluice order 1\0";

/// What precedes the seed in the PKCS #8 form of an Ed25519 key (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A key that verifies orders. Its text is 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublicKey(pub(crate) [u8; 32]);

/// A key that signs orders.
pub struct SigningKey(Ed25519KeyPair);

impl PublicKey {
    /// The first digits of the key, which name it in logs and in the audit trail.
    pub fn short_name(&self) -> String {
        self.to_string().chars().take(12).collect()
    }

    pub(crate) fn verifies(&self, payload: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, self.0);
        key.verify(&[CONTEXT, payload].concat(), signature).is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.0.iter()).try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

impl FromStr for PublicKey {
    type Err = &'static str;

    /// The error does not repeat the text, which may be a private key.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str =
            "expected a public key of 64 hexadecimal digits, as `sluice fleet key` prints it";
        parse_hexadecimal(text).map(Self).ok_or(EXPECTED)
    }
}

/// Reads 64 hexadecimal digits.
pub(crate) fn parse_hexadecimal(text: &str) -> Option<[u8; 32]> {
    let byte = |pair: &[u8]| {
        let digits = std::str::from_utf8(pair).ok()?;
        u8::from_str_radix(digits, 16).ok()
    };
    if text.len() != 64 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let bytes: Vec<u8> = text.as_bytes().chunks(2).filter_map(byte).collect();
    bytes.try_into().ok()
}

impl SigningKey {
    /// The PKCS #8 form of the key with this random seed.
    pub fn pkcs8_of(seed: &[u8; 32]) -> Vec<u8> {
        [PKCS8_PREFIX, seed.as_slice()].concat()
    }

    /// Reads a key in PKCS #8; `None` if it is not an Ed25519 key.
    pub fn from_pkcs8(bytes: &[u8]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(bytes);
        pair.ok().map(Self)
    }

    /// The key that verifies what this one signs.
    pub fn public_key(&self) -> PublicKey {
        PublicKey(self.0.public_key().as_ref().try_into().unwrap_or_default())
    }

    pub(crate) fn sign(&self, payload: &[u8]) -> Vec<u8> {
        self.0.sign(&[CONTEXT, payload].concat()).as_ref().to_vec()
    }
}
