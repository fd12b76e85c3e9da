//! EC private keys without their public key.
//!
//! That field is optional, and Java's keytool leaves it out. TLS here needs it, so it is taken from
//! a certificate. Whoever uses the result checks that the two belong together.
//!
//! Source: RFC 5915 §3, RFC 5208 §5.

use x509_parser::asn1_rs::{Class, Tag};

use crate::certificate::{Certificate, content, elements};

/// The sizes of a private key on P-256 and P-384.
const SCALAR_BYTES: [usize; 2] = [32, 48];

const PUBLIC_KEY_TAG: Tag = Tag(1);

/// An EC private key that lacks its public key.
pub struct PrivateScalar<'a>(&'a [u8]);

impl<'a> PrivateScalar<'a> {
    /// Reads SEC 1 or PKCS #8 in DER. `None` for every other key, also for a complete one.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut fields = content(der)?;
        // In PKCS #8, the version and the algorithm precede the key in SEC 1.
        if elements(fields).nth(1)?.tag() == Tag::Sequence {
            fields = content(elements(fields).nth(2)?.data)?;
        }
        let scalar = elements(fields).nth(1)?;
        let has_public_key = elements(fields)
            .any(|field| field.class() == Class::ContextSpecific && field.tag() == PUBLIC_KEY_TAG);
        let is_scalar =
            scalar.tag() == Tag::OctetString && SCALAR_BYTES.contains(&scalar.data.len());
        (is_scalar && !has_public_key).then_some(Self(scalar.data))
    }

    /// The key in SEC 1, with the public key of a certificate. `None` if that is too long for it.
    #[must_use]
    pub fn with_public_key_of(&self, certificate: &Certificate<'_>) -> Option<Vec<u8>> {
        let (_algorithm, point) = certificate.public_key()?;
        let version = element(0x02, &[1])?;
        let scalar = element(0x04, self.0)?;
        // The first byte of a BIT STRING counts its unused bits.
        let bits = element(0x03, &[&[0], point].concat())?;
        let public_key = element(0xa1, &bits)?;
        element(0x30, &[version, scalar, public_key].concat())
    }
}

/// An element in DER; `None` above 255 bytes.
fn element(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    Some(match u8::try_from(content.len()).ok()? {
        length @ ..0x80 => [&[tag, length], content].concat(),
        length => [&[tag, 0x81, length], content].concat(),
    })
}
