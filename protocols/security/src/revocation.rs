//! What a login depends on, and when it ends.
//!
//! Invariants        1. a login with a password ends when the credential that verified it is no
//!                      longer the one that would verify it.
//!                   2. a disconnect ends every login and MQTT session of its user that dates from
//!                      an earlier version of the catalog, also on a node that learns of it late.
//! Layout            docs/formats/security.md.

use kafka_lite::catalog::CatalogSnapshot;
use sha2::{Digest, Sha256};

use crate::user::{self, Hash};

/// The space of the catalog that has, for a user, the last version before its disconnect.
pub const SPACE: &str = "disconnects";

/// What a client has logged in with.
#[derive(Clone)]
pub struct Grant {
    catalog_version: u64,
    /// The SCRAM mechanism, or `None` for a plain password, and the stored credential.
    credential: Option<(Option<Hash>, Box<[u8]>)>,
}

impl Grant {
    /// A login by certificate.
    #[must_use]
    pub fn of_certificate(catalog: &CatalogSnapshot) -> Self {
        Self {
            catalog_version: catalog.version(),
            credential: None,
        }
    }

    /// A login that was verified with this catalog, by SCRAM or with `None` by a plain password.
    #[must_use]
    pub fn of_password(catalog: &CatalogSnapshot, name: &str, hash: Option<Hash>) -> Self {
        let stored = user::stored_credential(catalog, name, hash).unwrap_or_default();
        Self {
            catalog_version: catalog.version(),
            credential: Some((hash, stored.into())),
        }
    }

    /// Whether the user has been disconnected or deleted since the login.
    #[must_use]
    pub fn is_disconnected(&self, catalog: &CatalogSnapshot, name: &str) -> bool {
        is_disconnected(catalog, name, self.catalog_version)
    }

    /// Whether the login has ended.
    #[must_use]
    pub fn is_revoked(&self, catalog: &CatalogSnapshot, name: &str) -> bool {
        let has_changed = |(hash, used): &(Option<Hash>, Box<[u8]>)| {
            user::stored_credential(catalog, name, *hash) != Some(&**used)
        };
        self.credential.as_ref().is_some_and(has_changed) || self.is_disconnected(catalog, name)
    }
}

/// Whether the user was disconnected or deleted after the catalog had this version.
#[must_use]
pub fn is_disconnected(catalog: &CatalogSnapshot, name: &str, since_version: u64) -> bool {
    let last = catalog.entry(SPACE, name).and_then(decode);
    last.is_some_and(|last| since_version <= last)
}

/// The oldest version for which [`is_disconnected`] is false. It changes only with a disconnect.
#[must_use]
pub fn valid_since(catalog: &CatalogSnapshot, name: &str) -> u64 {
    let last = catalog.entry(SPACE, name).and_then(decode);
    last.map_or(0, |last| last.saturating_add(1))
}

/// A hash of the credential that verifies the user's plain password. It includes the secret salt,
/// so it is of no use for guessing.
#[must_use]
pub fn password_fingerprint(catalog: &CatalogSnapshot, name: &str) -> Option<[u8; 32]> {
    user::stored_credential(catalog, name, None).map(|stored| Sha256::digest(stored).into())
}

pub(crate) fn decode(stored: &[u8]) -> Option<u64> {
    stored.try_into().ok().map(u64::from_be_bytes)
}
