//! The passwords that have passed their check, so that a reconnect needs no hash.
//!
//! An entry is a [fingerprint](crate::user::PasswordCheck::fingerprint) of the stored credential
//! and the password. A changed credential gives other fingerprints, and an unknown user has none.
//! So nothing has to be removed when users change.

use std::collections::BTreeSet;

use crate::limits::REMEMBERED_PASSWORDS_MAX;

/// A keyed digest of a credential and a password.
pub type Fingerprint = [u8; 32];

/// At most [`REMEMBERED_PASSWORDS_MAX`] fingerprints.
#[derive(Default)]
pub struct RememberedPasswords(BTreeSet<Fingerprint>);

impl RememberedPasswords {
    /// An empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeSet::new())
    }

    /// Whether this password has passed the check with this credential.
    #[must_use]
    pub fn contains(&self, fingerprint: &Fingerprint) -> bool {
        self.0.contains(fingerprint)
    }

    /// Adds one. A full set forgets its neighbour, which is a random choice, so outdated entries
    /// give way to those in use.
    pub fn insert(&mut self, fingerprint: Fingerprint) {
        if self.0.len() >= REMEMBERED_PASSWORDS_MAX
            && let Some(&neighbour) = self.0.range(fingerprint..).chain(&self.0).next()
        {
            self.0.remove(&neighbour);
        }
        self.0.insert(fingerprint);
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::{Fingerprint, REMEMBERED_PASSWORDS_MAX, RememberedPasswords};

    fn fingerprint(number: usize) -> Fingerprint {
        Sha256::digest(number.to_be_bytes()).into()
    }

    #[test]
    fn a_set_full_of_outdated_passwords_takes_those_of_a_site() {
        let mut remembered = RememberedPasswords::new();
        let outdated = 0..REMEMBERED_PASSWORDS_MAX;
        outdated.for_each(|number| remembered.insert(fingerprint(number)));
        let in_use = Vec::from_iter((100_000..105_000).map(fingerprint));
        let mut miss_count = 0;
        for _round in 0..8 {
            miss_count = 0;
            for fingerprint in &in_use {
                if !remembered.contains(fingerprint) {
                    miss_count += 1;
                    remembered.insert(*fingerprint);
                }
            }
            assert_eq!(remembered.0.len(), REMEMBERED_PASSWORDS_MAX);
        }
        assert!(miss_count < 250, "{miss_count} of 5,000 are still hashed");
    }
}
