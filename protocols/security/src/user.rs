//! Users and their credentials: those of SCRAM, which also verify plain passwords, or an imported
//! hash.
//!
//! Invariants        1. only keys derived from the salted password are stored.
//!                   2. a name without a credential gets a decoy that looks like a real one, is the
//!                      same on every node and after a restart, and matches no password.
//!                   3. the first credential of a user is the newest, and verifies plain passwords.
//! Source            RFC 5802 §3, KIP-554.

use std::fmt;

use hmac::digest::KeyInit;
use hmac::{Hmac, Mac};
use kafka_lite::catalog::{ACCESS_SPACES, CatalogSnapshot};
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;

use crate::imported::ImportedHash;
use crate::limits::{ITERATIONS, NAME_BYTES_MAX, SALT_BYTES_DEFAULT};
use crate::remembered::Fingerprint;

/// The space of the catalog in which each key is a user.
pub const SPACE: &str = ACCESS_SPACES[0];

/// The space and key of the random bytes from which decoys are derived.
pub const DECOY_ENTRY: (&str, &str) = ("security", "decoy-key");

/// First byte of a stored user with SCRAM credentials.
const FORMAT: u8 = 1;

/// Mechanism, iterations and the length of the salt.
const HEAD_BYTES: usize = 6;

/// First byte of a stored user with an imported hash.
pub(crate) const IMPORTED_FORMAT: u8 = 2;

/// Our own mechanism in AlterUserScramCredentials: the salted password is the text of a hash.
pub const IMPORTED_CODE: i8 = 64;

/// Our own mechanism in AlterUserScramCredentials: its deletion disconnects the user.
pub const DISCONNECT_CODE: i8 = 65;

/// Kafka's UNKNOWN mechanism, as which an imported hash is described.
pub const UNKNOWN_CODE: i8 = 0;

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

/// What a plain password is compared with.
#[derive(Clone)]
pub struct PasswordCheck {
    reference: Reference,
    /// The reference is another user's, and only serves to take as long.
    is_decoy: bool,
}

#[derive(Clone)]
enum Reference {
    Scram(Credential),
    Imported(ImportedHash),
}

/// How many of `total_max` connections or sessions one user may have if no limit is configured:
/// nine tenths of what the other users leave, so that no user can take them all.
#[must_use]
pub fn default_share(total_max: u64, of_others: u64) -> u64 {
    let left = total_max.saturating_sub(of_others);
    (left - left.div_ceil(10)).max(1)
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

impl PasswordCheck {
    /// The check for a name. That of an unknown one takes as long as the first user's, unless that
    /// is expensive.
    #[must_use]
    pub fn find(catalog: &CatalogSnapshot, name: &str) -> Self {
        let own = catalog.entry(SPACE, name);
        let stored = own.or_else(|| catalog.entries(SPACE).next().map(|(_, first)| first));
        let hash = stored.and_then(imported);
        let reference = match hash.filter(|hash| own.is_some() || !hash.is_expensive()) {
            Some(hash) => Reference::Imported(hash),
            None => Reference::Scram(Credential::find(catalog, name, None)),
        };
        Self {
            reference,
            is_decoy: own.is_none(),
        }
    }

    /// Whether it may take megabytes, or longer than any SCRAM credential.
    #[must_use]
    pub fn is_expensive(&self) -> bool {
        matches!(&self.reference, Reference::Imported(hash) if hash.is_expensive())
    }

    /// Whether this is the password. It must not run on a shard.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        let is_match = match &self.reference {
            Reference::Scram(credential) => credential.verify(password),
            Reference::Imported(hash) => hash.verify(password),
        };
        std::hint::black_box(is_match) && !self.is_decoy
    }

    /// A keyed digest by which a password that has passed this check is recognised again. An
    /// unknown user has none, because its reference may be that of another user.
    #[must_use]
    pub fn fingerprint(&self, key: &[u8], password: &[u8]) -> Option<Fingerprint> {
        let credential = match &self.reference {
            Reference::Scram(credential) => encode(std::slice::from_ref(credential)),
            Reference::Imported(hash) => hash.identity(),
        };
        let digest = Hash::Sha256.hmac(&Hash::Sha256.hmac(key, &credential), password);
        digest.try_into().ok().filter(|_| !self.is_decoy)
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

/// The kinds of password that a stored user has, such as `SCRAM-SHA-256`.
#[must_use]
pub fn password_kinds(stored: &[u8]) -> Vec<&'static str> {
    let scram = split(stored).map(|(hash, _)| hash.mechanism());
    let is_imported = stored.first() == Some(&IMPORTED_FORMAT);
    scram.chain(is_imported.then_some("imported")).collect()
}

/// The most memory that the check of any user's password allocates.
#[must_use]
pub fn check_bytes_max(catalog: &CatalogSnapshot) -> u64 {
    let hashes = (catalog.entries(SPACE)).filter_map(|(_, stored)| imported(stored));
    hashes.map(|hash| hash.memory_bytes()).max().unwrap_or(0)
}

/// The imported hash of a stored user.
pub(crate) fn imported(stored: &[u8]) -> Option<ImportedHash> {
    let text = std::str::from_utf8(stored.strip_prefix(&[IMPORTED_FORMAT])?).ok()?;
    ImportedHash::parse(text).ok()
}

/// The stored form of the credential that verifies a mechanism, or with `None` a plain password.
pub(crate) fn stored_credential<'a>(
    catalog: &'a CatalogSnapshot,
    name: &str,
    hash: Option<Hash>,
) -> Option<&'a [u8]> {
    let stored = catalog.entry(SPACE, name)?;
    if stored.first() == Some(&IMPORTED_FORMAT) {
        return hash.is_none().then_some(stored);
    }
    let found = split(stored).find(|(one, _)| hash.is_none_or(|hash| *one == hash));
    found.map(|(_, bytes)| bytes)
}

/// The stored form of each SCRAM credential, as far as this release can read them.
fn split(stored: &[u8]) -> impl Iterator<Item = (Hash, &[u8])> {
    let mut rest = stored.strip_prefix(&[FORMAT]).unwrap_or_default();
    std::iter::from_fn(move || {
        let &[code, _, _, _, _, salt_bytes] = rest.first_chunk::<HEAD_BYTES>()?;
        let hash = Hash::from_code(code.cast_signed())?;
        let bytes = HEAD_BYTES + usize::from(salt_bytes) + 2 * hash.size_bytes();
        Some((hash, rest.split_off(..bytes)?))
    })
}

/// The SCRAM credentials of a stored user.
pub(crate) fn decode(stored: &[u8]) -> Vec<Credential> {
    let read = |(hash, bytes): (Hash, &[u8])| {
        let (&[_, iterations @ .., salt_bytes], mut rest) =
            bytes.split_first_chunk::<HEAD_BYTES>()?;
        Some(Credential {
            hash,
            iterations: u32::from_be_bytes(iterations),
            salt: rest.split_off(..usize::from(salt_bytes))?.to_vec(),
            stored_key: rest.split_off(..hash.size_bytes())?.to_vec(),
            server_key: rest.to_vec(),
        })
    };
    split(stored).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::{Credential, Hash, PasswordCheck, Reference, decode, default_share, encode};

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
    fn a_fingerprint_depends_on_the_key_the_credential_and_the_password() {
        let fingerprint = |hash, is_decoy, key: &[u8], password: &[u8]| {
            let reference = Reference::Scram(credential(hash));
            let check = PasswordCheck {
                reference,
                is_decoy,
            };
            check.fingerprint(key, password)
        };
        let known = fingerprint(Hash::Sha256, false, b"key", b"pencil");
        assert!(known.is_some() && known == fingerprint(Hash::Sha256, false, b"key", b"pencil"));
        assert_ne!(known, fingerprint(Hash::Sha512, false, b"key", b"pencil"));
        assert_ne!(known, fingerprint(Hash::Sha256, false, b"other", b"pencil"));
        assert_ne!(known, fingerprint(Hash::Sha256, false, b"key", b"pen"));
        assert_eq!(None, fingerprint(Hash::Sha256, true, b"key", b"pencil"));
    }

    #[test]
    fn a_user_leaves_a_tenth_of_what_it_finds() {
        let shares = [0, 900, 990, 999, 2000].map(|others| default_share(1000, others));
        assert_eq!(shares, [900, 90, 9, 1, 1]);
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
