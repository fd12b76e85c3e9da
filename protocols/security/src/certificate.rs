//! What a certificate says: its user, its host names, its key and its expiry.
//!
//! What it is not    verification, which is left to TLS.
//! Invariants        1. whatever TLS accepts is read, since a revoked certificate must not go
//!                      unnoticed. `X509Certificate` refuses more, such as an empty set in a name,
//!                      so each field is given to its own parser only when it is needed.
//! Source            RFC 5280 §4.1.

use std::net::IpAddr;

use x509_parser::asn1_rs::{Any, Class, DerParser, FromDer, SequenceIterator, SetOf, Tag};
use x509_parser::error::X509Error;
use x509_parser::extensions::{GeneralName, SubjectAlternativeName, X509ExtensionParser};
use x509_parser::nom::combinator::complete;
use x509_parser::nom::multi::many0;
use x509_parser::oid_registry::{OID_X509_COMMON_NAME, OID_X509_EXT_SUBJECT_ALT_NAME};
use x509_parser::time::ASN1Time;
use x509_parser::x509::AttributeTypeAndValue;

use crate::user::check_name;

const EXTENSIONS_TAG: Tag = Tag(3);

/// UTF8String, PrintableString, TeletexString and IA5String.
const STRING_TAGS: [&[u8]; 4] = [&[0x0c], &[0x13], &[0x14], &[0x16]];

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
    /// The content of the SubjectPublicKeyInfo.
    pub public_key_info: &'a [u8],
    validity: &'a [u8],
    extensions: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Reads a certificate in DER.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = content(content(der)?)?;
        let is_version = |field: &Any<'_>| field.class() == Class::ContextSpecific;
        let mut fields = elements(signed).skip_while(is_version);
        Some(Self {
            serial: fields.next()?.data,
            // After the signature algorithm.
            issuer: fields.nth(1)?.data,
            validity: fields.next()?.data,
            subject: fields
                .next()
                .filter(|field| field.tag() == Tag::Sequence)?
                .data,
            public_key_info: fields.next()?.data,
            extensions: fields
                .find(|field| field.tag() == EXTENSIONS_TAG)
                .and_then(|field| content(field.data))
                .unwrap_or_default(),
        })
    }

    /// The common name; `None` unless there is exactly one usable name.
    #[must_use]
    pub fn common_name(&self) -> Option<&'a str> {
        type Attributes<'a> = SetOf<AttributeTypeAndValue<'a>>;
        let sets = SequenceIterator::<Attributes<'a>, DerParser, X509Error>::new(self.subject);
        let sets: Vec<_> = sets.collect::<Result<_, _>>().ok()?;
        let attributes = sets.iter().flat_map(|set| set.iter());
        let mut names = attributes.filter(|name| *name.attr_type() == OID_X509_COMMON_NAME);
        let value = names.next()?.attr_value();
        let name = std::str::from_utf8(value.data).ok()?;
        let is_usable = STRING_TAGS.contains(&value.header.raw_tag()?) && check_name(name).is_ok();
        (is_usable && names.next().is_none()).then_some(name)
    }

    /// The DNS names and IP addresses of its subjectAltName.
    pub fn hosts(&self) -> impl Iterator<Item = String> + use<'a> {
        let parser = X509ExtensionParser::new().with_deep_parse_extensions(false);
        let extensions = many0(complete(parser))(self.extensions)
            .unwrap_or_default()
            .1;
        let names = extensions
            .into_iter()
            .filter(|extension| extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME)
            .filter_map(|extension| SubjectAlternativeName::from_der(extension.value).ok())
            .flat_map(|(_, value)| value.general_names);
        names.filter_map(|name| {
            if let GeneralName::DNSName(host) = name {
                return Some(host.to_owned());
            }
            let GeneralName::IPAddress(bytes) = name else {
                return None;
            };
            let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        })
    }

    /// The start of its validity, in seconds since 1970.
    #[must_use]
    pub fn start_seconds(&self) -> Option<u64> {
        seconds(self.validity)
    }

    /// The end of its validity, in seconds since 1970.
    #[must_use]
    pub fn expiry_seconds(&self) -> Option<u64> {
        let (expiry, _start) = Any::from_der(self.validity).ok()?;
        seconds(expiry)
    }

    /// Whether it certifies this SubjectPublicKeyInfo.
    #[must_use]
    pub fn has_public_key(&self, der: &[u8]) -> bool {
        content(der) == Some(self.public_key_info)
    }

    /// The content of the key's algorithm identifier, and the key.
    #[must_use]
    pub fn public_key(&self) -> Option<(&'a [u8], &'a [u8])> {
        algorithm_and_bits(self.public_key_info)
    }
}

/// The elements in the content of a sequence, up to the first that is malformed.
pub(crate) fn elements(content: &[u8]) -> impl Iterator<Item = Any<'_>> {
    SequenceIterator::<Any<'_>, DerParser>::new(content).map_while(Result::ok)
}

/// The first element, without its tag and length.
pub(crate) fn content(der: &[u8]) -> Option<&[u8]> {
    Some(Any::from_der(der).ok()?.1.data)
}

/// The content of an algorithm identifier, and the bytes of the key or signature that follows it.
pub(crate) fn algorithm_and_bits(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (bits, algorithm) = Any::from_der(der).ok()?;
    // The first byte of a BIT STRING counts its unused bits.
    Some((algorithm.data, content(bits)?.strip_prefix(&[0])?))
}

/// A time as seconds since 1970; an earlier one is 0.
pub(crate) fn seconds(der: &[u8]) -> Option<u64> {
    let (_, time) = ASN1Time::from_der(der).ok()?;
    Some(u64::try_from(time.timestamp()).unwrap_or(0))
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

    /// Ed25519.
    pub(crate) const ALGORITHM: &[u8] = &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70];

    /// With a length that is longer than DER allows.
    pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        [&[tag, 0x82], &length, content].concat()
    }

    /// `number` ends its identifier: 3 is the common name.
    fn attribute(number: u8, tag: u8, text: &[u8]) -> Vec<u8> {
        element(
            0x30,
            &[&[6, 3, 0x55, 4, number], &*element(tag, text)].concat(),
        )
    }

    pub(crate) fn name(attributes: &[(u8, &str)]) -> Vec<u8> {
        let set =
            |(number, text): &(u8, &str)| element(0x31, &attribute(*number, 0x0c, text.as_bytes()));
        element(0x30, &attributes.iter().flat_map(set).collect::<Vec<_>>())
    }

    pub(crate) fn time(text: &str) -> Vec<u8> {
        element(if text.len() < 15 { 0x17 } else { 0x18 }, text.as_bytes())
    }

    pub(crate) fn signed(fields: &[&[u8]]) -> Vec<u8> {
        let parts = [&element(0x30, &fields.concat()), ALGORITHM, &[3, 2, 0, 9]];
        element(0x30, &parts.concat())
    }

    /// A certificate of version 1.
    fn with_fields(issuer: &str, serial: &[u8], expiry: &str, subject: &[u8]) -> Vec<u8> {
        signed(&[
            &element(2, serial),
            ALGORITHM,
            &name(&[(3, issuer)]),
            &element(0x30, &[time("700101000001Z"), time(expiry)].concat()),
            subject,
            &element(0x30, &[ALGORITHM, &[3, 2, 0, 7]].concat()),
        ])
    }

    pub(crate) fn certificate(issuer: &str, serial: u8, subject: &[(u8, &str)]) -> Vec<u8> {
        with_fields(issuer, &[serial], "300101000000Z", &name(subject))
    }

    #[test]
    fn unusual_serial_numbers_and_dates_are_read() {
        for (serial, expiry, seconds) in [
            (&[0][..], "500101000000Z", Some(0)),
            (&[0xff, 0x80], "19010101000000Z", Some(0)),
            (&[0, 0, 7], "7001010001Z", Some(60)),
            (&[0x7f; 40], "491231235959Z", Some(2_524_607_999)),
            (&[1], "99991231235959Z", Some(253_402_300_799)),
            (&[1], "260230000000Z", None),
        ] {
            let der = with_fields("issuer", serial, expiry, &name(&[]));
            let fields = Certificate::parse(&der).unwrap();
            assert_eq!(fields.serial, serial);
            assert_eq!(fields.start_seconds(), Some(1));
            assert_eq!(fields.expiry_seconds(), seconds);
            assert_eq!(fields.issuer, &name(&[(3, "issuer")])[4..]);
            assert_eq!(fields.public_key(), Some((&ALGORITHM[2..], &[7][..])));
        }
    }

    #[test]
    fn the_common_name_is_found_in_unusual_subjects() {
        let common = |tag, text: &str| attribute(3, tag, text.as_bytes());
        let universal = attribute(10, 0x1c, b"\0\0\0o");
        for (sets, expected) in [
            (vec![common(0x13, "not_printable@")], Some("not_printable@")),
            (vec![common(0x14, "Köln")], Some("Köln")),
            (vec![common(0x16, "a")], Some("a")),
            (vec![[universal, common(0x0c, "a")].concat()], Some("a")),
            (vec![vec![], common(0x0c, "a")], Some("a")),
            (vec![common(0x0c, "a"), vec![], common(0x0c, "b")], None),
            (
                vec![[common(0x0c, "a"), common(0x1e, "\0b")].concat()],
                None,
            ),
            (vec![common(0x12, "12")], None),
            (vec![common(0x8c, "a")], None),
        ] {
            let subject: Vec<u8> = sets.iter().flat_map(|set| element(0x31, set)).collect();
            let der = with_fields("issuer", &[1], "300101000000Z", &element(0x30, &subject));
            assert_eq!(common_name(&der), expected, "{sets:?}");
        }
    }

    /// A peer's certificates are read before they are verified.
    #[test]
    fn no_wrong_byte_causes_a_panic_or_a_read_beyond_the_name() {
        let subject = name(&[(10, "plant"), (3, "sensor-1")]);
        let good = with_fields("issuer", &[1], "20500101000000Z", &subject);
        for index in 0..good.len() {
            for byte in 0..=u8::MAX {
                let mut bad = good.clone();
                bad[index] = byte;
                let fields = Certificate::parse(&bad);
                let dated = fields.filter(|fields| fields.expiry_seconds().is_some());
                let name = dated.and_then(|fields| fields.common_name());
                assert!(name.is_none_or(|name| name.len() <= 8), "{index} {byte}");
            }
        }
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
