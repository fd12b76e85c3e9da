//! The order that carries a bundle: signed by the operator, and encrypted for one node.
//!
//! Layout            docs/formats/fleet-orders.md

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::bundle::Bundle;
use crate::key::{PublicKey, SigningKey, parse_hexadecimal};
use crate::limits::{BUNDLE_ORDER_BYTES_MAX, ORDERED_ARCHIVE_BYTES_MAX};
use crate::order::{Order, Rejection, split_signature, verify_payload};
use crate::rollout::Stage;

/// The record key of the orders for a node.
pub fn record_key(node: &str) -> String {
    format!("bundle.{node}")
}

/// The record key of their results.
pub fn result_key(node: &str) -> String {
    format!("bundle.{node}.result")
}

/// The key in a node's `site/order.secret`.
pub struct Secret(LessSafeKey);

/// The part of the order that the centre can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The site's `fleet.site`.
    pub site: String,
    /// The key of the record.
    pub key: String,
    /// As [`Order::serial`].
    pub serial: u64,
    /// The serial of the bundle.
    pub bundle: u64,
    /// As [`Order::rollout`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Stage>,
}

/// An order whose signature has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleOrder {
    /// What it says in clear text.
    pub header: Header,
    /// The key that signed it.
    pub signer: PublicKey,
    payload: Vec<u8>,
}

impl Secret {
    /// Reads 64 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &parse_hexadecimal(text.trim())?).ok()?;
        Some(Self(LessSafeKey::new(key)))
    }

    /// The nonce, followed by `plain` after gzip and encryption.
    pub(crate) fn encrypt(
        &self,
        associated: &[u8],
        nonce: [u8; NONCE_LEN],
        plain: &[u8],
    ) -> Option<Vec<u8>> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(plain).ok()?;
        let mut body = encoder.finish().ok()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        let sealed = (self.0).seal_in_place_append_tag(unique, Aad::from(associated), &mut body);
        sealed.ok()?;
        Some([nonce.as_slice(), &body].concat())
    }

    /// The bytes of [`Self::encrypt`] before their encryption, which are still compressed.
    pub(crate) fn decrypt(&self, associated: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut body = sealed.to_vec();
        let plain = (self.0).open_in_place(nonce, Aad::from(associated), &mut body);
        let length = plain.ok()?.len();
        body.truncate(length);
        Some(body)
    }
}

/// The first line of a payload, and what follows it.
fn split_header(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = payload.splitn(2, |byte| *byte == b'\n');
    parts.next().zip(parts.next())
}

impl Header {
    /// The value of the record that carries `archive`. `nonce` must be random.
    /// `None` if the archive is too large.
    pub fn seal(
        &self,
        archive: &[u8],
        secret: &Secret,
        nonce: [u8; NONCE_LEN],
        key: &SigningKey,
    ) -> Option<Vec<u8>> {
        let header = serde_json::to_vec(self).ok()?;
        let sealed = secret.encrypt(&header, nonce, archive)?;
        let value = Order::sign_payload(&[header.as_slice(), b"\n", &sealed].concat(), key);
        let fits = archive.len() <= ORDERED_ARCHIVE_BYTES_MAX;
        (fits && value.len() <= BUNDLE_ORDER_BYTES_MAX).then_some(value)
    }

    /// The header of a record, for a reader that has no public key and only displays it.
    pub fn read_unverified(value: &[u8]) -> Option<Self> {
        Self::of_payload(split_signature(value)?.1)
    }

    fn of_payload(payload: &[u8]) -> Option<Self> {
        let header: Self = serde_json::from_slice(split_header(payload)?.0).ok()?;
        (header.serial > 0).then_some(header)
    }
}

impl BundleOrder {
    /// Reads the value of a record. Nothing is parsed before the signature has been verified.
    ///
    /// # Errors
    /// The value is not an order that one of `keys` has signed for this site and node.
    pub fn verify(
        value: &[u8],
        keys: &[PublicKey],
        site: &str,
        node: &str,
    ) -> Result<Self, Rejection> {
        if value.len() > BUNDLE_ORDER_BYTES_MAX {
            return Err(Rejection::Oversized);
        }
        let (payload, signer) = verify_payload(value, keys)?;
        let header = Header::of_payload(payload).ok_or(Rejection::Malformed)?;
        if header.site != site || header.key != record_key(node) {
            return Err(Rejection::Foreign);
        }
        Ok(Self {
            header,
            signer,
            payload: payload.to_vec(),
        })
    }

    /// Decrypts and reads the bundle.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn open(&self, secret: &Secret) -> Result<Bundle, String> {
        let compressed = self.decrypt(secret).ok_or(
            "this gateway has another site/order.secret; make the bundle in the site's original \
             directory, or install it with `sluice site join`",
        )?;
        let mut archive = Vec::new();
        let mut decoder = GzDecoder::new(&*compressed).take(ORDERED_ARCHIVE_BYTES_MAX as u64);
        let read = decoder.read_to_end(&mut archive);
        read.map_err(|error| format!("it cannot be decompressed: {error}"))?;
        let (bundle, manifest) = Bundle::decode(&archive)?;
        if manifest.serial != self.header.bundle
            || record_key(manifest.node_name()) != self.header.key
        {
            return Err("it is not the bundle that its order names".to_owned());
        }
        Ok(bundle)
    }

    fn decrypt(&self, secret: &Secret) -> Option<Vec<u8>> {
        let (header, rest) = split_header(&self.payload)?;
        secret.decrypt(header, rest)
    }
}
