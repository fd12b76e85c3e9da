//! Users and their SCRAM credentials, which also verify plain passwords.
//!
//! Invariants        1. only keys derived from the salted password are stored.
//!                   2. a name without a credential gets a decoy that looks like a real one, is the
//!                      same on every node and after a restart, and matches no password.
//! Source            RFC 5802 §3, KIP-554.

use std::fmt;

use hmac::digest::KeyInit;
use hmac::{Hmac, Mac};
use kafka_lite::catalog::CatalogSnapshot;
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;

use crate::limits::{ITERATIONS, NAME_BYTES_MAX, SALT_BYTES_DEFAULT};

/// The space of the catalog in which each key is a user.
pub const SPACE: &str = "users";

/// The space and key of the random bytes from which decoys are derived.
pub const DECOY_ENTRY: (&str, &str) = ("security", "decoy-key");

/// First byte of a stored user.
const FORMAT: u8 = 1;

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hash {
    /// SCRAM-SHA-256
    Sha256,
    /// SCRAM-SHA-512
    Sha512,
}

/// What the server keeps of a password for one mechanism.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The mechanism.
    pub hash: Hash,
    /// PBKDF2 iterations.
    pub iterations: u32,
    pub(crate) salt: Vec<u8>,
    pub(crate) stored_key: Vec<u8>,
    pub(crate) server_key: Vec<u8>,
}

/// Checks a user name or the client id of a quota.
///
/// # Errors
/// The end of a sentence that begins with the name.
pub fn check_name(name: &str) -> Result<(), String> {
    match name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        true => Err(format!(
            "must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
        )),
        false => Ok(()),
    }
}

impl Hash {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The number of the mechanism on the wire.
    #[must_use]
    pub const fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// The hash of a mechanism's number.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.code() == code)
    }

    /// The name of the mechanism.
    #[must_use]
    pub const fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Bytes of a digest.
    #[must_use]
    pub const fn size_bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    /// PBKDF2, which takes milliseconds.
    #[must_use]
    pub fn salt_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let mut salted = vec![0; self.size_bytes()];
        match self {
            Self::Sha256 => pbkdf2::pbkdf2_hmac::<Sha256>(password, salt, iterations, &mut salted),
            Self::Sha512 => pbkdf2::pbkdf2_hmac::<Sha512>(password, salt, iterations, &mut salted),
        }
        salted
    }

    pub(crate) fn digest(self, data: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(data).to_vec(),
            Self::Sha512 => Sha512::digest(data).to_vec(),
        }
    }

    pub(crate) fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => hmac_of::<Hmac<Sha256>>(key, data),
            Self::Sha512 => hmac_of::<Hmac<Sha512>>(key, data),
        }
    }
}

fn hmac_of<M: Mac + KeyInit>(key: &[u8], data: &[u8]) -> Vec<u8> {
    #[expect(clippy::expect_used, reason = "HMAC takes keys of any length")]
    let mut mac = <M as KeyInit>::new_from_slice(key).expect("HMAC takes every key");
    mac.update(data);
    mac.finalize().into_bytes().to_vec()
}

impl Credential {
    /// Derives the keys from a salted password.
    #[must_use]
    pub fn new(hash: Hash, iterations: u32, salt: &[u8], salted_password: &[u8]) -> Self {
        Self {
            hash,
            iterations,
            salt: salt.to_vec(),
            stored_key: hash.digest(&hash.hmac(salted_password, b"Client Key")),
            server_key: hash.hmac(salted_password, b"Server Key"),
        }
    }

    /// Whether this is the password. It takes milliseconds, so it must not run on a shard.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        let salted = self
            .hash
            .salt_password(password, &self.salt, self.iterations);
        let offered = Self::new(self.hash, self.iterations, &[], &salted);
        offered.stored_key.ct_eq(&self.stored_key).into()
    }

    /// The credential of a name for a mechanism, or with `None` for a plain password. Never
    /// missing: see the invariants.
    #[must_use]
    pub fn find(catalog: &CatalogSnapshot, name: &str, hash: Option<Hash>) -> Self {
        let choose = |stored: &[u8]| {
            let mut all = decode(stored).into_iter();
            all.find(|one| hash.is_none_or(|hash| one.hash == hash))
        };
        // Computed in either case, so that the time says nothing.
        let model = catalog
            .entries(SPACE)
            .take(16)
            .find_map(|(_, stored)| choose(stored));
        let key = catalog
            .entry(DECOY_ENTRY.0, DECOY_ENTRY.1)
            .unwrap_or_default();
        let decoy = Self::decoy(key, name, hash, model.as_ref());
        catalog.entry(SPACE, name).and_then(choose).unwrap_or(decoy)
    }

    /// Has the iterations and the kind of salt of `model`: Kafka's tools use salts of base 36.
    fn decoy(key: &[u8], name: &str, hash: Option<Hash>, model: Option<&Self>) -> Self {
        let hash = hash
            .or_else(|| model.map(|one| one.hash))
            .unwrap_or(Hash::Sha256);
        let seed = Hash::Sha512.hmac(key, format!("{} {name}", hash.code()).as_bytes());
        let mut salt = [
            Hash::Sha512.digest(&seed),
            Hash::Sha512.hmac(&seed, b"salt"),
        ]
        .concat();
        salt.truncate(model.map_or(SALT_BYTES_DEFAULT, |one| one.salt.len()));
        if model.is_some_and(|one| one.salt.iter().all(u8::is_ascii_alphanumeric)) {
            for byte in &mut salt {
                let digit = *byte % 36;
                *byte = if digit < 10 {
                    b'0' + digit
                } else {
                    b'a' + digit - 10
                };
            }
        }
        Self {
            hash,
            iterations: model.map_or(*ITERATIONS.start(), |one| one.iterations),
            salt,
            // No known input has this digest.
            stored_key: vec![0; hash.size_bytes()],
            server_key: vec![0; hash.size_bytes()],
        }
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.hash.mechanism())
    }
}

/// The stored form of a user's credentials; see docs/formats/security.md.
pub(crate) fn encode(credentials: &[Credential]) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    for one in credentials {
        bytes.extend(one.hash.code().to_be_bytes());
        bytes.extend(one.iterations.to_be_bytes());
        bytes.push(u8::try_from(one.salt.len()).unwrap_or(u8::MAX));
        bytes.extend(
            one.salt
                .iter()
                .chain(&one.stored_key)
                .chain(&one.server_key),
        );
    }
    bytes
}

/// Whether the stored value of a user still has one of the credentials of an earlier value.
#[must_use]
pub fn keeps_credential(earlier: &[u8], stored: &[u8]) -> bool {
    earlier == stored
        || decode(earlier)
            .iter()
            .any(|one| decode(stored).contains(one))
}

/// The credentials of a stored user, as far as this release can read them.
pub(crate) fn decode(stored: &[u8]) -> Vec<Credential> {
    let mut rest = stored.strip_prefix(&[FORMAT]).unwrap_or_default();
    let next = || {
        let hash = Hash::from_code(rest.split_off_first()?.cast_signed())?;
        let iterations = u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
        let salt_bytes = usize::from(*rest.split_off_first()?);
        Some(Credential {
            hash,
            iterations,
            salt: rest.split_off(..salt_bytes)?.to_vec(),
            stored_key: rest.split_off(..hash.size_bytes())?.to_vec(),
            server_key: rest.split_off(..hash.size_bytes())?.to_vec(),
        })
    };
    std::iter::from_fn(next).collect()
}

#[cfg(test)]
mod tests {
    use super::{Credential, Hash, decode, encode};

    fn credential(hash: Hash) -> Credential {
        Credential::new(
            hash,
            2,
            b"salt4",
            &hash.salt_password(b"pencil", b"salt4", 2),
        )
    }

    #[test]
    fn a_stored_user_reads_back_and_verifies_only_its_password() {
        let both = Hash::ALL.map(credential);
        let stored = encode(&both);
        assert_eq!(stored[..12], *b"\x01\x01\0\0\0\x02\x05salt4");
        assert_eq!(decode(&stored), both);
        assert_eq!(decode(&stored[..stored.len() - 1]), both[..1]);
        assert!(
            both.iter()
                .all(|one| one.verify(b"pencil") && !one.verify(b"pen"))
        );
    }

    #[test]
    fn a_decoy_is_stable_has_the_form_of_a_real_credential_and_matches_nothing() {
        let model = credential(Hash::Sha512);
        let decoy = |key: &[u8], name| Credential::decoy(key, name, None, Some(&model));
        let one = decoy(b"key", "eve");
        assert_eq!(one, decoy(b"key", "eve"));
        assert!(one != decoy(b"key", "mallory") && one != decoy(b"other", "eve"));
        assert_eq!(
            (one.hash, one.iterations, one.salt.len()),
            (Hash::Sha512, 2, 5)
        );
        assert!(one.salt.iter().all(u8::is_ascii_alphanumeric));
        assert!(!one.verify(b"") && !one.verify(b"pencil"));
    }
}
