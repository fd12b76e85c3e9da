//! What a certificate says: its user, its host names, its key and its expiry.
//!
//! What it is not    verification, which is left to TLS.
//! Source            RFC 5280 §4.1.

use std::net::IpAddr;

use crate::der::{Element, OBJECT_IDENTIFIER, SEQUENCE, elements};
use crate::user::check_name;

const EXPLICIT_VERSION: u8 = 0xa0;
const EXPLICIT_EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// 2.5.4.3
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// 2.5.29.17
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

/// UTF8String, PrintableString, TeletexString and IA5String.
const STRINGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

/// Kinds of keys that TLS here cannot use, by their encoded object identifier.
const UNSUPPORTED_KEYS: [(&[u8], &str); 7] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "a P-521 key"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "a secp256k1 key"),
    (
        b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01",
        "a Brainpool key",
    ),
    (
        b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01",
        "a key with explicit curve parameters",
    ),
    (
        b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a",
        "an RSA-PSS key",
    ),
    (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "a DSA key"),
    (b"\x06\x03\x2b\x65\x71", "an Ed448 key"),
];

/// The fields of a certificate.
#[derive(Clone, Copy, Debug)]
pub struct Certificate<'a> {
    /// The content of the serial number.
    pub serial: &'a [u8],
    /// The content of the issuer's name.
    pub issuer: &'a [u8],
    /// The content of the subject's name.
    pub subject: &'a [u8],
    validity: Element<'a>,
    public_key: Element<'a>,
    extensions: Element<'a>,
}

impl<'a> Certificate<'a> {
    /// Reads a certificate in DER.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = elements(der).next()?.children().next()?;
        let mut fields = signed
            .children()
            .skip_while(|one| one.tag == EXPLICIT_VERSION);
        Some(Self {
            serial: fields.next()?.content,
            // After the signature algorithm.
            issuer: fields.nth(1)?.content,
            validity: fields.next()?,
            subject: fields.next().filter(|one| one.tag == SEQUENCE)?.content,
            public_key: fields.next()?,
            extensions: fields
                .find(|one| one.tag == EXPLICIT_EXTENSIONS)
                .unwrap_or_default(),
        })
    }

    /// The common name; `None` unless there is exactly one usable name.
    #[must_use]
    pub fn common_name(&self) -> Option<&'a str> {
        let attributes = elements(self.subject).flat_map(Element::children);
        let mut names = attributes.filter_map(|attribute| value_of(attribute, COMMON_NAME));
        let first = names.next()?;
        let name = std::str::from_utf8(first.content).ok()?;
        let is_usable = STRINGS.contains(&first.tag) && check_name(name).is_ok();
        (is_usable && names.next().is_none()).then_some(name)
    }

    /// The DNS names and IP addresses of its subjectAltName.
    pub fn hosts(&self) -> impl Iterator<Item = String> + use<'a> {
        let extensions = self.extensions.children().flat_map(Element::children);
        let values = extensions.filter_map(|extension| value_of(extension, SUBJECT_ALT_NAME));
        let names = values
            .flat_map(Element::children)
            .flat_map(Element::children);
        names.filter_map(|name| match name.tag {
            DNS_NAME => String::from_utf8(name.content.to_vec()).ok(),
            IP_ADDRESS => {
                let short = <[u8; 4]>::try_from(name.content).map(IpAddr::from);
                let address =
                    short.or_else(|_| <[u8; 16]>::try_from(name.content).map(IpAddr::from));
                address.ok().map(|address| address.to_string())
            }
            _ => None,
        })
    }

    /// The start of its validity, in seconds since 1970.
    #[must_use]
    pub fn start_seconds(&self) -> Option<u64> {
        self.validity.children().next()?.seconds()
    }

    /// The end of its validity, in seconds since 1970.
    #[must_use]
    pub fn expiry_seconds(&self) -> Option<u64> {
        self.validity.children().nth(1)?.seconds()
    }

    /// The whole SubjectPublicKeyInfo.
    #[must_use]
    pub const fn public_key_info(&self) -> &'a [u8] {
        self.public_key.encoded
    }

    /// The content of the key's algorithm identifier, and the key.
    #[must_use]
    pub fn public_key(&self) -> Option<(&'a [u8], &'a [u8])> {
        let mut parts = self.public_key.children();
        Some((parts.next()?.content, parts.next()?.bits()?))
    }
}

/// The value of an attribute or an extension, if it has this identifier.
fn value_of<'a>(pair: Element<'a>, identifier: &[u8]) -> Option<Element<'a>> {
    let mut parts = pair.children();
    let first = parts.next()?;
    (first.tag == OBJECT_IDENTIFIER && first.content == identifier).then(|| parts.last())?
}

/// The user that a client certificate in DER names; see [`Certificate::common_name`].
#[must_use]
pub fn common_name(certificate: &[u8]) -> Option<&str> {
    Certificate::parse(certificate)?.common_name()
}

/// Names the kind of a public or private key in DER, such as `a P-521 key`, if it is a known one
/// that TLS here cannot use.
#[must_use]
pub fn unsupported_key(der: &[u8]) -> Option<&'static str> {
    let contains = |identifier: &[u8]| der.windows(identifier.len()).any(|part| part == identifier);
    let found = UNSUPPORTED_KEYS
        .iter()
        .find(|(identifier, _)| contains(identifier));
    found.map(|(_, kind)| *kind)
}

/// The indexes of a chain in the order that TLS wants: `leaf`, its issuers, then the rest.
#[must_use]
pub fn chain_order(chain: &[Certificate<'_>], leaf: usize) -> Vec<usize> {
    let mut rest: Vec<(usize, &Certificate<'_>)> = chain.iter().enumerate().collect();
    let (mut order, mut next) = (Vec::new(), Some(leaf).filter(|leaf| *leaf < chain.len()));
    while let Some(position) = next {
        let (index, certificate) = rest.remove(position);
        order.push(index);
        next = rest
            .iter()
            .position(|(_, one)| one.subject == certificate.issuer);
    }
    order.extend(rest.iter().map(|(index, _)| index));
    order
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{Certificate, chain_order, common_name};
    use crate::der::tests::element;

    /// Attributes by the last number of their identifier: 3 is the common name.
    pub(crate) fn name(attributes: &[(u8, &str)]) -> Vec<u8> {
        let set = |(number, text): &(u8, &str)| {
            let pair = [&[6, 3, 0x55, 4, *number], &*element(0x0c, text.as_bytes())].concat();
            element(0x31, &element(0x30, &pair))
        };
        element(0x30, &attributes.iter().flat_map(set).collect::<Vec<_>>())
    }

    pub(crate) fn certificate(issuer: &str, serial: u8, subject: &[(u8, &str)]) -> Vec<u8> {
        let (head, empty) = (vec![0xa0, 0, 2, 1, serial, 0x30, 0], vec![0x30, 0]);
        let fields = [
            head,
            name(&[(3, issuer)]),
            empty.clone(),
            name(subject),
            empty,
        ];
        element(0x30, &element(0x30, &fields.concat()))
    }

    #[test]
    fn the_subject_needs_exactly_one_usable_common_name() {
        let good = certificate("issuer", 7, &[(10, "plant"), (3, "sensor-1")]);
        assert_eq!(common_name(&good), Some("sensor-1"));
        assert!((0..good.len()).all(|end| common_name(&good[..end]).is_none()));
        for subject in [
            &[(10, "plant")][..],
            &[(3, "a"), (3, "root")],
            &[(3, "root\0x")],
        ] {
            let bad = certificate("issuer", 7, subject);
            assert_eq!(common_name(&bad), None, "{subject:?}");
        }
    }

    #[test]
    fn a_chain_is_ordered_from_the_leaf_to_the_root() {
        let links = [
            ("root", "root"),
            ("x", "stray"),
            ("root", "middle"),
            ("middle", "leaf"),
        ];
        let all = links.map(|(issuer, subject)| certificate(issuer, 1, &[(3, subject)]));
        let chain = all.each_ref().map(|one| Certificate::parse(one).unwrap());
        assert_eq!(chain_order(&chain, 3), [3, 2, 0, 1]);
    }
}
