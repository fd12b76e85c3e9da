//! Certificate revocation lists, and the set of certificates that they revoke.
//!
//! Invariants        1. no date of a list is compared with a clock: a list that is overdue still
//!                      applies, and locks nobody else out.
//! Source            RFC 5280 §5.1; versions 1 and 2.

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};
use x509_parser::asn1_rs::{Any, FromDer, Tag};

use crate::certificate::{Certificate, algorithm_and_bits, elements, seconds};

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
    /// The content of the sequence of entries.
    entries: &'a [u8],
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
    ///
    /// `CertificateRevocationList` would allocate for each entry and its extensions, many times the
    /// size of the file. So the entries stay encoded until they are needed.
    #[must_use]
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let ([], list) = Any::from_der(der).ok()? else {
            return None;
        };
        let (rest, signed) = Any::from_der(list.data).ok()?;
        let (algorithm, signature) = algorithm_and_bits(rest)?;
        // The version is optional.
        let mut fields = elements(signed.data).skip_while(|field| field.tag() == Tag::Integer);
        let issuer = fields.nth(1)?.data;
        // A certificate has no time at this place.
        let is_time = |field: &Any<'_>| [Tag::UtcTime, Tag::GeneralizedTime].contains(&field.tag());
        fields.next().filter(is_time)?;
        let entries = fields.find(|field| field.tag() == Tag::Sequence);
        Some(Self {
            issuer,
            signed: list.data.strip_suffix(rest)?,
            algorithm,
            signature,
            entries: entries.map_or(&[], |entries| entries.data),
        })
    }

    /// The serial number of each entry, with its time in seconds since 1970. An entry whose time is
    /// invalid still revokes.
    pub fn entries(&self) -> impl Iterator<Item = (&'a [u8], u64)> + use<'a> {
        elements(self.entries).filter_map(|entry| {
            let (rest, serial) = Any::from_der(entry.data).ok()?;
            Some((serial.data, seconds(rest).unwrap_or(0)))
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
    use crate::certificate::tests::{ALGORITHM, certificate, element, name, signed, time};

    /// A list of version 1, without a next update.
    fn list(issuer: &str, serial: &[u8]) -> Vec<u8> {
        let update = time("260101000000Z");
        let entry = element(0x30, &[element(2, serial), update.clone()].concat());
        signed(&[
            ALGORITHM,
            &name(&[(3, issuer)]),
            &update,
            &element(0x30, &entry),
        ])
    }

    #[test]
    fn a_list_of_version_2_is_read_with_or_without_entries() {
        let entry = |serial, date| element(0x30, &[element(2, serial), time(date)].concat());
        let entries = [
            entry(&[0xff], "700101000001Z"),
            entry(&[7], "260230000000Z"),
        ];
        let (issuer, update) = (name(&[(3, "root")]), time("19690101000000Z"));
        for (entries, expected) in [
            (vec![], vec![]),
            (
                element(0x30, &entries.concat()),
                vec![(&[0xff][..], 1), (&[7], 0)],
            ),
        ] {
            let der = signed(&[
                &[2, 1, 1],
                ALGORITHM,
                &issuer,
                &update,
                &update,
                &entries,
                &[0xa0, 2, 0x30, 0],
            ]);
            let list = RevocationList::parse(&der).unwrap();
            assert_eq!(Vec::from_iter(list.entries()), expected);
            assert_eq!(
                (list.algorithm, list.signature),
                (&ALGORITHM[2..], &[9][..])
            );
            assert_eq!(list.signed, &der[4..der.len() - ALGORITHM.len() - 4]);
        }
        assert!(RevocationList::parse(&certificate("root", 1, &[])).is_none());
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
