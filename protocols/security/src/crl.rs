//! Certificate revocation lists, and the set of certificates that they revoke.
//!
//! Invariants        1. no date of a list is compared with a clock: a list that is overdue still
//!                      applies, and locks nobody else out.
//! Source            RFC 5280 §5.1; versions 1 and 2.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};

use crate::certificate::Certificate;
use crate::der::{Element, INTEGER, SEQUENCE, elements};

/// The start of a SHA-256 hash.
type Hash = [u8; 16];

/// Identifies a certificate as a revocation list does, in a fixed size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateId {
    issuer: Hash,
    serial: Hash,
}

/// The fields of a list, whose signature is not verified yet.
#[derive(Clone, Copy, Debug)]
pub struct RevocationList<'a> {
    /// The content of the issuer's name.
    pub issuer: &'a [u8],
    /// What the signature covers.
    pub signed: &'a [u8],
    /// The content of the signature's algorithm identifier.
    pub algorithm: &'a [u8],
    /// The signature.
    pub signature: &'a [u8],
    entries: Element<'a>,
}

/// What the lists of one listener revoke.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    certificates: BTreeSet<CertificateId>,
    /// Names of trusted authorities that are revoked themselves.
    issuers: BTreeSet<Hash>,
}

fn hash(bytes: &[u8]) -> Hash {
    let digest = Sha256::digest(bytes);
    digest.as_slice().first_chunk().copied().unwrap_or_default()
}

impl CertificateId {
    fn new(issuer: Hash, mut serial: &[u8]) -> Self {
        while let [0, rest @ ..] = serial {
            serial = rest;
        }
        let serial = hash(serial);
        Self { issuer, serial }
    }

    /// The id of one certificate.
    #[must_use]
    pub fn of(certificate: &Certificate<'_>) -> Self {
        Self::new(hash(certificate.issuer), certificate.serial)
    }

    /// The ids of the certificates in DER that a client has presented.
    pub fn of_chain(chain: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Box<[Self]> {
        let id = |der: &[u8]| Certificate::parse(der).as_ref().map(Self::of);
        chain
            .into_iter()
            .filter_map(|der| id(der.as_ref()))
            .collect()
    }

    /// The form in which it is stored and sent: the hash of the issuer, then that of the serial.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        let (issuer, serial) = bytes.split_at_mut(size_of::<Hash>());
        issuer.copy_from_slice(&self.issuer);
        serial.copy_from_slice(&self.serial);
        bytes
    }

    /// The inverse of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        Self {
            issuer: bytes.first_chunk().copied().unwrap_or_default(),
            serial: bytes.last_chunk().copied().unwrap_or_default(),
        }
    }
}

impl<'a> RevocationList<'a> {
    /// Reads a list in DER.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut parts = elements(der)
            .next()
            .filter(|all| all.encoded == der)?
            .children();
        let signed = parts.next()?;
        // The version is optional.
        let mut fields = signed.children().skip_while(|one| one.tag == INTEGER);
        let issuer = fields.nth(1)?.content;
        // A certificate has no time at this place.
        fields.next()?.seconds()?;
        Some(Self {
            issuer,
            signed: signed.encoded,
            algorithm: parts.next()?.content,
            signature: parts.next()?.bits()?,
            entries: fields.find(|one| one.tag == SEQUENCE).unwrap_or_default(),
        })
    }

    /// The serial number of each entry, with its time in seconds since 1970.
    pub fn entries(&self) -> impl Iterator<Item = (&'a [u8], u64)> + use<'a> {
        self.entries.children().filter_map(|entry| {
            let mut fields = entry.children();
            let serial = fields.next()?.content;
            Some((
                serial,
                fields.next().and_then(Element::seconds).unwrap_or(0),
            ))
        })
    }
}

impl Revocations {
    /// The union of verified lists. Where one of the trusted `authorities` is revoked, so is all
    /// that it has issued, since a client need not present that authority's certificate.
    #[must_use]
    pub fn new(lists: &[RevocationList<'_>], authorities: &[Certificate<'_>]) -> Self {
        let mut revocations = Self::default();
        for list in lists {
            let issuer = hash(list.issuer);
            let ids = list
                .entries()
                .map(|(serial, _)| CertificateId::new(issuer, serial));
            revocations.certificates.extend(ids);
        }
        while let Some(authority) = authorities.iter().find(|one| {
            revocations.contains_any(&[CertificateId::of(one)])
                && !revocations.issuers.contains(&hash(one.subject))
        }) {
            revocations.issuers.insert(hash(authority.subject));
        }
        revocations
    }

    /// What either of the two revokes.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        Self {
            certificates: &self.certificates | &other.certificates,
            issuers: &self.issuers | &other.issuers,
        }
    }

    /// Whether any certificate of a chain is revoked.
    #[must_use]
    pub fn contains_any(&self, chain: &[CertificateId]) -> bool {
        let is_revoked = |id: &CertificateId| {
            self.certificates.contains(id) || self.issuers.contains(&id.issuer)
        };
        chain.iter().any(is_revoked)
    }

    /// How many certificates the lists name.
    #[must_use]
    pub fn count(&self) -> usize {
        self.certificates.len()
    }
}

#[cfg(test)]
mod tests {
    use super::{CertificateId, RevocationList, Revocations};
    use crate::certificate::Certificate;
    use crate::certificate::tests::{certificate, name};
    use crate::der::tests::element;

    /// A list of version 1, without a next update.
    fn list(issuer: &str, serial: &[u8]) -> Vec<u8> {
        let time = element(0x17, b"260101000000Z");
        let entry = element(0x30, &[element(2, serial), time.clone()].concat());
        let signed = [
            vec![0x30, 0],
            name(&[(3, issuer)]),
            time,
            element(0x30, &entry),
        ];
        let parts = [element(0x30, &signed.concat()), vec![0x30, 0, 3, 1, 0]];
        element(0x30, &parts.concat())
    }

    #[test]
    fn a_list_revokes_by_issuer_and_serial_and_all_below_a_revoked_authority() {
        let der = list("root", &[0, 7]);
        assert!((0..der.len()).all(|end| RevocationList::parse(&der[..end]).is_none()));
        let links = [
            ("middle", 1, "low"),
            ("root", 7, "middle"),
            ("root", 8, "good"),
        ];
        let all = links.map(|(issuer, serial, name)| certificate(issuer, serial, &[(3, name)]));
        let authorities = all.each_ref().map(|one| Certificate::parse(one).unwrap());
        let revocations = Revocations::new(&[RevocationList::parse(&der).unwrap()], &authorities);
        for (issuer, serial, is_revoked) in [
            ("root", 7, true),
            ("root", 8, false),
            ("good", 7, false),
            ("middle", 3, true),
            ("low", 3, true),
        ] {
            let chain = CertificateId::of_chain([certificate(issuer, serial, &[])]);
            assert_eq!(
                revocations.contains_any(&chain),
                is_revoked,
                "{issuer} {serial}"
            );
        }
    }
}
